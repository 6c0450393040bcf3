package cli

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/clitest"
)

const another = "#cloud-config\nk3s:\n  enabled: true\n"

func TestAConfigurationIsShownConfirmedAndWaitedFor(t *testing.T) {
	s := &clitest.Configured{Text: "#cloud-config\n"}
	at := clitest.ServeConfigured(t, s)
	file := clitest.Write(t, another)
	require.NoError(t, os.WriteFile(file+".sig", []byte("MEUC\n"), 0o600))

	r := clitest.Muster(t, "", append(at, "config", "apply", "--dry-run", file)...)
	require.Equal(t, api.ExitDone, r.Code, r.Complain)
	require.Contains(t, r.Stdout, "+#cloud-config")
	require.Contains(t, r.Stdout, "kiosk-1: K3s restarts\nkiosk-2: is off or cut off: it takes this one when it is back\n")

	r = clitest.Muster(t, "", append(at, "config", "apply", file)...)
	require.Equal(t, api.ExitUsage, r.Code, "a pipeline has to say that it means it")
	require.Contains(t, r.Complain, "--yes")
	clitest.OnTerminal(t)
	r = clitest.Muster(t, "no\n", append(at, "config", "apply", file)...)
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Complain, "nothing was changed")
	require.Empty(t, s.Asked)

	s.Steps = []api.ConfigurationStep{api.ConfigurationTries, api.ConfigurationTaken}
	r = clitest.Muster(t, "yes\n", append(at, "config", "apply", "--first", "kiosk-1", file)...)
	require.Equal(t, api.ExitDone, r.Code, r.Complain)
	require.Contains(t, r.Complain, "kiosk-1: tries it\n")
	require.Contains(t, r.Complain, "kiosk-1: has it\n")
	require.Contains(t, r.Stdout, "configuration 7, from anna")
	none := ""
	require.Equal(t, []api.ConfigurationRequest{{
		Do: api.ConfigurationApply, Text: another, Signature: "MEUC", First: "kiosk-1", Instead: &none,
	}}, s.Asked)

	r = clitest.Muster(t, another, append(at, "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitDone, r.Code, r.Complain)
	require.Equal(t, "nothing changes: that is the configuration already\n", r.Stdout)
	require.Len(t, s.Asked, 1, "a pipeline may run as often as it likes")
	r = clitest.Muster(t, another, append(at, "config", "apply", "--yes", "-o", "json", "-")...)
	require.True(t, json.Valid([]byte(r.Stdout)))
}

func TestAConfigurationThatAMachineWentBackFromEndsWithOne(t *testing.T) {
	s := &clitest.Configured{Text: "#cloud-config\n"}
	at := clitest.ServeConfigured(t, s)
	s.Steps = []api.ConfigurationStep{api.ConfigurationRefused}
	r := clitest.Muster(t, another, append(at, "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Complain, "muster: kiosk-1 does not stay with it: nobody hears it\n")

	s.Steps = []api.ConfigurationStep{api.ConfigurationTaken}
	r = clitest.Muster(t, "", append(at, "config", "undo", "--yes")...)
	require.Equal(t, api.ExitDone, r.Code, r.Complain)
	require.Equal(t, "7-777777777777", *s.Asked[1].Instead, "what was shown is what it takes the place of")
}

func TestAWrongConfigurationNeverReachesTheSite(t *testing.T) {
	s := &clitest.Configured{}
	at := clitest.ServeConfigured(t, s)
	for text, want := range map[string]string{
		"#cloud-config\np2p:\n  network_tokn: x\n":                    "network_token",
		"#cloud-config\n" + strings.Repeat("# more\n", 10_000):        "has more than 64 kb",
		"#cloud-config\np2p:\n  network_token: redacted\n":            "token",
		"#cloud-config\nusers: [{name: ops, ssh_authorized_keys: }\n": "yaml",
	} {
		r := clitest.Muster(t, text, append(at, "config", "apply", "--yes", "-")...)
		require.Equal(t, api.ExitUsage, r.Code, r.Complain)
		require.Contains(t, strings.ToLower(r.Complain), want)
	}
	r := clitest.Muster(t, "", append(at, "config", "apply", "--yes", "--signature", "/nowhere", clitest.Write(t, another))...)
	require.Equal(t, api.ExitUsage, r.Code)
	require.Empty(t, s.Asked)
}

func TestWhoseConfigurationIsShown(t *testing.T) {
	s := &clitest.Configured{Text: another}
	at := clitest.ServeConfigured(t, s)
	require.Equal(t, another, clitest.Muster(t, "", append(at, "config", "show", "--given")...).Stdout)
	require.Contains(t, clitest.Muster(t, "", append(at, "config", "show", "--config", clitest.Write(t, another))...).Stdout, "enabled: true # ")
	require.Contains(t, clitest.Muster(t, "", append(at, "config", "status")...).Stdout, "no configuration of its own yet")
	r := clitest.Muster(t, "", append(at, "config", "resume")...)
	require.Contains(t, r.Stdout, "kiosk-1 takes the configuration of its site in its turn")
	require.Equal(t, []api.ConfigurationRequest{{Do: api.ConfigurationResume, Here: true}}, s.Asked)
	require.Contains(t, clitest.Muster(t, "", "--site", "berlin", "config", "resume").Complain, "which machine?")
}
