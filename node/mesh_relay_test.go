package node

import (
	"context"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
)

func TestRelay_RequiresTokenAndExclusiveDirectory(t *testing.T) {
	t.Parallel()
	cfg := &config.Config{P2P: config.P2P{DisableDHT: true}}
	require.ErrorContains(t, RunMeshRelay(t.Context(), MeshRelayOptions{Config: cfg, StateDir: t.TempDir()}),
		"p2p.network_token")

	token := testToken(t)
	cfg.P2P.NetworkToken = config.Secret(token)
	dir := t.TempDir()
	ctx, stop := context.WithCancel(t.Context())
	ready, done := make(chan string, 1), make(chan error, 1)
	opts := MeshRelayOptions{
		Config: cfg, StateDir: dir, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Ready: func(id string) { ready <- id },
	}
	go func() { done <- RunMeshRelay(ctx, opts) }()
	first := <-ready
	require.ErrorIs(t, RunMeshRelay(t.Context(), opts), ErrAlreadyRunning)
	stop()
	require.NoError(t, <-done)

	ctx, stop = context.WithCancel(t.Context())
	go func() { done <- RunMeshRelay(ctx, opts) }()
	require.Equal(t, first, <-ready, "its identity stays")
	stop()
	require.NoError(t, <-done)
}
