package decisions

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/muster-edge/muster/roles"
)

// View is an immutable snapshot of the ledger at one index. It is cheap to take, and is the planners' input.
type View struct {
	index   uint64
	entries map[string]roles.Entry // never written after the View was made
	genesis *genesisRecord
}

// genesisRecord caches the decoded genesis record, which is immutable, large, and read on every peer check.
type genesisRecord struct {
	once    sync.Once
	genesis roles.Genesis
	valid   bool
}

// NewView builds a View from entries, for planner tests.
func NewView(index uint64, entries ...roles.Entry) View {
	m := make(map[string]roles.Entry, len(entries))
	for _, e := range entries {
		m[e.Key] = e
	}
	return View{index: index, entries: m, genesis: new(genesisRecord)}
}

// Index returns the index of the last decision in the View.
func (v View) Index() uint64 { return v.index }

// Get returns the entry of a key.
func (v View) Get(key string) (roles.Entry, bool) {
	e, ok := v.entries[key]
	return e, ok
}

// IndexOf returns the index of the key's last change, or 0 if it does not exist. It is the value to use in a [Compare].
func (v View) IndexOf(key string) uint64 { return v.entries[key].Index }

// Genesis returns the site's genesis record, or false if it is not committed yet.
func (v View) Genesis() (roles.Genesis, bool) {
	if v.genesis == nil { // the zero View
		v.genesis = new(genesisRecord)
	}
	v.genesis.once.Do(func() {
		r, ok, err := roles.Read[roles.Genesis](v, roles.KeyGenesis)
		v.genesis.genesis, v.genesis.valid = r.Value, ok && err == nil
	})
	return v.genesis.genesis, v.genesis.valid
}

// With returns a copy of the View with changes applied. They must not modify the genesis record.
func (v View) With(changes []roles.Mutation) View {
	entries := make(map[string]roles.Entry, len(v.entries))
	maps.Copy(entries, v.entries)
	for _, c := range changes {
		if c.Value == nil {
			delete(entries, c.Key)
			continue
		}
		entries[c.Key] = roles.Entry{Key: c.Key, Value: c.Value, Index: v.index + 1}
	}
	return View{index: v.index + 1, entries: entries, genesis: v.genesis}
}

// List returns all entries whose key begins with prefix, sorted by key.
func (v View) List(prefix string) []roles.Entry {
	var out []roles.Entry
	for k, e := range v.entries {
		if strings.HasPrefix(k, prefix) {
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(a, b roles.Entry) int { return strings.Compare(a.Key, b.Key) })
	return out
}

// Digest returns a hash of the entries, in hexadecimal digits. All copies of a ledger have the same one at the same index.
func (v View) Digest() string {
	hash := sha256.New()
	for _, e := range v.List("") {
		fmt.Fprintf(hash, "%q %d %d %s", e.Key, e.Index, len(e.Value), e.Value)
	}
	return hex.EncodeToString(hash.Sum(nil)[:16])
}
