package roles

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Proposal is the context in which the coordinator validates a transaction.
type Proposal struct {
	Author, Coordinator NodeID
	// Before is the state that the transaction applies to, and After the result. [Proposal.Validate] sets After.
	Before, After View
	Verifier      Verifier
}

// Verifier performs the checks that need keys and signatures. Package ledger implements it.
type Verifier interface {
	// IsNodeID reports whether id is a peer ID in canonical form. Any other encoding would be an alias of the node.
	IsNodeID(id NodeID) bool
	// VerifyJoinRequest verifies that the node signed request, and returns the member record that it describes.
	VerifyJoinRequest(id NodeID, request []byte) (MemberRecord, error)
	// Recipients returns the sorted recipients of a sealed secret.
	Recipients(secret []byte) ([]NodeID, error)
	// HasSignedMerge reports whether e has a valid signature of the node.
	HasSignedMerge(e Merge, id NodeID) bool
}

// maxOwnRecordSize limits a record that a node writes about itself, in bytes. A token holder can create many nodes, and
// a full ledger cannot commit.
const maxOwnRecordSize = 2 * MaxJoinRequestSize

// Validate authorizes and validates changes, and returns them in the form to commit. after returns the state with the
// given changes applied.
//
// The ledger stores exactly what was validated: every record is decoded and re-encoded before any rule checks it. An
// encoding therefore cannot hide anything from the rules, such as one field in two spellings.
func (p Proposal) Validate(changes []Mutation, after func([]Mutation) View) ([]Mutation, error) {
	if !IsMember(p.Before, p.Author) {
		return nil, fmt.Errorf("%s is not a member of the site", p.Author)
	}
	normalized := slices.Clone(changes)
	for i, c := range normalized {
		if c.Value == nil {
			continue
		}
		var err error
		if normalized[i].Value, err = p.normalize(c.Key, c.Value); err != nil {
			return nil, fmt.Errorf("record %q: %w", c.Key, err)
		}
	}
	p.After = after(normalized)
	for _, c := range normalized {
		if err := p.checkKey(c.Key); err != nil {
			return nil, err
		}
	}
	return normalized, nil
}

// normalize returns the canonical encoding of a proposed record. Unknown fields are taken from the proposal only if the
// author is a master or writes its own record. Otherwise those of the current record are kept, because unknown fields
// cannot be validated and every later write would preserve them.
func (p Proposal) normalize(key string, text []byte) ([]byte, error) {
	k, known := kindOf(key)
	if !known {
		return nil, errors.New("the coordinator does not support this record type")
	}
	if !bytes.HasPrefix(bytes.TrimLeft(text, " \t\r\n"), []byte("{")) {
		return nil, errors.New("not a JSON object")
	}
	old, _ := p.Before.Get(key)
	unknown := old.Value
	if p.isFromMaster() || p.isFromCoordinator() || (Entry{Key: key}).Node() == p.Author {
		unknown = text
	}
	return k.normalize(text, unknown)
}

func (p Proposal) checkKey(key string) error {
	k, _ := kindOf(key)
	old, _ := p.Before.Get(key)
	next, normalized := p.After.Get(key)
	if !normalized && p.revokesNodeOf(key) {
		k.proposer = byMaster // a revocation also deletes the node's records
	}
	if err := p.authorize(k.proposer, key, old, next); err != nil {
		return err
	}
	if err := p.checkNotMerged(k); err != nil {
		return err
	}
	switch {
	case !normalized && !k.deletable:
		return fmt.Errorf("%q cannot be deleted", key)
	case !normalized:
		return nil
	}
	return k.check(p, old, next)
}

// authorize returns an error if the author may not change the record. next is the zero Entry for a deletion.
func (p Proposal) authorize(by proposer, key string, old, next Entry) error {
	excludesCoordinator := by == byNobody || by == byMaster || by == byOwner
	if p.Author == p.Coordinator && !excludesCoordinator {
		return nil
	}
	own := strings.HasSuffix(key, "/"+string(p.Author))
	switch by {
	case byOwner:
		if !own {
			return fmt.Errorf("only the node itself may change %q", key)
		}
	case byMaster, byCoordinatorOrMaster:
		if !p.isFromMaster() {
			return fmt.Errorf("%s is not a master; only masters may change %q", p.Author, key)
		}
		return nil
	case byCoordinatorOrOwner:
		if !own || old.Index == 0 || next.Index == 0 {
			return fmt.Errorf("only the coordinator, or the node itself once it is a member, may change %q", key)
		}
	case byRequester:
		if !own && !p.isFromMaster() {
			return fmt.Errorf("only a master, or the node itself, may change %q", key)
		}
	case byAnyMember:
		return nil
	case byInitNode:
		if p.isFromMaster() && p.writesKey(KeyRestore) {
			return nil
		}
		var epoch Epoch
		if old.Index == 0 || json.Unmarshal(old.Value, &epoch) != nil || epoch.Init != p.Author {
			return fmt.Errorf("only the coordinator, or the node that initialises the cluster, may change %q", key)
		}
		return nil
	case byCoordinator:
		return fmt.Errorf("only the coordinator may change %q", key)
	default:
		return fmt.Errorf("%q cannot be proposed", key)
	}
	return checkOwnRecordSize(next)
}

func checkOwnRecordSize(e Entry) error {
	if len(e.Value) > maxOwnRecordSize {
		return fmt.Errorf("record %q has %d bytes; the limit is %d", e.Key, len(e.Value), maxOwnRecordSize)
	}
	return nil
}

// checkNotMerged refuses user changes to a dissolved site, because they would be lost.
func (p Proposal) checkNotMerged(k recordKind) error {
	if (k.proposer != byMaster && k.proposer != byRequester) || k.key == KeyMerge {
		return nil
	}
	merge, exists, err := Read[Merge](p.Before, KeyMerge)
	if err != nil || !exists {
		return err
	}
	return fmt.Errorf("this site was merged into site %s; retry on that site in a minute", merge.Value.Into)
}

func (p Proposal) isFromMaster() bool { return slices.Contains(Masters(p.Before), p.Author) }

func (p Proposal) isFromCoordinator() bool { return p.Author == p.Coordinator }

// writesKey reports whether the transaction sets key.
func (p Proposal) writesKey(key string) bool {
	old, _ := p.Before.Get(key)
	next, exists := p.After.Get(key)
	return exists && next.Index != old.Index
}

// revokesNodeOf reports whether the transaction revokes the node that key refers to.
func (p Proposal) revokesNodeOf(key string) bool {
	for _, prefix := range []string{PrefixMember, PrefixRole, PrefixName} {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			return p.writesKey(PrefixRevoked + name)
		}
	}
	return false
}

// checkNodeID refuses a record whose key has no valid node ID.
func (c change[T]) checkNodeID() error {
	if !c.Verifier.IsNodeID(c.node) {
		kind, _, _ := strings.Cut(c.key, "/")
		return fmt.Errorf("key %q: %q is not the peer ID of a %s", c.key, string(c.node), kind)
	}
	return nil
}

// checkMembership refuses a record about a node that is not a member after the transaction.
func (c change[T]) checkMembership() error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	if !IsMember(c.After, c.node) {
		return fmt.Errorf("%s is not a member of the site", c.node)
	}
	return nil
}
