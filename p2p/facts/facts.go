package facts

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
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
// are held, or as many of strangers as are put up with (see [Store.Expect]).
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

	mu        sync.Mutex
	facts     map[peer.ID]Fact
	published bool                            // this process published a body of its own
	outrun    int                             // how often somebody else's version of our fact was ahead of ours
	conflicts map[peer.ID]time.Time           // last seen, by key
	standing  func(peer.ID) identity.Standing // nil: everybody is a member
	dirty     bool                            // facts of others that are not on disk yet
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
	f := &Store{dir: dir, id: id, facts: make(map[peer.ID]Fact), conflicts: make(map[peer.ID]time.Time)}
	for _, name := range []string{ownFactFile, knownFactsFile} {
		raw, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			continue // never written, or on a disk that is worn out
		}
		facts := loadFacts(name, raw)
		for _, fact := range facts {
			if (fact.ID == id.ID()) == (name == ownFactFile) && fact.Verify() == nil && len(f.facts) < MaxFacts {
				f.facts[fact.ID] = fact
			}
		}
	}
	return f, nil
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
func (f *Store) Publish(body []byte) error {
	if len(body) > MaxSize {
		return fmt.Errorf("publish fact: %w: body of %d bytes, limit %d", ErrBad, len(body), MaxSize)
	}
	if !json.Valid(body) {
		return fmt.Errorf("publish fact: %w: body is not JSON", ErrBad)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	own, ok := f.facts[f.id.ID()]
	f.published = true
	if ok && bytes.Equal(own.Body, body) {
		return nil
	}
	return f.publishLocked(own.Version+1, bytes.Clone(body))
}

func (f *Store) publishLocked(version uint64, body []byte) error {
	fact := Fact{ID: f.id.ID(), Version: version, Body: body}
	sig, err := f.id.Sign(factContext, fact.message())
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	fact.Signature = sig
	return f.setOwnLocked(fact)
}

func (f *Store) setOwnLocked(fact Fact) error {
	raw, err := fact.MarshalBinary()
	if err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(f.dir, ownFactFile), raw, 0o600); err != nil {
		return fmt.Errorf("publish fact: %w", err)
	}
	f.facts[fact.ID] = fact
	f.changed.Notify()
	return nil
}

