package facts

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/identity"
)

const (
	// MaxFacts bounds how many nodes' facts are kept: far beyond a site's
	// size, so that only somebody who misbehaves meets it.
	MaxFacts = 2048

	ownFactFile    = "own"
	knownFactsFile = "known"
)

// ErrTooMany is returned by [Store.Merge] for a new node when [MaxFacts]
// are held, or as many of strangers as are put up with (see [Store.SetMembership]).
var ErrTooMany = errors.New("too many facts")

// Store is what nodes say about themselves: one signed record per node, written
// and versioned by that node alone, of which the newest is kept. It is safe for
// concurrent use.
//
// Every node can pass a fact on, and only its author can change it. A receiver checks the signature and the version. It
// needs neither an order of arrival nor trust in the sender.
type Store struct {
	dir     string
	id      *identity.Identity
	changed notify.Notifier

	mu         sync.Mutex
	facts      map[peer.ID]Fact
	published  bool                                    // this process published a body of its own
	superseded int                                     // how often somebody else's version of our fact was ahead of ours
	conflicts  map[peer.ID]time.Time                   // last seen, by key
	statusOf   func(peer.ID) identity.MembershipStatus // nil: everybody is a member
	dirty      bool                                    // facts of others that are not on disk yet
}

// Open loads this node's own fact and the last known ones of others from
// dir, which is made if it is missing.
//
// A missing or damaged file is not an error: facts of others come back by
// gossip, and so does the own version, as other nodes hold it under our
// signature.
func Open(dir string, id *identity.Identity) (*Store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open facts: %w", err)
	}
	s := &Store{dir: dir, id: id, facts: make(map[peer.ID]Fact), conflicts: make(map[peer.ID]time.Time)}
	for _, name := range []string{ownFactFile, knownFactsFile} {
		raw, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			continue // never written, or on a disk that is worn out
		}
		for _, fact := range loadFacts(name, raw) {
			if (fact.ID == id.ID()) == (name == ownFactFile) && fact.Verify() == nil && len(s.facts) < MaxFacts {
				s.facts[fact.ID] = fact
			}
		}
	}
	return s, nil
}

func loadFacts(name string, raw []byte) []Fact {
	if name == ownFactFile {
		var own Fact
		if own.UnmarshalBinary(raw) != nil {
			return nil
		}
		return []Fact{own}
	}
	facts, _ := decodeFacts(raw) // what comes before the damage is good: each is signed
	return facts
}

// Publish makes body, a JSON value of at most [MaxSize] bytes, this node's
// fact under the next version. The version is on disk before anybody can see
// it, so it never goes back. A body that is the same as before changes nothing.
func (s *Store) Publish(body []byte) error {
	if len(body) > MaxSize {
		return fmt.Errorf("publish fact: %w: body of %d bytes, limit %d", ErrInvalid, len(body), MaxSize)
	}
	if !json.Valid(body) {
		return fmt.Errorf("publish fact: %w: body is not JSON", ErrInvalid)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	own, ok := s.facts[s.id.ID()]
	s.published = true
	if ok && bytes.Equal(own.Body, body) {
		return nil
	}
	return s.publishLocked(own.Version+1, bytes.Clone(body))
}

func (s *Store) publishLocked(version uint64, body []byte) error {
	fact := Fact{ID: s.id.ID(), Version: version, Body: body}
	sig, err := s.id.Sign(factContext, fact.signedBytes())
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	fact.Signature = sig
	return s.setOwnLocked(fact)
}

func (s *Store) setOwnLocked(fact Fact) error {
	raw, err := fact.MarshalBinary()
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(s.dir, ownFactFile), raw, 0o600); err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	s.facts[fact.ID] = fact
	s.changed.Notify()
	return nil
}

