package ledger

import (
	"net/netip"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// This test uses real libp2p hosts on loopback: three masters, a follower, and a joining node that has only the token.
func TestLedger_WorksOverRealHosts(t *testing.T) {
	s := newSite(t, 4, 3)
	shared, err := token.Generate(token.Options{})
	require.NoError(t, err)
	var ledgers []*Ledger
	statusOf := func(id peer.ID) identity.MembershipStatus {
		if s.cert.Genesis.IsFounder(id.String()) {
			return identity.StatusMember
		}
		return identity.StatusUnknown
	}
	host := func(id *identity.Identity) *p2p.Host {
		h, err := p2p.NewHost(p2p.HostConfig{
			Identity: id, Network: shared.Network(""), MembershipStatus: statusOf,
			Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, h.Close()) })
		return h
	}
	var hosts []*p2p.Host
	for _, n := range s.nodes {
		h := host(n.identity)
		for _, o := range hosts {
			require.NoError(t, h.Connect(testContext(t), peer.AddrInfo{ID: o.ID(), Addrs: o.Addrs()}))
		}
		hosts = append(hosts, h)
	}
	for i, n := range s.nodes {
		cfg := n.config()
		cfg.Host = hosts[i]
		l, err := Found(cfg, s.cert)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, l.Close()) })
		ledgers = append(ledgers, l)
	}
	index, err := ledgers[0].Propose(testContext(t), dnsTxn("a", "10.0.0.1", 0))
	require.NoError(t, err)
	for _, l := range ledgers {
		eventually(t, "the entry on all nodes", func() bool { return l.Index() >= index })
	}

	id, _ := newIdentity(t, "new")
	h := host(id)
	require.NoError(t, h.Connect(testContext(t), peer.AddrInfo{ID: hosts[3].ID(), Addrs: hosts[3].Addrs()}))
	_, err = Enrol(testContext(t), h, hosts[3].ID(), id, joinerRequest)
	require.ErrorIs(t, err, ErrPending, "a worker cannot verify the link")
	require.NoError(t, h.Connect(testContext(t), peer.AddrInfo{ID: hosts[0].ID(), Addrs: hosts[0].Addrs()}))
	site, err := Enrol(testContext(t), h, hosts[0].ID(), id, joinerRequest)
	require.NoError(t, err)
	require.Equal(t, ledgers[0].Site(), site)
	eventually(t, "the joining node is a member", func() bool { return IsMember(ledgers[3].View(), id.ID()) })
}
