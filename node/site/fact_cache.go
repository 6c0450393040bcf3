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

// FactCache are what every node says of itself, each decoded once: everybody who works for the site reads
// them at every change.
type FactCache struct {
	self  peer.ID
	facts *facts.Store
	log   *slog.Logger

	own atomic.Pointer[Facts] // never written to

	mu       sync.Mutex
	entries  map[peer.ID]cacheEntry
	revision uint64
}

type cacheEntry struct {
	signature []byte // of the record that was decoded
	facts     Facts
	valid     bool
}

// NewFactCache reads the facts that self has and gets by gossip.
func NewFactCache(self peer.ID, store *facts.Store, log *slog.Logger) *FactCache {
	c := &FactCache{self: self, facts: store, log: log, entries: map[peer.ID]cacheEntry{}}
	c.own.Store(&Facts{})
	return c
}

// Publish says what this node is, with shorter reasons if there is no room for all of it. It counts here even while it
// cannot be kept.
func (c *FactCache) Publish(f Facts) error {
	body, err := json.Marshal(f)
	for limit := maxReasonLength / 2; err == nil && len(body) > facts.MaxSize && limit > 0; limit /= 2 {
		f.truncateMessages(limit)
		body, err = json.Marshal(f)
	}
	if err != nil {
		return err
	}
	c.mu.Lock()
	if !equalIgnoringStaging(*c.own.Swap(&f), f) {
		c.revision++
	}
	c.mu.Unlock()
	return c.facts.Publish(body)
}

// InConflict tells whether two live machines hold the key of a node.
func (c *FactCache) InConflict(id peer.ID) bool { return slices.Contains(c.facts.Conflicts(), id) }

// Own returns what this node last said; the zero value before it has.
func (c *FactCache) Own() Facts { return *c.own.Load() }

// Get returns what a node says of itself, this one included. What its slices hold is shared.
func (c *FactCache) Get(id peer.ID) (Facts, bool) {
	if id == c.self {
		own := c.Own()
		return own, own.Hostname != ""
	}
	f, found := c.facts.Get(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, known := c.entries[id]
	if !found {
		if known {
			delete(c.entries, id)
			c.revision++
		}
		return Facts{}, false
	}
	if !known || !bytes.Equal(entry.signature, f.Signature) {
		decoded, err := DecodeFacts(f)
		if err != nil {
			c.log.Debug("facts that do not decode", "peer", id.String(), "error", err)
		}
		if !known || entry.valid != (err == nil) || !equalIgnoringStaging(entry.facts, decoded) {
			c.revision++
		}
		entry = cacheEntry{signature: f.Signature, facts: decoded, valid: err == nil}
		c.entries[id] = entry
	}
	return entry.facts, entry.valid
}

// Revision grows with every change of the facts but one: how far a node is with fetching and staging an image.
// Each node reports that several times in a rollout, all nodes within seconds, and few controllers care. During a
// conflict of identities it grows with each call.
func (c *FactCache) Revision() uint64 {
	versions, conflicts := c.facts.Versions(), c.facts.Conflicts()
	ids := slices.Collect(maps.Keys(versions))
	c.mu.Lock()
	for id := range c.entries {
		if _, held := versions[id]; !held {
			ids = append(ids, id)
		}
	}
	c.mu.Unlock()
	for _, id := range ids {
		c.Get(id) // counts what is new, and what is gone
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// A conflict ends in silence, so one that was seen before may be new.
	if len(conflicts) > 0 {
		c.revision++
	}
	return c.revision
}

func equalIgnoringStaging(a, b Facts) bool {
	for _, r := range []*RolloutFacts{&a.Rollout, &b.Rollout} {
		r.Cached, r.Partial, r.Next, r.Staged = "", false, NextImage{}, ""
	}
	return reflect.DeepEqual(a, b)
}
