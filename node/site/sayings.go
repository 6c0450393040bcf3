package site

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/facts"
)

// Sayings are what every node says of itself, each decoded once: everybody who works for the site reads
// them at every change.
type Sayings struct {
	self  peer.ID
	facts *facts.Store
	log   *slog.Logger

	own atomic.Pointer[Facts] // never written to

	mu       sync.Mutex
	read     map[peer.ID]saying
	revision uint64
}

type saying struct {
	signature []byte // of the record that was decoded
	facts     Facts
	valid     bool
}

// NewSayings reads the facts that self has and gets by gossip.
func NewSayings(self peer.ID, store *facts.Store, log *slog.Logger) *Sayings {
	s := &Sayings{self: self, facts: store, log: log, read: map[peer.ID]saying{}}
	s.own.Store(&Facts{})
	return s
}

// Publish says what this node is, with shorter reasons if there is no room for all of it. It counts here even while it
// cannot be kept.
func (s *Sayings) Publish(f Facts) error {
	body, err := json.Marshal(f)
	for limit := maxReason / 2; err == nil && len(body) > facts.MaxSize && limit > 0; limit /= 2 {
		f.shorten(limit)
		body, err = json.Marshal(f)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	if !sameBesideStaging(*s.own.Swap(&f), f) {
		s.revision++
	}
	s.mu.Unlock()
	return s.facts.Publish(body)
}

// InConflict tells whether two live machines hold the key of a node.
func (s *Sayings) InConflict(id peer.ID) bool { return slices.Contains(s.facts.Conflicts(), id) }

// Own returns what this node last said; the zero value before it has.
func (s *Sayings) Own() Facts { return *s.own.Load() }

// Of returns what a node says of itself, this one included. What its slices hold is shared.
func (s *Sayings) Of(id peer.ID) (Facts, bool) {
	if id == s.self {
		own := s.Own()
		return own, own.Hostname != ""
	}
	f, heard := s.facts.Get(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	read, known := s.read[id]
	if !heard {
		if known {
			delete(s.read, id)
			s.revision++
		}
		return Facts{}, false
	}
	if !known || !bytes.Equal(read.signature, f.Signature) {
		said, err := ReadFacts(f)
		if err != nil {
			s.log.Debug("facts that do not decode", "peer", id.String(), "error", err)
		}
		if !known || read.valid != (err == nil) || !sameBesideStaging(read.facts, said) {
			s.revision++
		}
		read = saying{signature: f.Signature, facts: said, valid: err == nil}
		s.read[id] = read
	}
	return read.facts, read.valid
}

// Revision grows with every change of the facts but one: how far a node is with fetching and staging an image.
// Each node reports that several times in a rollout, all nodes within seconds, and few controllers care. During a
// conflict of identities it grows with each call.
func (s *Sayings) Revision() uint64 {
	versions, conflicts := s.facts.Versions(), s.facts.Conflicts()
	ids := slices.Collect(maps.Keys(versions))
	s.mu.Lock()
	for id := range s.read {
		if _, held := versions[id]; !held {
			ids = append(ids, id)
		}
	}
	s.mu.Unlock()
	for _, id := range ids {
		s.Of(id) // counts what is new, and what is gone
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// A conflict ends in silence, so one that was seen before may be new.
	if len(conflicts) > 0 {
		s.revision++
	}
	return s.revision
}

func sameBesideStaging(a, b Facts) bool {
	for _, r := range []*RolloutFacts{&a.Rollout, &b.Rollout} {
		r.Holds, r.Part, r.Next, r.Staged = "", false, NextImage{}, ""
	}
	return reflect.DeepEqual(a, b)
}
