package config

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/login"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/roles"
)

// newTestCommand is replaced on Linux, where the group has more commands.
var newTestCommand = NewCommand

func TestMain(m *testing.M) { clitest.Main(m, newTestCommand, login.NewCommand) }

const otherConfig = "#cloud-config\nk3s:\n  enabled: true\n"

func TestConfigApply_ShowsPlanConfirmsAndWaits(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	s := &clitest.FakeSite{Text: "#cloud-config\n"}
	at := clitest.ServeFakeSite(t, s)
	file := clitest.WriteConfig(t, otherConfig)

	r := clitest.Run(t, "", append(at, "config", "apply", "--dry-run", file)...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stdout, "+#cloud-config")
	require.Contains(t, r.Stdout, "kiosk-1: K3s restarts\nkiosk-2: unreachable: The node will apply the configuration when it is back online.\n")

	r = clitest.Run(t, "", append(at, "config", "apply", file)...)
	require.Equal(t, api.ExitUsage, r.Code, "without a terminal, --yes is required")
	require.Contains(t, r.Stderr, "--yes")
	clitest.FakeTerminal(t)
	r = clitest.Run(t, "no\n", append(at, "config", "apply", file)...)
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Stderr, "nothing was changed")
	require.Empty(t, s.Requests)

	s.Steps = []api.ConfigurationStep{api.ConfigurationTesting, api.ConfigurationApplied}
	r = clitest.Run(t, "yes\n", append(at, "config", "apply", "--first", "kiosk-1", file)...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, "kiosk-1: testing\n")
	require.Contains(t, r.Stderr, "kiosk-1: applied\n")
	require.Contains(t, r.Stdout, "revision 7 (anna")
	none := ""
	require.Equal(t, []api.ConfigurationRequest{{
		Action: api.ConfigurationApply, Text: otherConfig, Canary: "kiosk-1", ExpectedID: &none,
	}}, s.Requests)

	r = clitest.Run(t, otherConfig, append(at, "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "The configuration is unchanged.\n", r.Stdout)
	require.Len(t, s.Requests, 1, "apply is idempotent")
	r = clitest.Run(t, otherConfig, append(at, "config", "apply", "--yes", "-o", "json", "-")...)
	require.True(t, json.Valid([]byte(r.Stdout)))
}

func TestConfigApply_ExitsWithThreeWhileDeferred(t *testing.T) {
	s := &clitest.FakeSite{Steps: []api.ConfigurationStep{api.ConfigurationWaiting}, Deferred: true}
	apply := append(clitest.ServeFakeSite(t, s), "config", "apply", "--yes", "-")
	for range 2 {
		r := clitest.Run(t, otherConfig, apply...)
		require.Equal(t, api.ExitTimeout, r.Code, r.Stderr)
		require.Contains(t, r.Stderr, "--now")
		require.Len(t, s.Requests, 1)
	}
	s.Steps = []api.ConfigurationStep{api.ConfigurationWaiting, api.ConfigurationApplied}
	r := clitest.Run(t, otherConfig, append(apply, "--now")...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.True(t, s.Requests[1].Now)
}

func TestConfigApply_ExitsWithOneAfterRollback(t *testing.T) {
	s := &clitest.FakeSite{Text: "#cloud-config\n"}
	at := clitest.ServeFakeSite(t, s)
	s.Steps = []api.ConfigurationStep{api.ConfigurationRejected}
	r := clitest.Run(t, otherConfig, append(at, "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "muster: "+condition.ConfigHalted.New("node", "kiosk-1").Report(nil).Message+" "+
		condition.ConfigLostAllMasters.New().String())

	s.Steps = []api.ConfigurationStep{api.ConfigurationApplied}
	r = clitest.Run(t, "", append(at, "config", "undo", "--yes")...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "7-777777777777", *s.Requests[1].ExpectedID, "the request replaces the revision that was shown")
}

func TestConfigApply_ExitsWithOneIfChangeHasNoEffect(t *testing.T) {
	s := &clitest.FakeSite{
		Text: "#cloud-config\n", Steps: []api.ConfigurationStep{api.ConfigurationApplied},
		Unapplied: condition.ConfigNeedsOSImage.New("keys", "users"),
	}
	r := clitest.Run(t, otherConfig, append(clitest.ServeFakeSite(t, s), "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "not fully in effect on kiosk-1")
	require.Len(t, s.Requests, 1)
}

func TestConfigApply_RejectsInvalidConfigLocally(t *testing.T) {
	s := &clitest.FakeSite{}
	at := clitest.ServeFakeSite(t, s)
	for text, want := range map[string]string{
		"#cloud-config\np2p:\n  network_tokn: x\n":                    "network_token",
		"#cloud-config\n" + strings.Repeat("# more\n", 10_000):        "is larger than 64 kb",
		"#cloud-config\np2p:\n  network_token: redacted\n":            "token",
		"#cloud-config\nusers: [{name: ops, ssh_authorized_keys: }\n": "yaml",
	} {
		r := clitest.Run(t, text, append(at, "config", "apply", "--yes", "-")...)
		require.Equal(t, api.ExitUsage, r.Code, r.Stderr)
		require.Contains(t, strings.ToLower(r.Stderr), want)
	}
	require.Empty(t, s.Requests)
}

func TestConfigCommands_ActOnWholeSite(t *testing.T) {
	s := &clitest.FakeSite{Text: otherConfig}
	at := clitest.ServeFakeSite(t, s)
	require.Equal(t, otherConfig, clitest.Run(t, "", append(at, "config", "show", "--raw")...).Stdout)
	require.Contains(t, clitest.Run(t, "", append(at, "config", "show", "--config", clitest.WriteConfig(t, otherConfig))...).Stdout, "enabled: true # ")
	require.Contains(t, clitest.Run(t, "", append(at, "config", "status")...).Stdout, "the file that it was installed with")
	r := clitest.Run(t, otherConfig, "--site", "berlin", "--node", "kiosk-1", "config", "apply", "--yes", "-")
	require.Equal(t, api.ExitUsage, r.Code)
	require.Contains(t, r.Stderr, "--node", "a file that is meant for one node must not reach the site")
}

func TestConfigInit_WritesValidConfigWithNewToken(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	file := filepath.Join(t.TempDir(), "site.yaml")
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "config", "init", "--out", file).Code)
	written, err := os.ReadFile(file)
	require.NoError(t, err)
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())

	printed := clitest.Run(t, "", "config", "init").Stdout
	require.NotEqual(t, string(written), printed, "each run generates a new token")
	for _, text := range []string{string(written), printed} {
		r := clitest.Run(t, text, "config", "validate", "-")
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	}

	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "config", "init", "--out", file).Code)
	after, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, written, after)
}

func TestConfigApply_ShowsHowToRecordOverrides(t *testing.T) {
	const advice = "To record that, set `upgrade.release: registry.example/os:v2`."
	site := &clitest.FakeSite{
		Text:      "#cloud-config\n",
		Overrides: []roles.Override{{Key: roles.OverrideRelease, Text: "v2", Advice: advice, Author: "anna"}},
		Steps:     []api.ConfigurationStep{api.ConfigurationApplied},
	}
	apply := append(clitest.ServeFakeSite(t, site), "config", "apply", "--yes", "-")
	for range 2 { // the second time, the file is unchanged
		r := clitest.Run(t, otherConfig, apply...)
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Contains(t, r.Stderr, "upgrade.release: v2 (anna")
		require.Contains(t, r.Stderr, advice)
		require.Len(t, site.Requests, 1)
	}
}
