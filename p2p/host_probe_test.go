package p2p

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
)

// Either address family may be unreachable.
func TestInterleaveFamilies_KeepsIPv4AndIPv6(t *testing.T) {
	var all []netip.Addr
	for _, ip := range []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "2001:db8::1"} {
		all = append(all, netip.MustParseAddr(ip))
	}
	require.Equal(t, []netip.Addr{all[0], all[4], all[1], all[2]}, interleaveFamilies(all, 4))
	require.Equal(t, all[4:], interleaveFamilies(all[4:], 4))
}

// All nodes share one list of bootstrap addresses, so it includes each node's own address or its NAT mapping.
func TestProbe_OwnAddressIsNotAConflict(t *testing.T) {
	n := testToken(t).Network("a")
	ours := newTestHost(t, n)
	for _, transport := range []string{"quic-v1", "tcp"} {
		info, err := ours.Paths().Probe(testContext(t), ours.infoFor(transport).Addrs[0])
		require.NoError(t, err)
		require.Equal(t, ours.ID(), info.ID)
		require.NoError(t, ours.Refusals().IdentityConflict())
	}
	require.Empty(t, ours.paths.probeKeys)
}

func TestProbe_DetectsDuplicateIdentity(t *testing.T) {
	n, id := testToken(t).Network("a"), testIdentity(t)
	same := func(c *HostConfig) { c.Identity = id }
	ours, duplicate := newTestHost(t, n, same), newTestHost(t, n, same)
	info, err := ours.Paths().Probe(testContext(t), duplicate.infoFor("quic-v1").Addrs[0])
	require.NoError(t, err)
	require.Equal(t, ours.ID(), info.ID)
	require.ErrorIs(t, ours.Refusals().IdentityConflict(), identity.ErrConflict)
	duplicate.eventually(t, "the conflict", func() bool { return duplicate.Refusals().IdentityConflict() != nil })
}
