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
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/identity"
)

const (
	// MaxFacts bounds the number of stored facts. It far exceeds a site's size, so only abuse reaches it.
	MaxFacts = 2048

	ownFactFile    = "own"
	knownFactsFile = "known"
)

// ErrTooMany is returned by [Store.Merge] for a new node if the store holds [MaxFacts] facts, or the maximum for
// non-members (see [Store.SetMembership]).
var ErrTooMany = errors.New("too many facts")

// Store holds the newest fact of each node. It is safe for concurrent use.
//
// Any node can forward a fact, but only its author can change it. A receiver checks the signature and the version, so
// it depends neither on the order of arrival nor on trust in the sender.
type Store struct {
	dir     string
	id      *identity.Identity
	changed notify.Notifier

	// ownMu serialises changes of this node's fact, which wait for the disk. It is taken before mu.
	ownMu      sync.Mutex
	published  bool // this process has called Publish
	superseded int  // times that a received version of our fact was ahead of ours

	mu        sync.Mutex
	facts     map[peer.ID]Fact
	conflicts map[peer.ID]time.Time                   // when each conflict was last seen
	statusOf  func(peer.ID) identity.MembershipStatus // if nil, every node is a member
	dirty     bool                                    // other nodes' facts need flushing
}

// Open loads this node's fact and the cached facts of other nodes from dir, which it creates if necessary.
//
// A missing or corrupt file is not an error. Gossip restores the other nodes' facts, and also this node's latest
// version, of which they hold a signed copy.
func Open(dir string, id *identity.Identity) (*Store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open fact store: %w", err)
	}
	s := &Store{dir: dir, id: id, facts: make(map[peer.ID]Fact), conflicts: make(map[peer.ID]time.Time)}
	for _, name := range []string{ownFactFile, knownFactsFile} {
		raw, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			continue // never written, or unreadable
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
	facts, _ := decodeFacts(raw) // facts before the corruption are usable: each is signed
	return facts
}

// Publish makes body, a JSON value of at most [MaxSize] bytes, the next version of this node's fact. The version is
// persisted before it becomes visible, so it never decreases. Publishing an unchanged body does nothing.
func (s *Store) Publish(body []byte) error {
	if len(body) > MaxSize {
		return fmt.Errorf("publish fact: %w: body of %d bytes, limit %d", ErrInvalid, len(body), MaxSize)
	}
	if !json.Valid(body) {
		return fmt.Errorf("publish fact: %w: body is not JSON", ErrInvalid)
	}
	s.ownMu.Lock()
	defer s.ownMu.Unlock()
	own, ok := s.Get(s.id.ID())
	s.published = true
	if ok && bytes.Equal(own.Body, body) {
		return nil
	}
	return s.publish(own.Version+1, bytes.Clone(body))
}

func (s *Store) publish(version uint64, body []byte) error {
	fact := Fact{ID: s.id.ID(), Version: version, Body: body}
	sig, err := s.id.Sign(factContext, fact.signedBytes())
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	fact.Signature = sig
	return s.setOwn(fact)
}

// setOwn persists this node's fact, and then makes it visible. The caller holds ownMu.
func (s *Store) setOwn(fact Fact) error {
	raw, err := fact.MarshalBinary()
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	path := filepath.Join(s.dir, ownFactFile)
	err = durable.WriteFile(path, raw, 0o600)
	if errors.Is(err, syscall.ENOSPC) && overwrite(path, raw) == nil {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.facts[fact.ID] = fact
	s.changed.Notify()
	return nil
}

// overwrite replaces a file's content within the blocks that it already has, so that a node can tell its peers that its
// disk is full. It is not atomic, but [Open] tolerates a corrupt file.
func overwrite(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = errors.Join(f.Truncate(int64(len(data))), f.Sync())
	}
	return errors.Join(err, f.Close())
}

// SetMembership sets the function that identifies members, whose facts every node must hold. The store also accepts a
// limited number of non-members' facts, because a joining node's fact may arrive before its enrolment, but none from
// revoked nodes. statusOf is called from any goroutine.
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
	// Drop the non-members' facts if there are too many. They were accepted before membership was known, and would
	// crowd out the facts of members.
	if len(unexpected) > identity.MaxUnexpected {
		for _, id := range unexpected {
			delete(s.facts, id)
		}
		s.dirty = true
	}
}

