package deploy

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/fleet"
)

// newLibvirtUser returns the files of a user who has no sites and no virsh.
func newLibvirtUser(t *testing.T) *libvirtFiles {
	t.Helper()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv(client.SitesEnv, "")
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

// bootingSite returns a site whose virsh fails for the first outage, and shows a DHCP lease after boot.
func bootingSite(outage, boot time.Duration) libvirt.Site {
	start := time.Now()
	return libvirt.Site{Virsh: func(context.Context, string, ...string) (string, error) {
		switch {
		case time.Since(start) < outage:
			return "", errors.New("libvirtd is down")
		case time.Since(start) < boot:
			return "", nil
		}
		return "192.168.177.11/24", nil
	}}
}

func TestDeployLibvirt_WaitsForBoot(t *testing.T) {
	for _, c := range []struct {
		name         string
		emulated     bool
		outage, boot time.Duration
		want         string // in the error
	}{
		{name: "libvirtd restarts", outage: time.Minute},
		{name: "libvirtd stays down", outage: time.Hour, want: "libvirtd is down"},
		{name: "KVM hangs", boot: 10 * time.Minute, want: "--emulate"},
		{name: "emulation is slow", emulated: true, boot: 10 * time.Minute},
		{name: "emulation hangs", emulated: true, boot: time.Hour, want: libvirt.Machines(1)[0].ConsoleLog()},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := bootingSite(c.outage, c.boot)
				site.Emulated = c.emulated
				err := libvirtFlags{timeout: 30 * time.Minute}.waitForBoot(t.Context(), site)
				if c.want == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.want)
				}
			})
		})
	}
}