// SetMembership says whose facts everybody is to hold, from now on: those of members. Of others
// some are kept all the same, as a newcomer's fact may be ahead of the decision that let
// it in; of the revoked, none. It is asked from any goroutine.
func (s *Store) SetMembership(statusOf func(peer.ID) identity.MembershipStatus) {
	var unexpected []peer.ID
	for _, fact := range s.All() {
		if fact.ID != s.id.ID() && statusOf(fact.ID) != identity.StatusMember {
			unexpected = append(unexpected, fact.ID)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.statusOf = statusOf
	// They came before anybody was expected, and leave no room for members.
	if len(unexpected) > identity.MaxUnexpected {
		for _, id := range unexpected {
			delete(s.facts, id)
		}
		s.dirty = true
	}
}

// checkAccept tells why a fact that is news is not taken, whatever it says.
func (s *Store) checkAccept(id peer.ID) error {
	s.mu.Lock()
	statusOf := s.statusOf
	_, stored := s.facts[id]
	others := slices.Collect(maps.Keys(s.facts))
	s.mu.Unlock()
	member := func(id peer.ID) bool { return statusOf(id) == identity.StatusMember }
	switch {
	case statusOf == nil:
		return nil
	case statusOf(id) == identity.StatusRevoked:
		return identity.ErrRevoked
	case !stored && identity.TooManyUnexpected(id, others, member):
		return ErrTooMany
	}
	return nil
}

// Get returns the newest fact known of a node. Its Body is shared: do not
// change it.
func (s *Store) Get(id peer.ID) (Fact, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fact, ok := s.facts[id]
	return fact, ok
}

// All returns the newest fact known of every node, this one included, sorted by
// ID.
func (s *Store) All() []Fact {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.allLocked()
}

func (s *Store) allLocked() []Fact {
	return slices.SortedFunc(maps.Values(s.facts), func(a, b Fact) int { return cmp.Compare(a.ID, b.ID) })
}

// Merge takes a fact that arrived from somewhere and keeps it if it is newer
// than what is known. It returns an error wrapping [ErrInvalid] for one that is
// malformed or not signed by its node, and [ErrTooMany].
//
// A newer fact of our own comes from a former life whose disk is lost: its
// version is taken over and gone beyond. When that happens a second time there
// is another live holder of our key, see [Store.Conflicts].
func (s *Store) Merge(fact Fact) (newer bool, err error) {
	s.mu.Lock()
	stored, ok := s.facts[fact.ID]
	s.mu.Unlock()
	if ok && (fact.Version < stored.Version || fact.equal(stored)) {
		return false, nil // the usual case, by a wide margin: not worth checking a signature
	}
	if err := s.checkAccept(fact.ID); err != nil {
		return false, fmt.Errorf("merge fact of %s: %w", fact.ID, err)
	}
	if err := fact.Verify(); err != nil {
		return false, fmt.Errorf("merge fact: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	stored, ok = s.facts[fact.ID]
	switch {
	case ok && fact.Version < stored.Version:
		return false, nil
	case ok && fact.Version == stored.Version:
		if !bytes.Equal(fact.Body, stored.Body) {
			s.recordConflictLocked(fact.ID)
		}
		return false, nil
	case !ok && len(s.facts) >= MaxFacts:
		return false, fmt.Errorf("merge fact of %s: %w", fact.ID, ErrTooMany)
	}
	fact.Body, fact.Signature = bytes.Clone(fact.Body), bytes.Clone(fact.Signature)
	if fact.ID == s.id.ID() {
		return true, s.handleNewerOwnLocked(stored, fact)
	}
	s.facts[fact.ID] = fact
	s.dirty = true
	s.changed.Notify()
	return true, nil
}

// handleNewerOwnLocked answers a version of our own fact that is ahead of ours.
func (s *Store) handleNewerOwnLocked(stored, ahead Fact) error {
	if !s.published {
		return s.setOwnLocked(ahead)
	}
	s.superseded++
	if s.superseded > 1 {
		// Two holders that each go beyond the other would never end.
		s.recordConflictLocked(ahead.ID)
		return s.setOwnLocked(ahead)
	}
	return s.publishLocked(ahead.Version+1, stored.Body)
}

func (s *Store) recordConflictLocked(id peer.ID) {
	isNew := !s.inConflictLocked(id)
	s.conflicts[id] = time.Now()
	if isNew {
		s.changed.Notify()
	}
}

func (s *Store) inConflictLocked(id peer.ID) bool {
	at, seen := s.conflicts[id]
	return seen && time.Since(at) < identity.ConflictTTL
}

// Conflicts returns the nodes whose key two live holders use (a cloned disk,
// history S6): of late their fact was seen with two bodies under one version, or,
// for this node itself, somebody else keeps publishing it. Nobody plans with them.
// Nothing tells when a conflict is over: the holders may happen not to cross for
// minutes, so it is remembered for longer.
func (s *Store) Conflicts() []peer.ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]peer.ID, 0, len(s.conflicts))
	for id := range s.conflicts {
		if s.inConflictLocked(id) {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

// Versions returns the version held of every node's fact.
func (s *Store) Versions() map[peer.ID]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[peer.ID]uint64, len(s.facts))
	for id, fact := range s.facts {
		out[id] = fact.Version
	}
	return out
}

// Digest returns the versions of what everybody is to hold. With others' facts nodes
// would differ for ever, as each takes only some.
func (s *Store) Digest() map[peer.ID]uint64 {
	s.mu.Lock()
	statusOf := s.statusOf
	s.mu.Unlock()
	out := s.Versions()
	if statusOf != nil {
		maps.DeleteFunc(out, func(id peer.ID, _ uint64) bool { return statusOf(id) != identity.StatusMember })
	}
	return out
}

// Changed is closed at the next change of any fact or conflict.
func (s *Store) Changed() <-chan struct{} { return s.changed.Changed() }

// Delete drops what is known of a node that left for good. The own fact stays.
func (s *Store) Delete(id peer.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.facts[id]; !ok || id == s.id.ID() {
		return
	}
	delete(s.facts, id)
	delete(s.conflicts, id)
	s.dirty = true
	s.changed.Notify()
}

// Flush writes the facts of others to disk if any changed since the last time.
// They are a cache for the next cold start, so it is enough to call it now and
// then.
func (s *Store) Flush() error {
	s.mu.Lock()
	if !s.dirty {
		s.mu.Unlock()
		return nil
	}
	others := slices.DeleteFunc(s.allLocked(), func(fact Fact) bool { return fact.ID == s.id.ID() })
	s.dirty = false
	s.mu.Unlock()

	raw, err := encodeFacts(others)
	if err == nil {
		err = durable.WriteFile(filepath.Join(s.dir, knownFactsFile), raw, 0o600)
	}
	if err != nil {
		s.mu.Lock()
		s.dirty = true
		s.mu.Unlock()
		return fmt.Errorf("save known facts: %w", err)
	}
	return nil
}
