package secrets

import (
	"fmt"
	"slices"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Secret is a site secret as stored in the ledger. One record holds maxRecipients nodes, so a larger site has further
// parts at "secret/NAME/2", "secret/NAME/3" and so on. All parts hold the same value: a change writes the first part
// and deletes the others, and a write to another part requires that the first is unchanged.
type Secret struct {
	key   string
	label Label
	parts []secretPart // sorted by key, so the first part comes first
}

type secretPart struct {
	key    string
	index  uint64 // 0: not in the ledger
	sealed Sealed
}

// LabelOf returns the label of a site's secret. A recovery keeps the site's ID.
func LabelOf(v decisions.View, name string) Label {
	genesis, _ := v.Genesis() // it is committed before any secret
	return Label{Purpose: name, Site: genesis.Site}
}

// Read returns the secret with the given name, such as roles.SecretServerToken.
func Read(v decisions.View, name string) (Secret, error) {
	s := Secret{key: roles.SecretKey(name), label: LabelOf(v, name)}
	for _, e := range v.List(s.key) {
		if e.Key != s.key && !strings.HasPrefix(e.Key, s.key+"/") {
			continue // another secret with the same prefix
		}
		f, err := roles.Decode[Sealed](e)
		if err != nil {
			return Secret{}, err
		}
		s.parts = append(s.parts, secretPart{key: e.Key, index: e.Index, sealed: f.Value})
	}
	return s, nil
}

// IsUnreadable reports whether a secret exists and is not sealed to the node. It returns false for a malformed record,
// which [Read] reports.
func IsUnreadable(v decisions.View, name string, node peer.ID) bool {
	s, err := Read(v, name)
	return err == nil && s.Exists() && len(s.Missing([]peer.ID{node})) > 0
}

// Exists reports whether the secret is in the ledger.
func (s Secret) Exists() bool { return s.first().index > 0 }

// Missing returns the nodes in want that are not recipients.
func (s Secret) Missing(want []peer.ID) []peer.ID {
	for _, p := range s.parts {
		want = p.sealed.Missing(want)
	}
	return want
}

// Open decrypts the secret. It fails if id is not a recipient.
func (s Secret) Open(id *identity.Identity) ([]byte, error) {
	for _, p := range s.parts {
		if len(p.sealed.Missing([]peer.ID{id.ID()})) == 0 {
			return p.sealed.Open(s.label, id)
		}
	}
	return nil, fmt.Errorf("open sealed secret: %w", ErrNotRecipient)
}

// Replace extends txn to create the secret or replace its value. It encrypts the value to the first nodes in to, as
// many as fit into one record. [Secret.Extend] adds the rest.
func (s Secret) Replace(txn decisions.Txn, secret []byte, to []peer.ID) (decisions.Txn, error) {
	first := s.first()
	// Guard against a part that was added since s was read, because it would keep the old value.
	txn = txn.If(s.freeKey(), 0)
	txn, err := first.set(txn, s.label, secret, to[:min(len(to), maxRecipients)])
	if err != nil {
		return txn, err
	}
	for _, p := range s.parts {
		if p.key != first.key {
			txn = txn.If(p.key, p.index).Delete(p.key)
		}
	}
	return txn, nil
}

// Extend returns a transaction that encrypts the secret's plaintext to the nodes in want that cannot read it yet. It
// adds only as many as fit into one record, so call it again after the commit.
func (s Secret) Extend(secret []byte, want []peer.ID) (decisions.Txn, error) {
	part := secretPart{}
	var to []peer.ID
	for _, p := range s.parts {
		to = slices.DeleteFunc(p.sealed.Recipients(), func(id peer.ID) bool { return !slices.Contains(want, id) })
		if len(to) < maxRecipients {
			part = p
			break
		}
	}
	if part.key == "" {
		part.key, to = s.freeKey(), nil
	}
	missing := s.Missing(want)
	to = append(to, missing[:min(len(missing), maxRecipients-len(to))]...)
	txn := decisions.Txn{}
	if first := s.first(); part.key != first.key {
		txn = txn.If(first.key, first.index)
	}
	return part.set(txn, s.label, secret, to)
}

func (s Secret) first() secretPart {
	if len(s.parts) > 0 && s.parts[0].key == s.key {
		return s.parts[0]
	}
	return secretPart{key: s.key}
}

// freeKey returns the first unused key for an additional part.
func (s Secret) freeKey() string {
	for n := 2; ; n++ {
		key := fmt.Sprintf("%s/%d", s.key, n)
		if !slices.ContainsFunc(s.parts, func(p secretPart) bool { return p.key == key }) {
			return key
		}
	}
}

func (p secretPart) set(txn decisions.Txn, label Label, secret []byte, to []peer.ID) (decisions.Txn, error) {
	sealed, err := Seal(label, secret, to)
	if err != nil {
		return txn, fmt.Errorf("%s: %w", p.key, err)
	}
	value, err := sealed.Encode()
	if err != nil {
		return txn, fmt.Errorf("%s: %w", p.key, err)
	}
	return txn.If(p.key, p.index).Set(p.key, value), nil
}
