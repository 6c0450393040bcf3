package roles

import (
	"encoding/json"
	"fmt"
	"iter"
	"strings"
)

// View is the ledger at one moment; ledger.View is one.
type View interface {
	// Get returns the entry of a key, and false if there is none.
	Get(key string) (Entry, bool)
	// List returns the entries whose key begins with prefix, sorted by key.
	List(prefix string) []Entry
	// Genesis returns the record that the site was made of. It is asked for at every look at a peer, so it is decoded
	// once; its lists are everybody's: never write into them.
	Genesis() (Genesis, bool)
}

// Entry is one key of the ledger.
type Entry struct {
	Key    string
	Value  []byte // shared with every other reader: never write into it
	Index  uint64 // index of the last change
	Author string // who proposed the last change: a peer ID in its binary form
}

// Node returns the node that a key like "role/ID" is about, "" for a key that names none.
func (e Entry) Node() NodeID {
	_, name, _ := strings.Cut(e.Key, "/")
	return NodeID(name)
}

// recordVersion is written into every record as "version".
const recordVersion = 1

// Record is a typed record with what is needed to change it: its index for the comparison, and the text that it was read
// from, which may have fields that this version does not know.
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

// All returns the records under a prefix whose keys name nodes, sorted by key. Records that cannot be decoded are left
// out: they are checked when they are proposed, so only a newer version can have written them.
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

// Encode returns the record as JSON, with the fields of a newer version that it was read with.
func (r Record[T]) Encode() ([]byte, error) { return encode(r.Value, r.raw) }

// EncodeRecord returns a new record as JSON.
func EncodeRecord[T any](v T) ([]byte, error) { return encode(v, nil) }
