package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestDeployCommands_ChangeNothingOnInvalidInput(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	dir := t.TempDir()
	bad, good, out := filepath.Join(dir, "bad.yaml"), filepath.Join(dir, "good.yaml"), filepath.Join(dir, "disk.raw")
	require.NoError(t, os.WriteFile(bad, []byte("p2p: {}\n"), 0o600))
	require.NoError(t, os.WriteFile(good, []byte("#cloud-config\nhostname: n1\n"), 0o600))
	for _, args := range [][]string{
		{"deploy", "disk"},
		{"deploy", "disk", "dir:" + dir},
		{"deploy", "disk", "dir:" + dir, "--out", out, "--config", bad},
		{"deploy", "disk", "dir:" + dir, "--out", out, "--config", filepath.Join(dir, "none")},
		{"deploy", "disk", "dir:" + dir, "--out", out, "--size", "8Q"},
		{"deploy", "disk", "dir:" + dir, "--out", out, "--firmware", "coreboot"},
		{"deploy", "disk", "ftp://x", "--out", out, "--config", good},
		{"deploy", "disk", "dir:" + dir, "--out", out, "--key", filepath.Join(dir, "none")},
		{"deploy", "iso"},
		{"deploy", "iso", "dir:" + dir},
		{"deploy", "iso", "dir:" + dir, "--out", out, "--config", bad},
		{"deploy", "iso", "ftp://x", "--out", out, "--config", good},
		{"deploy", "flash"},
		{"deploy", "flash", "--out", out},
		{"deploy", "flash", "--out", out, "oci:registry.example/site"},
		{"deploy", "flash", "--out", out, "--config", bad, good},
		{"deploy", "flash", "--out", out, "--config", good, good},
		{"deploy", "flash", "--out", out, "--config", good, filepath.Join(dir, "none")},
		{"deploy", "flash", "--to", "/dev/null", "--yes", good},
		{"deploy", "flash", "--to", "/dev/no-such-stick", "--yes", good},
		{"deploy", "flash", "--to", out, good},
		{"deploy", "flash", "--out", "/dev/null", good},
		{"deploy", "libvirt", "--down"}, // unconfirmed
		{"deploy", "netboot"},
		{"deploy", "netboot", "dir:" + dir, "--config", good},
		{"deploy", "netboot", "dir:" + dir, "--config", bad, "--max", "3"},
		{"deploy", "netboot", "dir:" + dir, "--config", good, "--max", "3", "--interface", "none"},
		{"deploy", "libvirt"},
		{"deploy", "libvirt", "--config", good},
		{"deploy", "libvirt", "dir:" + dir, "--config", bad},
		{"deploy", "libvirt", "dir:" + dir, "--config", good, "--nodes", "0"},
	} {
		require.Equal(t, api.ExitUsage, clitest.Run(t, "", args...).Code, args)
	}
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 2)
}

func TestDeployFlags_ApplyInstallSettings(t *testing.T) {
	f := Flags{
		config:   clitest.WriteConfig(t, "#cloud-config\ninstall: {partitions: {state: {size: 4000}}, grub_options: {extra_cmdline: quiet}}\n"),
		firmware: "both", Cmdline: "debug", options: func() (image.Options, error) { return image.Options{}, nil },
	}
	c := &cobra.Command{}
	c.SetContext(t.Context())
	o, _, err := f.Read(c, "dir:/", config.ByDiskImage)
	require.NoError(t, err)
	require.Equal(t, deploy.Sizes{State: 4000 << 20}, o.Sizes)
	require.Equal(t, "debug quiet", o.ExtraCmdline)
}

func TestDeployCommands_NameKeysThatTheirMethodIgnores(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	const file = "#cloud-config\nk3s.enabled: true\ninstall: {device: /dev/sda, partitions: {oem: {size: 128}}}\n"
	absent, out := filepath.Join(t.TempDir(), "absent"), filepath.Join(t.TempDir(), "out")
	for command, want := range map[string][2]bool{"iso": {false, false}, "disk": {true, false}, "flash": {true, true}} {
		source := map[bool]string{true: absent, false: "dir:" + absent}[command == "flash"]
		stderr := clitest.Run(t, file, "deploy", command, source, "--config", "-", "--out", out).Stderr
		require.Equal(t, want, [2]bool{
			strings.Contains(stderr, "install.device: has no effect"),
			strings.Contains(stderr, "install.partitions.oem.size: has no effect"),
		}, "%s: %s", command, stderr)
	}
}

func TestParseSize_ParsesSuffixes(t *testing.T) {
	for text, want := range map[string]int64{"": 0, "8G": 8 << 30, "6000M": 6000 << 20, "4096": 4096, "2T": 2 << 40} {
		got, err := parseSize(text)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, text := range []string{"G", "-1G", "0", "1.5G", "8GB", "9999999T", "+8G"} {
		_, err := parseSize(text)
		require.Error(t, err, text)
	}
}