// Expect says whose facts everybody is to hold, from now on: those of members. Of others
// some are kept all the same, as a newcomer's fact may be ahead of the decision that let
// it in; of the revoked, none. It is asked from any goroutine.
func (f *Store) Expect(standing func(peer.ID) identity.Standing) {
	var unexpected []peer.ID
	for _, fact := range f.All() {
		if fact.ID != f.id.ID() && standing(fact.ID) != identity.StandingMember {
			unexpected = append(unexpected, fact.ID)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.standing = standing
	// They came before anybody was expected, and leave no room for members.
	if len(unexpected) > identity.MaxUnexpected {
		for _, id := range unexpected {
			delete(f.facts, id)
		}
		f.dirty = true
	}
}

// refuses tells why a fact that is news is not taken, whatever it says.
func (f *Store) refuses(id peer.ID) error {
	f.mu.Lock()
	standing := f.standing
	_, held := f.facts[id]
	others := slices.Collect(maps.Keys(f.facts))
	f.mu.Unlock()
	member := func(id peer.ID) bool { return standing(id) == identity.StandingMember }
	switch {
	case standing == nil:
		return nil
	case standing(id) == identity.StandingRevoked:
		return identity.ErrRevoked
	case !held && identity.TooManyUnexpected(id, others, member):
		return ErrTooMany
	}
	return nil
}

// Get returns the newest fact known of a node. Its Body is shared: do not
// change it.
func (f *Store) Get(id peer.ID) (Fact, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fact, ok := f.facts[id]
	return fact, ok
}

// All returns the newest fact known of every node, this one included, sorted by
// ID.
func (f *Store) All() []Fact {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.allLocked(func(Fact) bool { return true })
}

func (f *Store) allLocked(keep func(Fact) bool) []Fact {
	out := make([]Fact, 0, len(f.facts))
	for _, fact := range f.facts {
		if keep(fact) {
			out = append(out, fact)
		}
	}
	slices.SortFunc(out, func(a, b Fact) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return out
}

// Merge takes a fact that arrived from somewhere and keeps it if it is newer
// than what is known. It returns an error wrapping [ErrBad] for one that is
// malformed or not signed by its node, and [ErrTooMany].
//
// A newer fact of our own comes from a former life whose disk is lost: its
// version is taken over and gone beyond. When that happens a second time there
// is another live holder of our key, see [Store.Conflicts].
func (f *Store) Merge(fact Fact) (newer bool, err error) {
	f.mu.Lock()
	held, ok := f.facts[fact.ID]
	f.mu.Unlock()
	if ok && (fact.Version < held.Version || fact.equal(held)) {
		return false, nil // the usual case, by a wide margin: not worth checking a signature
	}
	if err := f.refuses(fact.ID); err != nil {
		return false, fmt.Errorf("merge fact of %s: %w", fact.ID, err)
	}
	if err := fact.Verify(); err != nil {
		return false, fmt.Errorf("merge fact: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	held, ok = f.facts[fact.ID]
	switch {
	case ok && fact.Version < held.Version:
		return false, nil
	case ok && fact.Version == held.Version:
		if !bytes.Equal(fact.Body, held.Body) {
			f.conflictLocked(fact.ID)
		}
		return false, nil
	case !ok && len(f.facts) >= MaxFacts:
		return false, fmt.Errorf("merge fact of %s: %w", fact.ID, ErrTooMany)
	}
	fact.Body, fact.Signature = bytes.Clone(fact.Body), bytes.Clone(fact.Signature)
	if fact.ID == f.id.ID() {
		return true, f.outrunLocked(held, fact)
	}
	f.facts[fact.ID] = fact
	f.dirty = true
	f.changed.Notify()
	return true, nil
}

// outrunLocked answers a version of our own fact that is ahead of ours.
func (f *Store) outrunLocked(held, ahead Fact) error {
	if !f.published {
		return f.setOwnLocked(ahead)
	}
	f.outrun++
	if f.outrun > 1 {
		// Two holders that each go beyond the other would never end.
		f.conflictLocked(ahead.ID)
		return f.setOwnLocked(ahead)
	}
	return f.publishLocked(ahead.Version+1, held.Body)
}

func (f *Store) conflictLocked(id peer.ID) {
	news := !f.inConflictLocked(id)
	f.conflicts[id] = time.Now()
	if news {
		f.changed.Notify()
	}
}

func (f *Store) inConflictLocked(id peer.ID) bool {
	at, seen := f.conflicts[id]
	return seen && time.Since(at) < identity.ConflictMemory
}

// Conflicts returns the nodes whose key two live holders use (a cloned disk,
// history S6): of late their fact was seen with two bodies under one version, or,
// for this node itself, somebody else keeps publishing it. Nobody plans with them.
// Nothing tells when a conflict is over: the holders may happen not to cross for
// minutes, so it is remembered for longer.
func (f *Store) Conflicts() []peer.ID {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]peer.ID, 0, len(f.conflicts))
	for id := range f.conflicts {
		if f.inConflictLocked(id) {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}

// Versions returns the version held of every node's fact.
func (f *Store) Versions() map[peer.ID]uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make(map[peer.ID]uint64, len(f.facts))
	for id, fact := range f.facts {
		out[id] = fact.Version
	}
	return out
}

// Digest returns the versions of what everybody is to hold. With others' facts nodes
// would differ for ever, as each takes only some.
func (f *Store) Digest() map[peer.ID]uint64 {
	f.mu.Lock()
	standing := f.standing
	f.mu.Unlock()
	out := f.Versions()
	if standing != nil {
		maps.DeleteFunc(out, func(id peer.ID, _ uint64) bool { return standing(id) != identity.StandingMember })
	}
	return out
}

// Changed is closed at the next change of any fact or conflict.
func (f *Store) Changed() <-chan struct{} { return f.changed.Changed() }

// Forget drops what is known of a node that left for good. The own fact stays.
func (f *Store) Forget(id peer.ID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.facts[id]; !ok || id == f.id.ID() {
		return
	}
	delete(f.facts, id)
	delete(f.conflicts, id)
	f.dirty = true
	f.changed.Notify()
}

// Flush writes the facts of others to disk if any changed since the last time.
// They are a cache for the next cold start, so it is enough to call it now and
// then.
func (f *Store) Flush() error {
	f.mu.Lock()
	if !f.dirty {
		f.mu.Unlock()
		return nil
	}
	others := f.allLocked(func(fact Fact) bool { return fact.ID != f.id.ID() })
	f.dirty = false
	f.mu.Unlock()

	raw, err := encodeFacts(others)
	if err == nil {
		err = durable.WriteFile(filepath.Join(f.dir, knownFactsFile), raw, 0o600)
	}
	if err != nil {
		f.mu.Lock()
		f.dirty = true
		f.mu.Unlock()
		return fmt.Errorf("save known facts: %w", err)
	}
	return nil
}
