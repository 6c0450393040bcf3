package p2p

import (
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

func TestTokenRotation_IsReportedToJoiningNode(t *testing.T) {
	old, current := testToken(t).Network("a"), testToken(t).Network("a")
	for _, transport := range []string{"quic-v1", "tcp"} {
		t.Run(transport, func(t *testing.T) {
			ours, joiner := newTestHost(t, old), newTestHost(t, old)
			require.NoError(t, ours.SetNetworks(token.Networks{Epoch: 1, Current: current, Previous: []token.Network{old}}))
			require.ErrorIs(t, joiner.Connect(testContext(t), ours.infoFor(transport)), ErrTokenReplaced)
			require.Len(t, joiner.Refusals().ByPeers(), 1)
			require.ErrorIs(t, joiner.Refusals().ByPeers()[0].Reason, ErrTokenReplaced)
			require.Equal(t, ours.ID(), joiner.Refusals().ByPeers()[0].Peer)
			require.Empty(t, ours.Peers())
			require.Eventually(t, func() bool { return ours.Refusals().Counts()["token_replaced"] > 0 },
				testTimeout, 10*time.Millisecond)

			require.Eventually(t, func() bool { return len(ours.Pending().List()) == 1 }, testTimeout, 10*time.Millisecond)
			require.True(t, ours.Pending().List()[0].TokenReplaced)

			// With the current token, the node is admitted.
			require.NoError(t, joiner.SetNetworks(token.Networks{Current: current}))
			require.Empty(t, joiner.Refusals().ByPeers())
			require.NoError(t, joiner.Connect(testContext(t), ours.infoFor(transport)))
			ours.eventually(t, "the newcomer", func() bool {
				p, ok := ours.peer(joiner.ID())
				return ok && p.Epoch == 1
			})
		})
	}
}

func TestTokenRotation_LetsApprovedMachineOnlyEnrol(t *testing.T) {
	old, current := testToken(t).Network("a"), testToken(t).Network("a")
	ours := newTestHost(t, current, func(c *HostConfig) { c.IsApproved = func(peer.ID) bool { return true } })
	require.NoError(t, ours.SetNetworks(token.Networks{Epoch: 1, Current: current, Previous: []token.Network{old}}))
	spare, enrolled, revoked := newTestHost(t, old), newTestHost(t, old), newTestHost(t, old)
	ours.ledger.set(enrolled.ID(), identity.StatusMember)
	ours.ledger.set(revoked.ID(), identity.StatusRevoked)

	require.NoError(t, spare.Connect(testContext(t), ours.info()))
	ours.eventually(t, "the spare", func() bool { return ours.hasPeer(spare.ID()) })
	require.NoError(t, authorize(ours.Host, spare.ID(), AccessBootstrap))
	require.ErrorIs(t, authorize(ours.Host, spare.ID(), AccessAdmitted), ErrTokenReplaced)
	require.NoError(t, enrolled.Connect(testContext(t), ours.info()), "it lost power before it had the ledger")
	require.Error(t, revoked.Connect(testContext(t), ours.info()))
	require.Error(t, newTestHost(t, testToken(t).Network("a")).Connect(testContext(t), ours.info()))
}

func TestTokenRotation_DisconnectsOnlyNonMembers(t *testing.T) {
	old, current := testToken(t).Network("a"), testToken(t).Network("a")
	a, member, joiner := newTestHost(t, old), newTestHost(t, old), newTestHost(t, old)
	a.ledger.set(member.ID(), identity.StatusMember)
	member.ledger.set(a.ID(), identity.StatusMember)
	for _, h := range []*testHost{member, joiner} {
		require.NoError(t, h.Connect(testContext(t), a.info()))
		a.eventually(t, "both", func() bool { return a.hasPeer(h.ID()) })
	}
	require.NoError(t, a.SetNetworks(token.Networks{Epoch: 1, Current: current, Previous: []token.Network{old}}))
	a.eventually(t, "the joining node to disconnect", func() bool { return !a.hasPeer(joiner.ID()) })
	require.True(t, a.hasPeer(member.ID()))
	require.NotEmpty(t, member.inner.Network().ConnsToPeer(a.ID()))

	// The member is unaware of the rotation, and needs no token.
	member.Disconnect(a.ID())
	a.eventually(t, "the member to disconnect", func() bool { return !a.hasPeer(member.ID()) })
	require.NoError(t, member.Connect(testContext(t), a.info()))
}

// A relay keeps the token that it was started with.
func TestTokenRotation_KeepsBootstrapRelay(t *testing.T) {
	first, second, third := testToken(t).Network("a"), testToken(t).Network("a"), testToken(t).Network("a")
	node, relay, unknownPeer := newTestHost(t, first), newTestHost(t, first), newTestHost(t, first)
	node.Paths().AddBootstrapPeer(relay.ID())
	require.NoError(t, node.Connect(testContext(t), relay.info()))
	node.eventually(t, "the relay", func() bool { return node.hasPeer(relay.ID()) })
	require.NoError(t, node.SetNetworks(token.Networks{Epoch: 1, Current: second, Previous: []token.Network{first}}))
	node.peers.refresh(relay.ID())
	require.True(t, node.hasPeer(relay.ID()))

	again := func(current token.Network) {
		t.Helper()
		node.Disconnect(relay.ID())
		node.eventually(t, "the relay to disconnect", func() bool { return !node.hasPeer(relay.ID()) })
		require.Eventually(t, func() bool { return node.Connect(testContext(t), relay.info()) == nil },
			testTimeout, 10*time.Millisecond)
		p, ok := node.peer(relay.ID())
		require.True(t, ok)
		require.Equal(t, current.Equal(node.Networks().Current), !p.UsesPreviousToken)
		require.True(t, p.IsBootstrap)
		if p.UsesPreviousToken {
			require.ErrorIs(t, authorize(node.Host, relay.ID(), AccessAdmitted), ErrTokenReplaced,
				"who has an old token enrols nowhere")
			require.NoError(t, authorize(node.Host, relay.ID(), AccessBootstrap))
		}
	}
	again(first)
	require.NoError(t, node.SetNetworks(token.Networks{
		Epoch: 2, Current: third, Previous: []token.Network{second, first},
	}))
	again(first)
	require.NoError(t, relay.SetNetworks(token.Networks{Current: third})) // the relay is reconfigured
	again(third)
	require.ErrorIs(t, node.Connect(testContext(t), unknownPeer.info()), ErrClosedByPeer,
		"nobody else is asked with an old token")
}

func TestRefusals_TrustsRevocationOnlyFromMember(t *testing.T) {
	n := testToken(t).Network("a")
	member, revoked := newTestHost(t, n), newTestHost(t, n)
	member.ledger.set(revoked.ID(), identity.StatusRevoked)

	require.Error(t, revoked.Connect(testContext(t), member.info()))
	require.Empty(t, revoked.Refusals().ByPeers(), "an unauthenticated peer's rejection is not recorded")

	revoked.ledger.set(member.ID(), identity.StatusMember)
	require.ErrorIs(t, revoked.Connect(testContext(t), member.info()), ErrRevokedByPeer)
	require.Len(t, revoked.Refusals().ByPeers(), 1)
	require.ErrorIs(t, revoked.Refusals().ByPeers()[0].Reason, ErrRevokedByPeer)
	require.Empty(t, member.Peers())
}

func TestDecodeRefusal_HandlesKnownAndUnknownCodes(t *testing.T) {
	require.NoError(t, decodeRefusal(infoMessage{PeerInfo: PeerInfo{Site: "x"}}.encode()))
	require.ErrorIs(t, decodeRefusal(encodeRefusal(refusedToken)), ErrTokenReplaced)
	require.ErrorIs(t, decodeRefusal(encodeRefusal(refusedIdentity)), ErrRevokedByPeer)
	require.ErrorIs(t, decodeRefusal([]byte{0, 99, 1}), ErrClosedByPeer)
	_, err := decodeInfoMessage(encodeRefusal(refusedToken))
	require.Error(t, err, "an older node cannot decode it as peer info")
}

// Epochs are per site. A machine that was reset keeps its previous site's epoch, so the first rotation reaches the same
// number.
func TestTokenRotation_DisconnectsNonMembersAtSameEpoch(t *testing.T) {
	old, current := testToken(t).Network("a"), testToken(t).Network("a")
	a, unknownPeer := newTestHost(t, old), newTestHost(t, old)
	require.NoError(t, a.SetNetworks(token.Networks{Epoch: 1, Current: old}))
	require.NoError(t, unknownPeer.Connect(testContext(t), a.info()))
	a.eventually(t, "the unknown peer", func() bool { return a.hasPeer(unknownPeer.ID()) })
	require.NoError(t, a.SetNetworks(token.Networks{Epoch: 1, Current: current, Previous: []token.Network{old}}))
	a.eventually(t, "the unknown peer to disconnect", func() bool { return !a.hasPeer(unknownPeer.ID()) })
}

// An attacker may hold a handshake open across a rotation, and complete it with the old keys.
func TestTokenRotation_RejectsHandshakeStartedEarlier(t *testing.T) {
	old := testToken(t).Network("a")
	a, unknownPeer := newTestHost(t, old), newTestHost(t, old)
	require.NoError(t, unknownPeer.Connect(testContext(t), a.info()))
	a.eventually(t, "the unknown peer", func() bool { return a.hasPeer(unknownPeer.ID()) })
	a.credentials.mu.Lock()
	a.credentials.networks.Epoch++ // the handshake completed just after the others were disconnected
	a.credentials.mu.Unlock()
	a.peers.refresh(unknownPeer.ID())
	a.eventually(t, "the unknown peer to disconnect", func() bool { return !a.hasPeer(unknownPeer.ID()) })
}

func TestCredentials_CyclesTokensForBootstrapPeers(t *testing.T) {
	first, second, third := testToken(t).Network("a"), testToken(t).Network("a"), testToken(t).Network("a")
	c := newCredentials(token.Networks{Epoch: 2, Current: second, Previous: []token.Network{first}})
	c.addBootstrapPeer("relay")
	pending := func(p peer.ID) []int {
		var tokens []int
		for range 5 {
			n := c.keysFor(p).tokenIndex
			tokens = append(tokens, n)
			c.recordRefusal(p, n)
		}
		return tokens
	}
	require.Equal(t, []int{0, 1, 0, 1, 0}, pending("relay"))
	require.Equal(t, []int{0, 0, 0, 0, 0}, pending("stranger"))

	before, bootstrapped := c.replace(token.Networks{Epoch: 3, Current: third, Previous: []token.Network{second, first}})
	require.True(t, before.Current.Equal(second))
	require.Equal(t, []peer.ID{"relay"}, bootstrapped)
	require.Equal(t, []int{2, 0, 1, 0, 2}, pending("relay"), "its last token is now one rotation older")
	_, bootstrapped = c.replace(token.Networks{Epoch: 4, Current: third})
	require.Empty(t, bootstrapped, "the same token")
}
