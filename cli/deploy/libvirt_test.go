package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/deploy/libvirt"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/token"
)

// newLibvirtUser returns the files of a user who has no sites and no virsh.
func newLibvirtUser(t *testing.T) *libvirtFiles {
	t.Helper()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv(client.SitesEnv, "")
	t.Setenv("PATH", t.TempDir())
	files, err := loadLibvirtFiles(defaultLibvirtName)
	require.NoError(t, err)
	return files
}

func parseGiven(t *testing.T, body string) givenConfig {
	t.Helper()
	text := []byte("#cloud-config\n" + body + "\n")
	parsed, _, err := config.Parse("site.yaml", text, nil)
	require.NoError(t, err)
	return givenConfig{"site.yaml", text, parsed}
}

// createFiles saves the files of a new site, and returns the messages for the user.
func createFiles(t *testing.T, f libvirtFlags, given givenConfig) (*libvirtFiles, string) {
	t.Helper()
	files, err := loadLibvirtFiles(f.name)
	require.NoError(t, err)
	var messages strings.Builder
	c := &cobra.Command{}
	c.SetErr(&messages)
	require.NoError(t, f.configureNewSite(c, files, libvirt.Site{Name: f.name}, given))
	cfg, err := f.applyConfig(c, files, &libvirtSource{})
	require.NoError(t, err)
	require.NoError(t, files.create(cfg))
	files, err = loadLibvirtFiles(f.name)
	require.NoError(t, err)
	return files, messages.String()
}

func newToken(t *testing.T) string {
	t.Helper()
	generated, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return generated.Encode()
}

func TestDeployLibvirt_ReplacesConfigurationOfMedium(t *testing.T) {
	newLibvirtUser(t)
	f, secret := libvirtFlags{name: "ci", nodes: 1}, newToken(t)
	inISO := parseGiven(t, "p2p.network_token: "+secret+"\nnotify.heartbeat: https://customer.example")
	source := &libvirtSource{medium: &deploy.Medium{Path: "v1.iso", IsISO: true, Config: inISO.text}}
	given, err := f.readConfig(&cobra.Command{}, source)
	require.NoError(t, err)
	files, messages := createFiles(t, f, given)
	require.Contains(t, messages, "v1.iso")
	require.Contains(t, messages, "notify")

	_, err = f.applyConfig(&cobra.Command{}, files, source)
	require.NoError(t, err)
	require.Contains(t, string(source.Config), files.Token)
	for _, text := range []string{string(source.Config), files.Config, messages} {
		require.NotContains(t, text, secret)
		require.NotContains(t, text, "customer.example")
	}
}

func TestDeployLibvirt_KeepsConfigurationWhenSiteGrows(t *testing.T) {
	newLibvirtUser(t)
	given, other := parseGiven(t, "hostname: a"), parseGiven(t, "hostname: b")
	f := libvirtFlags{name: "ci", nodes: 1, config: "site.yaml"}
	files, _ := createFiles(t, f, given)
	require.NoError(t, files.checkName())

	f.nodes = 3
	require.NoError(t, f.checkSameConfig(files, given))
	require.ErrorIs(t, f.checkSameConfig(files, other), libvirt.ErrSiteMismatch)
	require.ErrorIs(t, f.checkSameConfig(&libvirtFiles{}, given), libvirt.ErrSiteMismatch, "the state was lost")
	f.config = ""
	require.NoError(t, f.checkSameConfig(files, other), "the configuration in a medium is replaced")
	f.keepConfig = true
	require.ErrorIs(t, f.checkSameConfig(files, given), libvirt.ErrSiteMismatch)
}

func TestDeployLibvirt_RefusesToWaitForSiteThatCannotForm(t *testing.T) {
	newLibvirtUser(t)
	f := libvirtFlags{name: "ci", nodes: 2, noWait: true}
	files, _ := createFiles(t, f, parseGiven(t, "p2p.masters: 3"))
	f.noWait = false
	_, err := f.applyConfig(&cobra.Command{}, files, &libvirtSource{})
	require.ErrorContains(t, err, "--no-wait")
}

func TestDeployLibvirt_KeepConfigChangesNothing(t *testing.T) {
	key, err := newLibvirtUser(t).client.Key()
	require.NoError(t, err)
	given := parseGiven(t, fmt.Sprintf("p2p: {network_token: %s, users: [{name: me, role: admin, key: %s}]} # mine", newToken(t), key.ID()))
	f := libvirtFlags{name: "home", nodes: 2, keepConfig: true}
	files, _ := createFiles(t, f, given)
	require.Equal(t, string(given.text), files.Config)
	f.keepConfig = false
	require.ErrorIs(t, f.checkSameConfig(files, given), libvirt.ErrSiteMismatch, "further machines would join the real site")
}

func TestDeployLibvirt_RemovesFilesOfOneSite(t *testing.T) {
	newLibvirtUser(t)
	first, _ := createFiles(t, libvirtFlags{name: "a", nodes: 1}, parseGiven(t, "hostname: a"))
	second, _ := createFiles(t, libvirtFlags{name: "b", nodes: 1}, parseGiven(t, "hostname: a"))
	require.NotEqual(t, first.Token, second.Token)
	require.NoError(t, first.remove())
	require.Equal(t, []string{"b"}, first.client.Sites())
	require.FileExists(t, second.path(libvirtStateFile))
	require.NoError(t, second.remove())
	require.NoDirExists(t, filepath.Join(first.client.Dir, "libvirt"))
}

func TestDeployLibvirt_RejectsBadInput(t *testing.T) {
	files := newLibvirtUser(t)
	image, file := "dir:"+t.TempDir(), filepath.Join(t.TempDir(), "os.tar")
	require.NoError(t, os.WriteFile(file, []byte("an archive"), 0o600))
	for want, args := range map[string][]string{
		"--name":       {image, "--name", "../x"},
		"--disk":       {image, "--disk", "100"},
		"no such file": {"missing.iso"},
		"ocifile:":     {file},
		"--key":        {file, "--key", file},
	} {
		r := clitest.Run(t, "", append([]string{"deploy", "libvirt"}, args...)...)
		require.Equal(t, api.ExitUsage, r.Code, r.Stderr)
		require.Contains(t, r.Stderr, want)
	}
	require.NoDirExists(t, files.path(""))
}

func TestDeployLibvirt_LeavesSiteOfTheSameNameAlone(t *testing.T) {
	files := newLibvirtUser(t)
	require.NoError(t, files.client.SaveSite(api.Site{Version: api.SiteVersion, Name: defaultLibvirtName, Key: "other"}))
	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "deploy", "libvirt", "dir:"+t.TempDir()).Code)
	require.NoError(t, files.remove())
	require.Equal(t, []string{defaultLibvirtName}, files.client.Sites())
}

func TestDeployLibvirt_RefusesFleetDirectory(t *testing.T) {
	require.NoError(t, newLibvirtUser(t).client.WriteFile(fleet.InventoryFile, []byte("name\n"), 0o600))
	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "deploy", "libvirt", "dir:"+t.TempDir()).Code)
}

// bootingSite returns a site whose virsh fails for the first outage, and shows a DHCP lease after boot.
func bootingSite(outage, boot time.Duration) libvirt.Site {
	start := time.Now()
	return libvirt.Site{Name: "lab", Virsh: func(context.Context, string, ...string) (string, error) {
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
		{name: "emulation hangs", emulated: true, boot: time.Hour, want: "lab-1-console.log"},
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
