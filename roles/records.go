package roles

import (
	"encoding/json"
	"fmt"
	"iter"
	"strings"
)

// View is an immutable snapshot of the ledger. decisions.View implements it.
type View interface {
	// Get returns the entry of a key, and false if there is none.
	Get(key string) (Entry, bool)
	// List returns the entries whose key begins with prefix, sorted by key.
	List(prefix string) []Entry
	// Genesis returns the site's genesis record. It is read on every peer check, so it is decoded only once. Its slices
	// are shared and must not be modified.
	Genesis() (Genesis, bool)
}

// Entry is one key of the ledger.
type Entry struct {
	Key    string
	Value  []byte // shared; must not be modified
	Index  uint64 // index of the last change
	Author string // binary peer ID of the last change's author
}

// Node returns the node ID in a key like "role/ID", or "" if the key has none.
func (e Entry) Node() NodeID {
	_, name, _ := strings.Cut(e.Key, "/")
	return NodeID(name)
}

// recordVersion is written into every record as "version".
const recordVersion = 1

// Record is a decoded record with what is needed to update it: its index for compare-and-set, and its original
// encoding, which may have unknown fields.
type Record[T any] struct {
	Value T
	Index uint64

	raw []byte
}

// Read returns the record of a key. ok is false when there is none; err is for one that cannot be decoded.
func Read[T any](v View, key string) (r Record[T], ok bool, err error) {
	e, ok := v.Get(key)
	if !ok {
		return r, false, nil
	}
	r, err = Decode[T](e)
	return r, err == nil, err
}

// Decode returns the record that an entry holds.
func Decode[T any](e Entry) (Record[T], error) {
	r := Record[T]{Index: e.Index, raw: e.Value}
	if err := json.Unmarshal(e.Value, &r.Value); err != nil {
		return Record[T]{}, fmt.Errorf("read record %q: %w", e.Key, err)
	}
	return r, nil
}

// All iterates over the per-node records under a prefix, sorted by key. It skips records that cannot be decoded: they
// were validated when proposed, so only a newer version can have written them.
func All[T any](v View, prefix string) iter.Seq2[NodeID, T] {
	return func(yield func(NodeID, T) bool) {
		for _, e := range v.List(prefix) {
			var value T
			if json.Unmarshal(e.Value, &value) == nil && !yield(e.Node(), value) {
				return
			}
		}
	}
}

// Encode returns the record as JSON, including any unknown fields that it was read with.
func (r Record[T]) Encode() ([]byte, error) { return encode(r.Value, r.raw) }

// EncodeRecord returns a new record as JSON.
func EncodeRecord[T any](v T) ([]byte, error) { return encode(v, nil) }
