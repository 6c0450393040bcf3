package hostos

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s/release"
)

// fakeSystemd replaces systemctl and journalctl with scripts, and returns the file that logs the systemctl calls.
func fakeSystemd(t *testing.T, failed string) (calls string) {
	t.Helper()
	bin := t.TempDir()
	calls = filepath.Join(bin, "asked")
	for name, text := range map[string]string{
		"systemctl":  "case $2 in is-failed) exit " + failed + " ;; esac\necho \"$2 $3\" >>" + calls,
		"journalctl": "echo muster: no such token",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+text+"\n"), 0o755))
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	return calls
}

func probeOK(context.Context) error { return nil }

func TestConfigure_WritesConfigThatAgentLoads(t *testing.T) {
	h, calls := newEligibleHost(t), fakeSystemd(t, "1")
	site := []byte("#cloud-config\np2p: {network_token: secret}\n")
	k3s := release.Source{URL: "https://k3s.example/k3s", SHA256: "ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12ab12"}
	require.False(t, h.IsJoined())
	require.NoError(t, h.Configure(t.Context(), Config{site, k3s, 51821}, probeOK))
	require.True(t, h.IsJoined())

	cfg, warnings, err := config.Load(t.Context(), config.Sources{Dirs: []string{h.Root + ConfigDir}})
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.Equal(t, k3s, release.Source{URL: cfg.K3s.URL, SHA256: cfg.K3s.SHA256})
	require.Equal(t, 51821, cfg.P2P.VPN.Port)
	found, err := h.MachineConfig()
	require.NoError(t, err)
	require.Equal(t, Config{K3s: k3s, Port: 51821}, found)
	info, err := os.Stat(h.Root + SiteFile)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode(), "it holds the token")
	text, err := os.ReadFile(calls)
	require.NoError(t, err)
	require.Equal(t, "enable muster.service\nrestart muster.service\n", string(text))

	h.writeFile(t, localOverridesFile, "#cloud-config\np2p: {network_token: b3RwOg}\n")
	require.NoError(t, h.Unconfigure(t.Context()))
	for _, file := range []string{SiteFile, localOverridesFile} {
		require.NoFileExists(t, h.Root+file, "the machine would join that site on its next boot")
	}
	require.True(t, h.IsJoined(), "K3s must still be removed with the package")
}

func TestConfigure_RevertsWhenAgentFailsToStart(t *testing.T) {
	h := newEligibleHost(t)
	calls := fakeSystemd(t, "0")
	err := h.Configure(t.Context(), Config{Site: []byte("#cloud-config\n")},
		func(context.Context) error { return errors.New("nobody answers") })
	require.ErrorContains(t, err, "the agent failed to start: muster: no such token")
	require.False(t, h.IsJoined())
	require.NoFileExists(t, h.Root+SiteFile)
	text, err := os.ReadFile(calls)
	require.NoError(t, err)
	require.Contains(t, string(text), "disable --now\n")

	// A node that has not joined yet tries another token. If that fails, the node keeps its previous token.
	before := []byte("#cloud-config\nhostname: n1\n")
	h.writeFile(t, SiteFile, string(before))
	h.writeFile(t, machineFile, "#cloud-config\n")
	ctx, interrupt := context.WithCancel(t.Context())
	err = h.Configure(ctx, Config{Site: []byte("#cloud-config\n")}, func(context.Context) error {
		interrupt()
		return errors.New("nobody answers")
	})
	require.ErrorIs(t, err, context.Canceled)
	text, err = os.ReadFile(h.Root + SiteFile)
	require.NoError(t, err)
	require.Equal(t, before, text)
}
