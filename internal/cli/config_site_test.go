package cli

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

const another = "#cloud-config\nk3s:\n  enabled: true\n"

func TestAConfigurationIsShownConfirmedAndWaitedFor(t *testing.T) {
	s := &configured{text: "#cloud-config\n"}
	at := serveConfigured(t, s)
	file := write(t, another)
	require.NoError(t, os.WriteFile(file+".sig", []byte("MEUC\n"), 0o600))

	r := muster(t, "", append(at, "config", "apply", "--dry-run", file)...)
	require.Equal(t, api.ExitDone, r.code, r.complain)
	require.Contains(t, r.stdout, "+#cloud-config")
	require.Contains(t, r.stdout, "kiosk-1: K3s restarts\nkiosk-2: is off or cut off: it takes this one when it is back\n")

	r = muster(t, "", append(at, "config", "apply", file)...)
	require.Equal(t, api.ExitUsage, r.code, "a pipeline has to say that it means it")
	require.Contains(t, r.complain, "--yes")
	onTerminal(t)
	r = muster(t, "no\n", append(at, "config", "apply", file)...)
	require.Equal(t, api.ExitRefused, r.code)
	require.Contains(t, r.complain, "nothing was changed")
	require.Empty(t, s.asked)

	s.steps = []api.ConfigurationStep{api.ConfigurationTries, api.ConfigurationTaken}
	r = muster(t, "yes\n", append(at, "config", "apply", "--first", "kiosk-1", file)...)
	require.Equal(t, api.ExitDone, r.code, r.complain)
	require.Contains(t, r.complain, "kiosk-1: tries it\n")
	require.Contains(t, r.complain, "kiosk-1: has it\n")
	require.Contains(t, r.stdout, "configuration 7, from anna")
	none := ""
	require.Equal(t, []api.ConfigurationRequest{{
		Do: api.ConfigurationApply, Text: another, Signature: "MEUC", First: "kiosk-1", Instead: &none,
	}}, s.asked)

	r = muster(t, another, append(at, "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitDone, r.code, r.complain)
	require.Equal(t, "nothing changes: that is the configuration already\n", r.stdout)
	require.Len(t, s.asked, 1, "a pipeline may run as often as it likes")
	r = muster(t, another, append(at, "config", "apply", "--yes", "-o", "json", "-")...)
	require.True(t, json.Valid([]byte(r.stdout)))
}

func TestAConfigurationThatAMachineWentBackFromEndsWithOne(t *testing.T) {
	s := &configured{text: "#cloud-config\n"}
	at := serveConfigured(t, s)
	s.steps = []api.ConfigurationStep{api.ConfigurationRefused}
	r := muster(t, another, append(at, "config", "apply", "--yes", "-")...)
	require.Equal(t, api.ExitFailed, r.code)
	require.Contains(t, r.complain, "muster: kiosk-1 does not stay with it: nobody hears it\n")

	s.steps = []api.ConfigurationStep{api.ConfigurationTaken}
	r = muster(t, "", append(at, "config", "undo", "--yes")...)
	require.Equal(t, api.ExitDone, r.code, r.complain)
	require.Equal(t, "7-777777777777", *s.asked[1].Instead, "what was shown is what it takes the place of")
}

func TestAWrongConfigurationNeverReachesTheSite(t *testing.T) {
	s := &configured{}
	at := serveConfigured(t, s)
	for text, want := range map[string]string{
		"#cloud-config\np2p:\n  network_tokn: x\n":                    "network_token",
		"#cloud-config\n" + strings.Repeat("# more\n", 10_000):        "has more than 64 kb",
		"#cloud-config\np2p:\n  network_token: redacted\n":            "token",
		"#cloud-config\nusers: [{name: ops, ssh_authorized_keys: }\n": "yaml",
	} {
		r := muster(t, text, append(at, "config", "apply", "--yes", "-")...)
		require.Equal(t, api.ExitUsage, r.code, r.complain)
		require.Contains(t, strings.ToLower(r.complain), want)
	}
	r := muster(t, "", append(at, "config", "apply", "--yes", "--signature", "/nowhere", write(t, another))...)
	require.Equal(t, api.ExitUsage, r.code)
	require.Empty(t, s.asked)
}

func TestWhoseConfigurationIsShown(t *testing.T) {
	s := &configured{text: another}
	at := serveConfigured(t, s)
	require.Equal(t, another, muster(t, "", append(at, "config", "show", "--given")...).stdout)
	require.Contains(t, muster(t, "", append(at, "config", "show", "--config", write(t, another))...).stdout, "enabled: true # ")
	require.Contains(t, muster(t, "", append(at, "config", "status")...).stdout, "no configuration of its own yet")
	r := muster(t, "", append(at, "config", "resume")...)
	require.Contains(t, r.stdout, "kiosk-1 takes the configuration of its site in its turn")
	require.Equal(t, []api.ConfigurationRequest{{Do: api.ConfigurationResume, Here: true}}, s.asked)
	require.Contains(t, muster(t, "", "--site", "berlin", "config", "resume").complain, "which machine?")
}
