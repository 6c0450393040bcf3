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

// FactCache holds the decoded facts of all nodes. Every controller reads them at every change, so each record is
// decoded only once.
type FactCache struct {
	self  peer.ID
	facts *facts.Store
	log   *slog.Logger

	own atomic.Pointer[Facts] // the value is immutable

	mu       sync.Mutex
	entries  map[peer.ID]cacheEntry
	revision uint64
	// ownRevision counts the increments of revision that this node's facts caused.
	ownRevision uint64
}

type cacheEntry struct {
	signature []byte // of the record that was decoded
	facts     Facts
	valid     bool
}

// NewFactCache returns a cache of the facts in store. self is the local node.
func NewFactCache(self peer.ID, store *facts.Store, log *slog.Logger) *FactCache {
	c := &FactCache{self: self, facts: store, log: log, entries: map[peer.ID]cacheEntry{}}
	c.own.Store(&Facts{})
	return c
}

// Publish publishes this node's facts, and truncates their messages if they are too large. They take effect locally
// even if they cannot be stored.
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
		c.ownRevision++
	}
	c.mu.Unlock()
	return c.facts.Publish(body)
}

// InConflict reports whether two running machines use a node's key.
func (c *FactCache) InConflict(id peer.ID) bool { return slices.Contains(c.facts.Conflicts(), id) }

// Own returns this node's last published facts, or the zero value if there are none.
func (c *FactCache) Own() Facts { return *c.own.Load() }

// Get returns the facts of a node, which may be this one. Their slices are shared and must not be modified.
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
			c.log.Debug("cannot decode a peer's facts", "peer", id.String(), "error", err)
		}
		if !known || entry.valid != (err == nil) || !equalIgnoringStaging(entry.facts, decoded) {
			c.revision++
		}
		entry = cacheEntry{signature: f.Signature, facts: decoded, valid: err == nil}
		c.entries[id] = entry
	}
	return entry.facts, entry.valid
}

// Revision returns a counter that increases whenever facts change, except for progress in fetching and staging an
// image. Each node reports that several times per rollout, all within seconds, and few controllers use it. During an
// identity conflict, the counter increases with each call.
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
		c.Get(id) // increments revision for new and removed facts
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// An identity conflict expires without a notification, so a conflict that was seen before may have ended and begun
	// again.
	if len(conflicts) > 0 {
		c.revision++
	}
	return c.revision
}

// OwnRevision is like Revision, for this node's facts alone.
func (c *FactCache) OwnRevision() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ownRevision
}

func equalIgnoringStaging(a, b Facts) bool {
	for _, r := range []*RolloutFacts{&a.Rollout, &b.Rollout} {
		r.Cached, r.Partial, r.Next, r.Staged = "", false, NextImage{}, ""
	}
	return reflect.DeepEqual(a, b)
}
