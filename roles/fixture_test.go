package roles

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fakeView is an in-memory View.
type fakeView map[string]Entry

func (b fakeView) Get(key string) (Entry, bool) {
	e, ok := b[key]
	return e, ok
}

func (b fakeView) List(prefix string) []Entry {
	var all []Entry
	for _, key := range slices.Sorted(maps.Keys(b)) {
		if strings.HasPrefix(key, prefix) {
			all = append(all, b[key])
		}
	}
	return all
}

func (b fakeView) Genesis() (Genesis, bool) {
	r, exists, err := Read[Genesis](b, KeyGenesis)
	return r.Value, exists && err == nil
}

// with returns the view after a transaction.
func (b fakeView) with(changes ...Mutation) fakeView {
	next := maps.Clone(b)
	index := uint64(1)
	for _, e := range b {
		index = max(index, e.Index+1)
	}
	for _, f := range changes {
		delete(next, f.Key)
		if f.Value != nil {
			next[f.Key] = Entry{Key: f.Key, Value: f.Value, Index: index}
		}
	}
	return next
}

// fixture validates proposals for a site with a coordinator, another master and two workers, without a network or keys.
type fixture struct {
	t                                      *testing.T
	coordinator, master, w1, w2, nonMember NodeID
	fakeView
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{
		t: t, fakeView: fakeView{}, coordinator: "node-c", master: "node-m", w1: "node-w1", w2: "node-w2", nonMember: "node-x",
	}
	founders := []string{string(f.coordinator), string(f.master)}
	f.put(KeyGenesis, Genesis{
		Version: 1, Site: "s", Range: "10.1.0.0/16", Founders: founders, Masters: founders,
		Policy: f.json(DefaultPolicy()),
	})
	for _, w := range []NodeID{f.w1, f.w2} {
		f.put(MemberKey(w), f.member(w, "host"))
		f.put(RoleKey(w), RoleRecord{Role: Worker})
	}
	return f
}

func (f *fixture) json(v any) []byte {
	if raw, ok := v.(string); ok {
		return []byte(raw)
	}
	b, err := json.Marshal(v)
	require.NoError(f.t, err)
	return b
}

func (f *fixture) put(key string, v any) { f.fakeView = f.with(Mutation{Key: key, Value: f.json(v)}) }

// txn is a transaction.
type txn []Mutation

func (x txn) Set(key string, value []byte) txn {
	return append(slices.Clip(x), Mutation{Key: key, Value: value})
}

func (x txn) Del(key string) txn { return append(slices.Clip(x), Mutation{Key: key}) }

func (f *fixture) propose(author NodeID, changes txn) error {
	_, err := f.validate(author, changes)
	return err
}

// validate returns the records as they would be stored.
func (f *fixture) validate(author NodeID, changes txn) ([]Mutation, error) {
	p := Proposal{Author: author, Coordinator: f.coordinator, Before: f.fakeView, Verifier: fakeVerifier{}}
	return p.Validate(changes, func(kept []Mutation) View { return f.with(kept...) })
}

func (f *fixture) requireAllowed(author NodeID, key string, v any) {
	f.t.Helper()
	require.NoError(f.t, f.propose(author, txn{}.Set(key, f.json(v))))
}

func (f *fixture) requireRefused(reason string, author NodeID, key string, v any) {
	f.t.Helper()
	require.ErrorContains(f.t, f.propose(author, txn{}.Set(key, f.json(v))), reason)
}

// fakeVerifier is a Verifier without cryptography. A request is a plain member record, and a signature is plain text
// with the signer's name.
type fakeVerifier struct{}

func (fakeVerifier) IsNodeID(id NodeID) bool { return strings.HasPrefix(string(id), "node-") }

func (fakeVerifier) VerifyJoinRequest(id NodeID, request []byte) (record MemberRecord, err error) {
	if err := json.Unmarshal(request, &record); err != nil {
		return record, err
	}
	if record.ID != id {
		return record, fmt.Errorf("it is of %s", record.ID)
	}
	return record, nil
}

func (fakeVerifier) Recipients(secret []byte) ([]NodeID, error) {
	var s struct{ To []NodeID }
	return s.To, json.Unmarshal(secret, &s)
}

func (fakeVerifier) HasSignedMerge(e Merge, id NodeID) bool {
	return string(e.Signatures[id]) == string(id)+" to "+e.Into
}

func (f *fixture) member(id NodeID, hostname string) MemberRecord {
	r := MemberRecord{Member: Member{ID: id, Hostname: hostname, Admission: AdmittedOnLAN}, Hardware: "h"}
	r.Request = f.json(r)
	return r
}

func sealed(to ...NodeID) map[string]any { return map[string]any{"to": to} }