// checkAccept returns an error if a new fact from id must be rejected regardless of its content.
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

// Get returns the newest known fact of a node. The caller must not modify its Body.
func (s *Store) Get(id peer.ID) (Fact, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fact, ok := s.facts[id]
	return fact, ok
}

// All returns the newest known fact of every node, including this one, sorted by ID.
func (s *Store) All() []Fact {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.allLocked()
}

func (s *Store) allLocked() []Fact {
	return slices.SortedFunc(maps.Values(s.facts), func(a, b Fact) int { return cmp.Compare(a.ID, b.ID) })
}

// Merge stores a received fact if it is newer than the stored one. The error wraps [ErrInvalid] if the fact is
// malformed or not signed by its node, or [ErrTooMany].
//
// A newer version of this node's own fact means that the node lost its state on disk, so the store continues from that
// version. If that happens twice, another live node holds our key; see [Store.Conflicts].
func (s *Store) Merge(fact Fact) (newer bool, err error) {
	s.mu.Lock()
	stored, ok := s.facts[fact.ID]
	s.mu.Unlock()
	if ok && (fact.Version < stored.Version || fact.equal(stored)) {
		return false, nil // the common case; skip the signature check
	}
	if err := s.checkAccept(fact.ID); err != nil {
		return false, fmt.Errorf("merge fact of %s: %w", fact.ID, err)
	}
	if err := fact.Verify(); err != nil {
		return false, fmt.Errorf("merge fact: %w", err)
	}
	fact.Body, fact.Signature = bytes.Clone(fact.Body), bytes.Clone(fact.Signature)
	if fact.ID == s.id.ID() {
		return s.mergeOwn(fact)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if newer, err = s.checkNewerLocked(fact); newer {
		s.facts[fact.ID] = fact
		s.dirty = true
		s.changed.Notify()
	}
	return newer, err
}

// checkNewerLocked reports whether fact should replace the stored one, and records a conflict with that.
func (s *Store) checkNewerLocked(fact Fact) (bool, error) {
	stored, ok := s.facts[fact.ID]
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
	return true, nil
}

func (s *Store) mergeOwn(fact Fact) (newer bool, err error) {
	s.ownMu.Lock()
	defer s.ownMu.Unlock()
	s.mu.Lock()
	stored := s.facts[fact.ID]
	newer, err = s.checkNewerLocked(fact)
	s.mu.Unlock()
	if !newer {
		return false, err
	}
	return true, s.handleNewerOwn(stored, fact)
}

// handleNewerOwn handles a received version of our own fact that is ahead of ours.
func (s *Store) handleNewerOwn(stored, ahead Fact) error {
	if !s.published {
		return s.setOwn(ahead)
	}
	s.superseded++
	if s.superseded > 1 {
		// Record a conflict instead of publishing again. Otherwise two machines with the same key would keep
		// overwriting each other's fact forever.
		s.mu.Lock()
		s.recordConflictLocked(ahead.ID)
		s.mu.Unlock()
		return s.setOwn(ahead)
	}
	return s.publish(ahead.Version+1, stored.Body)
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

// Conflicts returns the nodes whose key is used by two live machines, as with a cloned disk. A conflict is detected
// when one version of a fact is seen with two different bodies, or when another machine keeps publishing this node's
// fact. Planners exclude these nodes. A conflict is kept for [identity.ConflictTTL], because minutes may pass before it
// is detected again.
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

// Versions returns the stored version of each node's fact.
func (s *Store) Versions() map[peer.ID]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[peer.ID]uint64, len(s.facts))
	for id, fact := range s.facts {
		out[id] = fact.Version
	}
	return out
}

// Digest returns the versions of members' facts. It omits non-members, because each node stores only some of them and
// digests would never converge.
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

// Changed returns a channel that is closed at the next change of a fact or conflict.
func (s *Store) Changed() <-chan struct{} { return s.changed.Changed() }

// Delete removes the fact of a node that has left permanently. It never removes this node's own.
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

// Flush writes other nodes' facts to disk if they have changed. They are only a cache for the next cold start, so
// occasional calls suffice.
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
		return fmt.Errorf("save fact cache: %w", err)
	}
	return nil
}
