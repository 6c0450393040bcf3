package hostos

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/k3s/release"
)

// systemdSays has systemctl and journalctl be scripts, and returns the file with what systemd was asked for.
func systemdSays(t *testing.T, failed string) (asked string) {
	t.Helper()
	bin := t.TempDir()
	asked = filepath.Join(bin, "asked")
	for name, text := range map[string]string{
		"systemctl":  "case $2 in is-failed) exit " + failed + " ;; esac\necho \"$2 $3\" >>" + asked,
		"journalctl": "echo muster: no such token",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+text+"\n"), 0o755))
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	return asked
}

func lives(context.Context) error { return nil }

func TestTheAgentReadsWhatAMachineWasGiven(t *testing.T) {
	h, asked := fit(t), systemdSays(t, "1")
	site := []byte("#cloud-config\np2p: {network_token: secret}\n")
	k3s := release.Source{URL: "https://k3s.example/k3s", SHA256: "ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12"}
	require.False(t, h.Joined())
	require.NoError(t, h.Settle(t.Context(), Configuration{site, k3s, 51821}, lives))
	require.True(t, h.Joined())

	cfg, warnings, err := config.Load(t.Context(), config.Sources{Dirs: []string{h.Root + ConfigDir}})
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.Equal(t, k3s, release.Source{URL: cfg.K3s.URL, SHA256: cfg.K3s.SHA256})
	require.Equal(t, 51821, cfg.P2P.VPN.Port)
	found, err := h.Found()
	require.NoError(t, err)
	require.Equal(t, Configuration{K3s: k3s, Port: 51821}, found)
	info, err := os.Stat(h.Root + SiteFile)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode(), "it holds the token")
	text, err := os.ReadFile(asked)
	require.NoError(t, err)
	require.Equal(t, "enable muster.service\nrestart muster.service\n", string(text))

	h.put(t, ownFile, "#cloud-config\np2p: {network_token: b3RwOg}\n")
	require.NoError(t, h.Unsettle(t.Context()))
	for _, file := range []string{SiteFile, ownFile} {
		require.NoFileExists(t, h.Root+file, "the next start of the machine would join that site")
	}
	require.True(t, h.Joined(), "its K3s goes with the package")
}

func TestAnAgentThatDoesNotStartLeavesTheMachineAsItWas(t *testing.T) {
	h := fit(t)
	asked := systemdSays(t, "0")
	err := h.Settle(t.Context(), Configuration{Site: []byte("#cloud-config\n")},
		func(context.Context) error { return errors.New("nobody answers") })
	require.ErrorContains(t, err, "the agent does not start: muster: no such token")
	require.False(t, h.Joined())
	require.NoFileExists(t, h.Root+SiteFile)
	text, err := os.ReadFile(asked)
	require.NoError(t, err)
	require.Contains(t, string(text), "disable --now\n")

	// A node that looks for its site tries another token, and keeps the one before.
	before := []byte("#cloud-config\nhostname: n1\n")
	h.put(t, SiteFile, string(before))
	h.put(t, machineFile, "#cloud-config\n")
	ctx, interrupt := context.WithCancel(t.Context())
	err = h.Settle(ctx, Configuration{Site: []byte("#cloud-config\n")}, func(context.Context) error {
		interrupt()
		return errors.New("nobody answers")
	})
	require.ErrorIs(t, err, context.Canceled)
	text, err = os.ReadFile(h.Root + SiteFile)
	require.NoError(t, err)
	require.Equal(t, before, text)
}
