package provision

import (
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/fleet"
	"github.com/muster-edge/muster/cli/remote"
)

// newLibvirtUser returns the files of a user who has no sites and no virsh.
func newLibvirtUser(t *testing.T) *libvirtFiles {
	t.Helper()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv(remote.SitesEnv, "")
	t.Setenv("PATH", t.TempDir())
	files, err := loadLibvirtFiles()
	require.NoError(t, err)
	return files
}

func TestDeployLibvirt_RefusesTooFewNodes(t *testing.T) {
	files := newLibvirtUser(t)
	r := clitest.Run(t, "#cloud-config\np2p.minimum_nodes: 4\n", "deploy", "libvirt", "dir:"+t.TempDir(), "--config", "-")
	require.Equal(t, api.ExitUsage, r.Code)
	require.Contains(t, r.Stderr, "p2p.minimum_nodes is 4")
	require.NoDirExists(t, files.path(""))
}

func TestDeployLibvirt_KeepsConfigurationWhenSiteGrows(t *testing.T) {
	files := newLibvirtUser(t)
	first, cfg, err := libvirtFlags{nodes: 1}.completeConfig(&cobra.Command{}, files)
	require.NoError(t, err)
	require.NoError(t, files.create(first, cfg))

	files, err = loadLibvirtFiles()
	require.NoError(t, err)
	require.NoError(t, files.checkName())
	second, _, err := libvirtFlags{nodes: 3}.completeConfig(&cobra.Command{}, files)
	require.NoError(t, err)
	require.Equal(t, string(first), string(second))

	require.NoError(t, files.remove())
	require.NoDirExists(t, files.path(""))
	require.Empty(t, files.client.Sites())
}

func TestDeployLibvirt_LeavesSiteOfTheSameNameAlone(t *testing.T) {
	files := newLibvirtUser(t)
	require.NoError(t, files.client.SaveSite(api.Site{Version: api.SiteVersion, Name: libvirtSite, Key: "other"}))
	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "deploy", "libvirt", "dir:"+t.TempDir()).Code)
	require.NoError(t, files.remove())
	require.Equal(t, []string{libvirtSite}, files.client.Sites())
}

func TestDeployLibvirt_RefusesFleetDirectory(t *testing.T) {
	require.NoError(t, newLibvirtUser(t).client.WriteFile(fleet.InventoryFile, []byte("name\n"), 0o600))
	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "deploy", "libvirt", "dir:"+t.TempDir()).Code)
}
