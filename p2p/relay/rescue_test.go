package relay

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
)

func TestRescueTag_CannotBeCopiedOrForged(t *testing.T) {
	key := func(b byte) *identity.Identity {
		id, err := identity.FromSeed(bytes.Repeat([]byte{b}, 32))
		require.NoError(t, err)
		return id
	}
	node, rescue, attacker := key(1), key(2), key(3)
	tag, err := RescueTag(node, rescue.ID())
	require.NoError(t, err)
	require.LessOrEqual(t, len(tag), MaxTagLen)
	require.True(t, Machine{ID: rescue.ID(), Tag: tag}.IsRescueOf(node.ID()))
	require.False(t, Machine{ID: rescue.ID(), Tag: tag}.IsRescueOf(attacker.ID()))
	require.False(t, Machine{ID: attacker.ID(), Tag: tag}.IsRescueOf(node.ID()))

	forged, err := RescueTag(attacker, attacker.ID())
	require.NoError(t, err)
	forged = strings.Replace(forged, rescuePrefix(attacker.ID()), rescuePrefix(node.ID()), 1)
	require.False(t, Machine{ID: attacker.ID(), Tag: forged}.IsRescueOf(node.ID()))
}
