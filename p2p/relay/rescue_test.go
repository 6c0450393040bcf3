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
	isRescue := func(m Machine, of *identity.Identity) bool {
		_, found := FindRescue([]Machine{m}, of.ID())
		return found
	}
	node, rescue, attacker := key(1), key(2), key(3)
	tag, err := RescueTag(node, rescue.ID())
	require.NoError(t, err)
	require.True(t, Registration{Tag: tag}.isValid())
	require.True(t, isRescue(Machine{ID: rescue.ID(), Tag: tag}, node))
	require.False(t, isRescue(Machine{ID: rescue.ID(), Tag: tag}, attacker))
	require.False(t, isRescue(Machine{ID: attacker.ID(), Tag: tag}, node))

	forged, err := RescueTag(attacker, attacker.ID())
	require.NoError(t, err)
	forged = strings.Replace(forged, rescuePrefix(attacker.ID()), rescuePrefix(node.ID()), 1)
	require.False(t, isRescue(Machine{ID: attacker.ID(), Tag: forged}, node))
}
