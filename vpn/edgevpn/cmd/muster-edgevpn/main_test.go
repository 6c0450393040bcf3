package main

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEdgeVPNCommand_UsageErrorDoesNotEchoToken(t *testing.T) {
	t.Setenv("EDGEVPNTOKEN", "")
	for _, args := range [][]string{
		{"--token=b3RwOg=="},
		{"b3RwOg=="},
		{"--address", "10.1.0.50/24"},
		{"--address", "10.1.0.50/24", "--to-mesh", "80=10.43.12.7:80"}, // no token at all
	} {
		var stdout, stderr bytes.Buffer
		require.Equal(t, 2, run(t.Context(), args, &stdout, &stderr), args)
		require.Empty(t, stdout.String())
		require.Contains(t, stderr.String(), "muster-edgevpn: ")
		require.NotContains(t, stderr.String(), "b3RwOg")
	}
}

func TestEdgeVPNCommand_HelpExitsZero(t *testing.T) {
	var stdout, stderr bytes.Buffer
	require.Zero(t, run(t.Context(), []string{"--help"}, &stdout, &stderr))
	require.Contains(t, stdout.String(), "--to-mesh PORT=HOST:PORT")
	require.Empty(t, stderr.String())
}
