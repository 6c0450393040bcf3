package p2p

import (
	"cmp"
	"log/slog"
	"maps"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/address"
)

// connManager keeps one to each peer that works: it merges what is double, and closes what is dead.
type connManager struct {
	network    network.Network
	log        *slog.Logger
	tasks      *TaskGroup
	duplicates chan struct{} // a peer has more than one connection
}

func newConnManager(n network.Network, log *slog.Logger, t *TaskGroup) *connManager {
	c := &connManager{network: n, log: log, tasks: t, duplicates: make(chan struct{}, 1)}
	t.Go(c.mergeLoop)
	return c
}

// onOpened looks at what a peer had before this connection: it may have lost it. Dials
// that crossed are left to mergeOnce.
func (m *connManager) onOpened(c network.Conn) {
	all := m.network.ConnsToPeer(c.RemotePeer())
	if len(all) > 1 {
		select {
		case m.duplicates <- struct{}{}:
		default: // already said
		}
	}
	for _, old := range all {
		if c.Stat().Opened.Sub(old.Stat().Opened) > mergeDelay {
			m.checkLiveness(old, staleConnTimeout)
		}
	}
}

const (
	// Two nodes that find each other at the same instant end up with two
	// connections. They are merged after mergeDelay, when the swarm has settled
	// on one for its streams, and by force after mergeTimeout.
	mergeDelay   = 2 * time.Second
	mergeTimeout = 30 * time.Second
)

// mergeLoop closes connections that a peer has beyond the first. Only the
// end with the smaller ID does, lest each end closes the one the other keeps.
func (m *connManager) mergeLoop() {
	since := map[peer.ID]time.Time{}
	timer := time.NewTimer(mergeDelay)
	defer timer.Stop()
	for {
		select {
		case <-m.tasks.Ctx.Done():
			return
		case <-m.duplicates:
			timer.Reset(mergeDelay)
			continue
		case <-timer.C:
		}
		if m.mergeOnce(since, time.Now()) {
			timer.Reset(mergeDelay)
		}
	}
}

// mergeOnce reports whether connections are left to be merged later. since holds
// when each peer was first seen with more than one.
func (m *connManager) mergeOnce(since map[peer.ID]time.Time, now time.Time) (again bool) {
	duplicated := map[peer.ID]bool{}
	for _, p := range m.network.Peers() {
		conns := m.network.ConnsToPeer(p)
		if len(conns) < 2 || cmp.Compare(m.network.LocalPeer(), p) > 0 {
			continue
		}
		duplicated[p] = true
		if _, ok := since[p]; !ok {
			since[p] = now
		}
		keep := preferredConn(conns)
		for _, c := range conns {
			if c == keep {
				continue
			}
			if len(c.GetStreams()) > 0 && now.Sub(since[p]) < mergeTimeout {
				again = true
				continue
			}
			if err := c.Close(); err != nil {
				m.log.Debug("close the second connection", "peer", p.String(), "error", err)
			}
		}
	}
	maps.DeleteFunc(since, func(p peer.ID, _ time.Time) bool { return !duplicated[p] })
	return again
}

// preferredConn is one that goes through nobody else, of these the one with the
// most streams, and of equals the oldest.
func preferredConn(conns []network.Conn) network.Conn {
	best := conns[0]
	for _, c := range conns[1:] {
		if relayed := address.IsCircuit(c.RemoteMultiaddr()); relayed != address.IsCircuit(best.RemoteMultiaddr()) {
			if !relayed {
				best = c
			}
			continue
		}
		busier := cmp.Compare(len(c.GetStreams()), len(best.GetStreams()))
		if older := best.Stat().Opened.Compare(c.Stat().Opened); cmp.Or(busier, older) > 0 {
			best = c
		}
	}
	return best
}

const (
	// staleConnTimeout is for the older connections of a peer that connects again. What
	// mergeOnce chooses from has answered.
	staleConnTimeout = mergeDelay / 2
	// networkChangeTimeout is for connections without a second. What is slower carries no Raft.
	networkChangeTimeout = 3 * time.Second
)

// checkAll asks every peer whether it is still there.
func (m *connManager) checkAll() {
	for _, c := range m.network.Conns() {
		m.checkLiveness(c, networkChangeTimeout)
	}
}

// checkLiveness closes a connection whose other end stays silent. An empty stream is enough: whoever
// takes one speaks first (multistream), before any protocol and its access.
func (m *connManager) checkLiveness(c network.Conn, timeout time.Duration) {
	m.tasks.Go(func() {
		timer := time.AfterFunc(timeout, func() {
			m.log.Debug("connection is dead", "peer", c.RemotePeer().String(), "addr", c.RemoteMultiaddr().String())
			_ = c.Close() // and with it the stream
		})
		defer timer.Stop()
		s, err := c.NewStream(m.tasks.Ctx)
		if err != nil {
			return // it has ended, or a limit speaks
		}
		defer func() { _ = s.Close() }()
		if s.CloseWrite() == nil { // QUIC shows a stream with its first frame
			_, _ = s.Read(make([]byte, 1)) // a reset is an answer, too
		}
	})
}
