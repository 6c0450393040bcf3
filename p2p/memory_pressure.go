package p2p

import "github.com/libp2p/go-libp2p/core/network"

// HasMemoryPressure tells whether connections take more than half of what all of them may. Libp2p counts 256 KB for each stream
// of a TCP connection, used or not: an eighth of the whole for whoever opens as many as it may, at 12 bytes each.
func (h *Host) HasMemoryPressure() bool {
	crowded := false
	_ = h.inner.Network().ResourceManager().ViewSystem(func(s network.ResourceScope) error {
		crowded = s.Stat().Memory > maxMemory/2
		return nil
	})
	return crowded
}
