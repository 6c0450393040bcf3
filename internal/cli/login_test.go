package cli

import (
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestALaptopSaysWhatToTypeOnAMaster(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	r := muster(t, "", "login")
	require.Equal(t, api.ExitDone, r.code, r.complain)
	id := regexp.MustCompile(`key of this machine is (12D3Koo\w+)`).FindStringSubmatch(r.stdout)
	require.NotNil(t, id)
	require.Contains(t, r.stdout, "muster operator add "+id[1]+" --name ")
	require.Equal(t, r.stdout, muster(t, "", "login").stdout, "the key stays")

	site := `{"version":1,"id":"5a17e","name":"site-5a17e","members":[{"id":"12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq","hostname":"kiosk-1"}]}`
	r = muster(t, site, "login", "-", "--name", "berlin")
	require.Equal(t, api.ExitFailed, r.code)
	require.Contains(t, r.complain, "the file is kept")
	require.Equal(t, "berlin\n", muster(t, "", "__complete", "nodes", "--site", "").stdout[:7])
	require.Contains(t, muster(t, "", "--site", "berlin", "nodes").complain, "ask site berlin: no agent answers: from here kiosk-1")
	t.Setenv(siteEnv, "berlin")
	require.Contains(t, muster(t, "", "--node", "kiosk-9", "why").complain, "kiosk-1")

	require.Equal(t, api.ExitUsage, muster(t, "{}", "login", "-").code)
	require.Equal(t, api.ExitUsage, muster(t, site, "login", "-", "--name", "../berlin").code)
	require.Equal(t, api.ExitUsage, muster(t, "", "login", "nowhere.json").code)
}

// What works on a machine must never be done here in place of there.
func TestWhatIsDoneOnAMachineTakesNoSite(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for _, args := range [][]string{
		{"--site", "berlin", "reset", "--yes"},
		{"state", "--site", "berlin"},
		{"--site", "berlin", "upgrade", "--source", "dir:/nowhere"},
		{"--site", "berlin", "node", "leave", "--yes"},
		{"--node", "kiosk-7", "state"},
	} {
		r := muster(t, "", args...)
		require.Equal(t, api.ExitUsage, r.code, args)
		require.Contains(t, r.complain, "is for the machine that it is typed on", args)
	}
	require.Contains(t, muster(t, "", "--site", "berlin", "reboot").complain, "which machine of the site?")
	require.Contains(t, muster(t, "", "--site", "berlin", "rollout", "start", "oci:box").complain, "`muster login FILE`")
	require.Contains(t, muster(t, "", "--site", "berlin", "nodez").complain, "did you mean")
	require.Contains(t, muster(t, "", "--node", "kiosk-7", "nodes").complain, "--node goes with --site")
	require.Contains(t, muster(t, "", "--site", "berlin", "nodes").complain, "`muster login FILE`")
}

func TestHowLongAnOperatorStaysIsSaidInDays(t *testing.T) {
	for text, want := range map[string]time.Duration{"90d": 90 * 24 * time.Hour, "36h": 36 * time.Hour, "1h30m": 90 * time.Minute} {
		var d days
		require.NoError(t, d.Set(text))
		require.Equal(t, want, time.Duration(d))
	}
	d := days(48 * time.Hour)
	require.Equal(t, "2d", d.String())
	for _, text := range []string{"", "d", "-1d", "1.5d", "99999d", "soon"} {
		require.Error(t, d.Set(text), text)
	}
}

func TestChanges_DoNotReadStatusFromWorker(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	// Nothing is reachable, so the error shows whether the worker was dialled.
	site := `{"version":1,"id":"5a17e","name":"berlin","members":[
		{"id":"12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq","hostname":"kiosk-1","master":true},
		{"id":"12D3KooWHFrmLWTTDD4NodngtRMEVYgxrsDMp4F9iSwYntZ9WjHa","hostname":"kiosk-2"}]}`
	muster(t, site, "login", "-")
	require.Contains(t, muster(t, "", "--site", "berlin", "nodes").complain, "kiosk-2")
	for _, args := range [][]string{
		{"config", "apply", "--yes", "-"},
		{"config", "show"},
		{"operator", "rm", "anna"},
		{"token", "show"},
		{"node", "revoke", "kiosk-3", "--yes"},
	} {
		r := muster(t, "#cloud-config\np2p: {loglevel: warn}\n", append([]string{"--site", "berlin"}, args...)...)
		require.Equal(t, api.ExitFailed, r.code, args)
		require.Contains(t, r.complain, "needs a master", args)
		require.NotContains(t, r.complain, "kiosk-2", args)
	}

	require.Contains(t, muster(t, "", "--site", "berlin", "--node", "kiosk-2", "login").complain, "kiosk-2 cannot be")
	require.Equal(t, api.ExitUsage, muster(t, "", "--site", "berlin", "login").code)
	require.Equal(t, api.ExitUsage, muster(t, site, "--site", "berlin", "--node", "kiosk-2", "login", "-").code)
}
