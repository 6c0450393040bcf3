package image

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestImageCommands_PackInspectAndCheck(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, "etc"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(root, "etc/os-release"),
		[]byte("IMAGE_ID=box\nIMAGE_VERSION=v7\n"), 0o644))
	layout, archive := filepath.Join(t.TempDir(), "layout"), filepath.Join(t.TempDir(), "box.tar")
	packed := clitest.Run(t, "", "image", "pack", "--root", root, "--out", layout, "--out", archive)
	require.Equal(t, api.ExitOK, packed.Code, packed.Stderr)

	alone := filepath.Join(t.TempDir(), "alone.tar")
	require.Equal(t, packed.Stdout, clitest.Run(t, "", "image", "pack", "--root", root, "--out", alone).Stdout)

	for _, ref := range []string{"ocifile:" + layout, "ocifile:" + archive, "ocifile:" + alone} {
		r := clitest.Run(t, "", "image", "inspect", ref, "-o", "json")
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		var found map[string]any
		require.NoError(t, json.Unmarshal([]byte(r.Stdout), &found))
		require.Equal(t, packed.Stdout, "sha256:"+found["id"].(string)+"\n")
		require.Equal(t, "v7", found["version"])
		require.Equal(t, false, found["verified"])
		require.NotZero(t, found["bytes"])

		r = clitest.Run(t, "", "image", "check", ref)
		require.Equal(t, api.ExitFailed, r.Code)
		require.Contains(t, r.Stdout, "/usr/bin/muster: is missing")
		require.NotContains(t, r.Stdout, "os-release")
	}
	r := clitest.Run(t, "", "image", "check", "dir:"+root, "-o", "json")
	require.Equal(t, api.ExitFailed, r.Code)
	var missing []map[string]any
	require.NoError(t, json.Unmarshal([]byte(r.Stdout), &missing))
	require.Equal(t, "/boot/vmlinuz", missing[0]["path"])
}

// The image has the shape of a published Kairos Dockerfile: a root password, a vendor's agent, and settings in /etc.
func TestImageCheck_NotesSharedPasswordAndHiddenFiles(t *testing.T) {
	systemtest.Needs(t, "root")
	root := imagetest.Tree(t, "v3")
	files := []string{
		"/opt/vendor/agent", "/etc/modprobe.d/nic.conf", "/etc/ssh/sshd_config.d/hardening.conf",
		"/etc/systemd/network/10-lan.network",
	}
	for _, name := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(root+name), 0o755))
		require.NoError(t, os.WriteFile(root+name, []byte("v3"), 0o644))
	}
	require.NoError(t, os.WriteFile(root+"/etc/shadow", []byte("bin:*:1::\nroot:$y$j9T$secret:1::\nops:!$y$x:1::\n"), 0o600))

	r := clitest.Run(t, "", "image", "check", "dir:"+root, "-o", "json")
	require.Equal(t, api.ExitOK, r.Code, r.Stdout)
	var found []map[string]any
	require.NoError(t, json.Unmarshal([]byte(r.Stdout), &found))
	require.Len(t, found, 1, "by default, all four files come from the image")
	require.Equal(t, "/etc/shadow", found[0]["path"])
	require.Equal(t, true, found[0]["note"])
	require.Contains(t, found[0]["reason"], "for root")
	require.NotContains(t, r.Stdout, "secret")

	r = clitest.Run(t, `#cloud-config
install: {bind_mounts: [/etc/modprobe.d]}
stages:
  rootfs:
    - environment_file: /run/cos/extra-layout.env
      environment: {PERSISTENT_STATE_PATHS: /etc/ssh, VOLUMES: "LABEL=vendor:/opt/vendor"}
  rootfs.after:
    - files: [{path: /run/cos/cos-layout.env, permissions: 0644, content: 'PERSISTENT_STATE_PATHS="/etc/systemd"'}]
`, "image", "check", "dir:"+root, "--config", "-")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	for _, name := range files {
		require.Regexp(t, "(?m)^note: .* "+name, r.Stdout)
	}
}

func TestImageCheck_NotesWholeDownloadUntilImageIsConverted(t *testing.T) {
	systemtest.Needs(t, "root")
	root := imagetest.Tree(t, "v2")
	t.Chdir(t.TempDir())
	out, err := exec.Command("tar", "-C", root, "-cf", "root.tar", ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	layer, err := tarball.LayerFromFile("root.tar")
	require.NoError(t, err)
	built, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH})
	require.NoError(t, err)
	built, err = mutate.AppendLayers(built, layer)
	require.NoError(t, err)
	dir, err := layout.Write("built", empty.Index)
	require.NoError(t, err)
	require.NoError(t, dir.AppendImage(built))

	r := clitest.Run(t, "", "image", "check", "ocifile:built")
	require.Equal(t, api.ExitOK, r.Code, r.Stdout+r.Stderr)
	t.Log(r.Stdout)
	remedy := regexp.MustCompile("(?m)^note: .*download whole.*`muster (.*)`").FindStringSubmatch(r.Stdout)
	require.NotNil(t, remedy, r.Stdout)
	r = clitest.Run(t, "", strings.Fields(remedy[1])...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "ocifile:converted: passed\n", clitest.Run(t, "", "image", "check", "ocifile:converted").Stdout)
}

func TestImageCommands_ReportInvalidInput(t *testing.T) {
	for name, c := range map[string]struct {
		args []string
		code int
		want string
	}{
		"path without a prefix": {[]string{"check", "/etc"}, api.ExitUsage, "use dir:/etc"},
		"no reference":          {[]string{"inspect", "oci:UPPER/x"}, api.ExitUsage, "UPPER"},
		"missing image":         {[]string{"inspect", "dir:/nowhere"}, api.ExitUsage, "image not found"},
		"no key":                {[]string{"inspect", "dir:/", "--key", "/nowhere"}, api.ExitUsage, "read signature key"},
		"no platform":           {[]string{"inspect", "dir:/nowhere", "--platform", "amd64"}, api.ExitUsage, "linux/arm64"},
		"no tree":               {[]string{"pack", "--out", "x"}, api.ExitUsage, "--root and --out"},
		"no such tree":          {[]string{"pack", "--root", "/nowhere", "--out", t.TempDir()}, api.ExitFailed, "/nowhere"},
		"unknown format":        {[]string{"check", "dir:/nowhere", "-o", "xml"}, api.ExitUsage, "json"},
	} {
		t.Run(name, func(t *testing.T) {
			r := clitest.Run(t, "", append([]string{"image"}, c.args...)...)
			require.Equal(t, c.code, r.Code, r.Stderr)
			require.Contains(t, r.Stderr, c.want)
			require.Empty(t, r.Stdout)
		})
	}
}
