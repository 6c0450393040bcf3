package p2p

import (
	"cmp"
	"log/slog"
	"maps"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
)

// connManager keeps one working connection per peer by closing duplicate and dead connections. Users are exempt,
// because each of their commands has its own connection.
type connManager struct {
	network    network.Network
	statusOf   func(peer.ID) identity.MembershipStatus
	log        *slog.Logger
	tasks      *TaskGroup
	duplicates chan struct{} // signals that a peer has several connections
}

func newConnManager(
	n network.Network, statusOf func(peer.ID) identity.MembershipStatus, log *slog.Logger, t *TaskGroup,
) *connManager {
	c := &connManager{network: n, statusOf: statusOf, log: log, tasks: t, duplicates: make(chan struct{}, 1)}
	t.Go(c.mergeLoop)
	return c
}

// onOpened checks the liveness of the peer's older connections, because a peer that reconnects may have lost them.
// mergeOnce handles the duplicates that result from simultaneous dials.
func (m *connManager) onOpened(c network.Conn) {
	if m.statusOf(c.RemotePeer()) == identity.StatusUser {
		return
	}
	all := m.network.ConnsToPeer(c.RemotePeer())
	if len(all) > 1 {
		select {
		case m.duplicates <- struct{}{}:
		default: // already signalled
		}
	}
	for _, old := range all {
		if c.Stat().Opened.Sub(old.Stat().Opened) > mergeDelay {
			m.checkLiveness(old, staleConnTimeout)
		}
	}
}

const (
	// Two nodes that dial each other simultaneously end up with two connections. The extra one is closed after
	// mergeDelay if it has no streams, and after mergeTimeout in any case.
	mergeDelay   = 2 * time.Second
	mergeTimeout = 30 * time.Second
)

// mergeLoop closes duplicate connections. Only the side with the smaller ID does so; otherwise each side could close
// the connection that the other keeps.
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

// mergeOnce closes duplicate connections and reports whether any remain. since records when each peer was first seen
// with duplicates.
func (m *connManager) mergeOnce(since map[peer.ID]time.Time, now time.Time) (again bool) {
	duplicated := map[peer.ID]bool{}
	for _, p := range m.network.Peers() {
		conns := m.network.ConnsToPeer(p)
		if len(conns) < 2 || cmp.Compare(m.network.LocalPeer(), p) > 0 || m.statusOf(p) == identity.StatusUser {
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
				m.log.Debug("failed to close duplicate connection", "peer", p.String(), "error", err)
			}
		}
	}
	maps.DeleteFunc(since, func(p peer.ID, _ time.Time) bool { return !duplicated[p] })
	return again
}

// preferredConn returns the connection to keep. It prefers direct to relayed, then more streams, then the oldest.
func preferredConn(conns []network.Conn) network.Conn {
	best := conns[0]
	for _, c := range conns[1:] {
		if relayed := isRelayed(c); relayed != isRelayed(best) {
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

func isRelayed(c network.Conn) bool {
	return address.IsCircuit(c.RemoteMultiaddr()) || address.IsCall(c.RemoteMultiaddr())
}

const (
	// staleConnTimeout is the liveness timeout for the older connections of a peer that reconnects. It is shorter than
	// mergeDelay, so mergeOnce chooses only among live connections.
	staleConnTimeout = mergeDelay / 2
	// networkChangeTimeout is the liveness timeout after a network change. A connection that takes longer to respond is
	// too slow for Raft anyway.
	networkChangeTimeout = 3 * time.Second
)

// checkAll checks the liveness of every connection.
func (m *connManager) checkAll() {
	for _, c := range m.network.Conns() {
		m.checkLiveness(c, networkChangeTimeout)
	}
}

// checkLiveness closes c unless the peer responds within timeout. An empty stream is enough, because the accepting side
// sends the multistream header first, before any protocol or access check.
func (m *connManager) checkLiveness(c network.Conn, timeout time.Duration) {
	m.tasks.Go(func() {
		timer := time.AfterFunc(timeout, func() {
			m.log.Debug("closing unresponsive connection",
				"peer", c.RemotePeer().String(), "addr", c.RemoteMultiaddr().String())
			_ = c.Close() // also closes the stream
		})
		defer timer.Stop()
		s, err := c.NewStream(m.tasks.Ctx)
		if err != nil {
			return // closed, or a resource limit was reached
		}
		defer func() { _ = s.Close() }()
		if s.CloseWrite() == nil { // a QUIC peer sees a stream only with its first frame
			_, _ = s.Read(make([]byte, 1)) // a reset also proves liveness
		}
	})
}
