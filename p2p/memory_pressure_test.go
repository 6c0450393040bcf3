package p2p

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/stretchr/testify/require"
)

func TestHost_ReportsMemoryPressure(t *testing.T) {
	h := newTestHost(t, testToken(t).Network("a"))
	require.False(t, h.HasMemoryPressure())
	require.NoError(t, h.inner.Network().ResourceManager().ViewSystem(func(s network.ResourceScope) error {
		span, err := s.BeginSpan()
		require.NoError(t, err)
		defer span.Done()
		require.NoError(t, span.ReserveMemory(maxMemory/2+1, network.ReservationPriorityAlways))
		require.True(t, h.HasMemoryPressure())
		return nil
	}))
	require.False(t, h.HasMemoryPressure())
}
