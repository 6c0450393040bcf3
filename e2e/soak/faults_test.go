package soak

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUndoStack_RunsEveryStepAfterFailureAndCancellation(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var stack undoStack
	var order []int
	for i := range 2 {
		stack.push(func(ctx context.Context) error {
			require.NoError(t, ctx.Err())
			order = append(order, i)
			return io.EOF
		})
	}
	require.ErrorIs(t, stack.run(ctx), io.EOF)
	require.Equal(t, []int{1, 0}, order)
}

func TestListeningPorts_OmitsConnectionsAndEphemeralPorts(t *testing.T) {
	require.Equal(t, []int{6443}, listeningPorts(`  sl  local_address rem_address   st
   0: 00000000:192B 00000000:0000 0A
   1: 0100007F:A001 00000000:0000 0A
   2: 0100007F:0050 0100007F:A002 01
`))
}

func TestTargets_HaveNoGeneratedParts(t *testing.T) {
	require.Equal(t, agentProgram, programName("muster\x00agent\x00"))
	require.Equal(t, "muster-vpn-device", programName("muster\x00internal\x00vpn-device\x00muster0\x00"))
	require.Equal(t, "containerd", programName("/data/3f9a/bin/containerd\x00-c\x00config.toml\x00"))
	require.Equal(t, "postgres-walreceiver", programName("postgres: db: walreceiver streaming 0/5000060\x00\x00"))
	pod := object{Kind: "Pod"}
	pod.Metadata.Namespace = "shop"
	pod.Metadata.GenerateName = "till-547fcd66dc-"
	require.Equal(t, "pod/shop/till", pod.target())
}
