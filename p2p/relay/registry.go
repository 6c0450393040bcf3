package relay

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-yamux/v5"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/roster"
)

const (
	// maxSessions limits the sessions of one key. There are several only after a reconnection, or if it was copied.
	maxSessions = 4

	// Anyone can cause a rejection, so their records are few, and one address cannot take them all.
	maxRejections, maxRejectionsPerSource = 1024, 32
	// rejectionLifetime outlasts the delay until the machine's next attempt.
	rejectionLifetime = MaxReconnectDelay + time.Minute
)

// machine is a registered machine's session.
type machine struct {
	session *yamux.Session
	source  netip.Addr
	node    peer.ID // differs from the session's key in rescue mode
	calls   *p2p.Limiter

	// These are guarded by Server.mu.
	account      roster.Account
	registration Registration
	rates        map[peer.ID]*rate.Limiter // by caller
	coexists     bool                      // it has answered a ping since the key's latest session began
}

// sessions are the sessions of one key, the oldest first.
type sessions []*machine

// current returns the session that gets the calls. That is the newest, because a router may have dropped the others
// silently. But if an older one is proved to be alive, two machines have the key: the older then keeps the calls, and
// duplicate is the address of the newest.
func (all sessions) current() (_ *machine, duplicate netip.Addr) {
	newest := all[len(all)-1]
	for _, m := range all[:len(all)-1] {
		if m.coexists {
			return m, newest.source
		}
	}
	return newest, netip.Addr{}
}

// rejection is a machine's last attempt to register, which failed.
type rejection struct {
	registration Registration
	source       netip.Addr
	reason       Error
	at           time.Time
}

func (r rejection) isExpired() bool { return time.Since(r.at) > rejectionLifetime }

// add registers a session, and closes the key's earlier sessions unless they answer a ping. A machine closes its
// session before it opens another, so an answer comes from a second machine, whatever the addresses are.
func (s *Server) add(id peer.ID, m *machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.rejections, id)
	earlier := s.machines[id]
	if len(earlier) == maxSessions {
		evicted := earlier[maxSessions-1]
		s.tasks.Go(func() { _ = evicted.session.Close() }) // never fails
		earlier = earlier[:maxSessions-1]
	}
	for _, old := range earlier {
		old.coexists = false
		s.tasks.Go(func() { s.probe(id, old) })
	}
	s.machines[id] = append(earlier, m)
	s.readmit(id, m) // the roster may have changed during the handshake
}

func (s *Server) probe(id peer.ID, m *machine) {
	if _, err := m.session.Ping(); err != nil {
		_ = m.session.Close() // never fails
		return
	}
	s.log.Warn("two machines have the same identity", "peer", id.String(), "from", m.source.String())
	s.mu.Lock()
	defer s.mu.Unlock()
	m.coexists = true
}

func (s *Server) remove(id peer.ID, m *machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.machines[id] = slices.DeleteFunc(s.machines[id], func(other *machine) bool { return other == m })
	if len(s.machines[id]) == 0 {
		delete(s.machines, id)
	}
}

// recordRejection lets users see why a machine that reaches the relay cannot be called.
func (s *Server) recordRejection(id peer.ID, r rejection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.rejections, id)
	maps.DeleteFunc(s.rejections, func(_ peer.ID, old rejection) bool { return old.isExpired() })
	fromSource := 0
	for _, other := range s.rejections {
		if other.source == r.source {
			fromSource++
		}
	}
	if len(s.rejections) < maxRejections && fromSource < maxRejectionsPerSource {
		s.rejections[id] = r
	}
}

// known yields every machine that is connected or was recently rejected, with its callers. It holds s.mu.
func (s *Server) known() iter.Seq2[Machine, []peer.ID] {
	return func(yield func(Machine, []peer.ID) bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for id, all := range s.machines {
			m, duplicate := all.current()
			r := m.registration
			listed := Machine{ID: id, Tag: r.Tag, Counter: r.Counter, Source: m.source, Duplicate: duplicate}
			if !yield(listed, r.Callers) {
				return
			}
		}
		for id, r := range s.rejections {
			if r.isExpired() || len(s.machines[id]) > 0 {
				continue
			}
			listed := Machine{ID: id, Tag: r.registration.Tag, Source: r.source, Error: r.reason}
			if !yield(listed, r.registration.Callers) {
				return
			}
		}
	}
}

// list returns the machines that name caller.
func (s *Server) list(caller peer.ID) (all []Machine) {
	for m, callers := range s.known() {
		if slices.Contains(callers, caller) {
			all = append(all, m)
		}
	}
	return all
}

// find returns the machines with one of the tags that do not name caller. It omits their addresses, because the caller
// may be a former user.
func (s *Server) find(caller peer.ID, tags []string) (all []Machine) {
	slices.Sort(tags)
	for m, callers := range s.known() {
		if _, isWanted := slices.BinarySearch(tags, m.Tag); isWanted && !slices.Contains(callers, caller) {
			all = append(all, Machine{ID: m.ID, Tag: m.Tag, Error: ErrRefused})
		}
	}
	return all
}

// lookup returns the session of a machine that accepts calls from caller.
func (s *Server) lookup(id, caller peer.ID) (*machine, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.roster.Load().IsDenied(id) {
		return nil, ErrRevoked
	}
	if len(s.machines[id]) == 0 {
		return nil, ErrAbsent
	}
	m, _ := s.machines[id].current()
	if !slices.Contains(m.registration.Callers, caller) {
		return nil, ErrRefused
	}
	return m, nil
}
