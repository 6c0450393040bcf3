package ledger

import (
	"bufio"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/roles"
)

// A compromised worker offers a forged decision to nodes that are partitioned from the masters. A master that accepted
// it would admit the worker to Raft. A worker that accepted it would run the attacker's configuration.
func TestFollow_AcceptsDecisionsOnlyFromMasters(t *testing.T) {
	t.Run("master", func(t *testing.T) { testForgedDecision(t, 0) })
	t.Run("worker", func(t *testing.T) { testForgedDecision(t, 4) })
}

func testForgedDecision(t *testing.T, node int) {
	s := newSite(t, 5, 3).found()
	c, attacker := s.coordinator(), s.nodes[3]
	require.NoError(t, attacker.Enrol(testContext(t), joinerRequest))
	index, err := c.Propose(testContext(t), dnsTxn("a", "192.0.2.1", 0))
	require.NoError(t, err)
	s.waitForIndex(index)
	role, err := roles.EncodeRecord(roles.RoleRecord{Role: roles.Master})
	require.NoError(t, err)
	forged, err := decisions.EncodeCommand(decisions.Command{
		Author: c.id(), Txn: decisions.Txn{ID: decisions.NewTxnID()}.Set(roles.RoleKey(nodeID(attacker.id())), role),
	})
	require.NoError(t, err)

	var requests atomic.Int64
	attacker.host.Handle(protocolFollow, p2p.AccessMember, func(stream network.Stream) {
		defer stream.Close()
		var req followRequest
		if wire.ReadMessage(bufio.NewReader(stream), maxMessageSize, &req) != nil {
			return
		}
		status, err := encodeStatus(followStatus{
			Version: 1, Site: req.Site, Index: index + 1, Coordinator: attacker.id().String(), Voter: true,
		})
		if err != nil || wire.WriteBlock(stream, status) != nil {
			return
		}
		requests.Add(1)
		// The client may already have closed the stream.
		_ = wire.WriteBlock(stream, encodeCommands([]replica.Command{{Prev: index, Index: index + 1, Data: forged}}))
		time.Sleep(10 * time.Millisecond)
	})
	victim := s.nodes[node]
	for _, other := range s.nodes[:3] {
		s.net.Cut(victim.id(), other.id())
	}
	eventually(t, "the victim falls back to the worker", func() bool { return requests.Load() > 2 })
	require.NotContains(t, Masters(victim.View()), attacker.id())
	require.Equal(t, index, victim.Index())
	eventually(t, "the victim reports that it may be behind",
		func() bool { return victim.Status().UnverifiedIndex == index+1 })
	s.net.Heal()
	eventually(t, "the victim reconnects to the others", func() bool { return victim.Status().HasQuorum })
}

func TestFollow_TakesFirstCopyOnlyFromAdmittingPeer(t *testing.T) {
	s := newSite(t, 1, 1).found()
	c := s.coordinator()
	var asked atomic.Int64
	for i := range 20 {
		impostor := s.addNode(fmt.Sprint("impostor", i))
		impostor.host.SetInfo(p2p.PeerInfo{Site: c.Site().ID})
		impostor.host.Handle(protocolFollow, p2p.AccessAdmitted, func(stream network.Stream) {
			asked.Add(1)
			_ = stream.Close()
		})
	}
	n := s.addNode("new")
	n.configure = func(cfg *Config) { cfg.AdmittedBy = c.id() }
	site, err := Enrol(testContext(t), n.host, c.id(), n.identity, joinerRequest)
	require.NoError(t, err)
	n.join(site)
	eventually(t, "the first copy", func() bool { return n.Index() > 0 })
	require.Zero(t, asked.Load())

	require.True(t, c.IsBootstrappedBy(s.cert.Genesis))
	require.False(t, n.IsBootstrappedBy(s.cert.Genesis), "a node that joined trusts no certificate")
}
