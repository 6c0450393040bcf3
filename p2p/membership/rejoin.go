package membership

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/backoff"
)

// rejoinState is the retry schedule of one candidate.
type rejoinState struct {
	backoff   time.Duration
	next      time.Time
	connected bool
	inFlight  bool
}

type rejoinResult struct {
	id peer.ID
	ok bool
}

// maxRejoins bounds concurrent rejoin attempts. Each response lists all members, so a node that joins a large site need
// not contact them all.
const maxRejoins = 4

// rejoinLoop indefinitely retries candidates that are not alive, because memberlist neither probes nor syncs with a
// node that it considers dead.
func (m *Membership) rejoinLoop() {
	states := make(map[peer.ID]*rejoinState)
	results := make(chan rejoinResult)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		hostChanged, membersChanged := m.cfg.Host.Changed(), m.changed.Changed()
		timer.Reset(m.startDueRejoins(states, results))
		select {
		case <-m.ctx.Done():
			return
		case r := <-results:
			if s := states[r.id]; s != nil {
				s.inFlight = false
			}
			m.recordRejoin(r.id, r.ok)
		case <-hostChanged:
		case <-membersChanged:
		case <-timer.C:
		}
	}
}

// startDueRejoins starts the attempts that are due and returns the maximum time until the next call.
func (m *Membership) startDueRejoins(states map[peer.ID]*rejoinState, results chan<- rejoinResult) time.Duration {
	connected := make(map[peer.ID]bool)
	var candidates []peer.ID
	for _, p := range m.cfg.Host.Peers() {
		connected[p.ID] = true
		candidates = append(candidates, p.ID)
	}
	if m.cfg.Candidates != nil {
		candidates = m.cfg.Candidates()
	}
	candidates = append(slices.Clone(candidates), m.reachableDead()...) // retried until they stop responding
	// Gossip is lost while the hubs fail, so this node may have missed a refutation. It then checks its verdicts on
	// indirect peers too, by a state sync with a neighbour.
	doubted := map[peer.ID]bool{}
	if !slices.ContainsFunc(m.transport.router.topology().Hubs(), m.IsAlive) {
		for _, member := range m.Members() {
			doubted[member.ID] = member.Status == Dead
		}
	}
	candidates = slices.DeleteFunc(candidates, func(id peer.ID) bool {
		far := m.transport.router.isIndirect(id) // its neighbours retry it, and gossip decides
		if far {
			m.recordRejoin(id, false)
		}
		return far && !doubted[id]
	})
	rand.Shuffle(len(candidates), func(i, j int) { candidates[i], candidates[j] = candidates[j], candidates[i] })
	now, wait, inFlight := time.Now(), m.cfg.Timing.RejoinMax, 0
	for _, s := range states {
		if s.inFlight {
			inFlight++
		}
	}
	wanted := make(map[peer.ID]bool, len(candidates))
	for _, id := range candidates {
		if id == m.cfg.Host.ID() || m.IsAlive(id) {
			continue
		}
		wanted[id] = true
		s := states[id]
		if s == nil {
			s = &rejoinState{}
			states[id] = s
		}
		if connected[id] && !s.connected {
			s.backoff, s.next = 0, now
		}
		s.connected = connected[id]
		if s.inFlight {
			continue
		}
		if s.next.After(now) {
			wait = min(wait, s.next.Sub(now))
			continue
		}
		if inFlight >= maxRejoins {
			continue // a finishing attempt wakes the loop
		}
		inFlight++
		s.inFlight = true
		s.backoff = backoff.Policy{Min: m.cfg.Timing.RejoinMin, Max: m.cfg.Timing.RejoinMax}.Next(s.backoff)
		s.next = now.Add(backoff.Jitter(s.backoff)) // all nodes lose a peer at once
		m.wg.Go(func() {
			// memberlist logs a failure, and a retry is already scheduled.
			_, err := m.list.Join([]string{gossipAddress(id)})
			select {
			case results <- rejoinResult{id, err == nil && !m.transport.router.isIndirect(id)}:
			case <-m.ctx.Done():
			}
		})
	}
	for id, s := range states {
		if !wanted[id] && !s.inFlight {
			delete(states, id) // resets the backoff for a later loss
		}
	}
	return max(wait, time.Millisecond)
}
