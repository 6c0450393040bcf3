package provision

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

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

func TestImageCheck_NotesFilesChangedInSlot(t *testing.T) {
	root := t.TempDir()
	for name, text := range map[string]string{
		"etc/os-release": "IMAGE_ID=box\nIMAGE_VERSION=v7\n", "etc/hostname": "buildkitsandbox\n",
		"etc/hosts": "127.0.0.1 localhost\n", "etc/resolv.conf": "nameserver 192.0.2.1\n",
	} {
		require.NoError(t, os.MkdirAll(filepath.Join(root, "etc"), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o644))
	}
	r := clitest.Run(t, "", "image", "check", "dir:"+root)
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stdout, "\nnote: /etc/hostname: will not be installed: all machines would share a hostname")
	r = clitest.Run(t, "", "image", "check", "dir:"+root, "-o", "json")
	var found []map[string]any
	require.NoError(t, json.Unmarshal([]byte(r.Stdout), &found))
	require.Equal(t, "/etc/hostname", found[len(found)-1]["path"])
	require.Equal(t, true, found[len(found)-1]["note"])
	require.NotContains(t, found[0], "note")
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
