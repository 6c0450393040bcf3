package roles

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Proposal is a transaction that somebody wants decided, as the coordinator judges it.
type Proposal struct {
	Author, Coordinator NodeID
	// Before is what the transaction will be applied to. After is what comes of it; [Proposal.Validate] fills it in.
	Before, After View
	Verifier      Verifier
}

// Verifier is what only somebody can tell who knows keys and signatures: the ledger.
type Verifier interface {
	// IsNodeID tells whether a text is a node's ID, in the one spelling that counts: another would be
	// a second name for it.
	IsNodeID(id NodeID) bool
	// VerifyJoinRequest returns what a node said of itself when it enrolled, if the node has signed it.
	VerifyJoinRequest(id NodeID, request []byte) (MemberRecord, error)
	// Recipients returns who can read a secret, sorted.
	Recipients(secret []byte) ([]NodeID, error)
	// HasSignedMerge tells whether a node has signed the end of its site.
	HasSignedMerge(e Merge, id NodeID) bool
	// HoldsLock reports whether d.Proof is valid for the node.
	HoldsLock(id NodeID, d Disk) bool
}

// maxOwnRecordSize bounds what a node may write of itself, in bytes: whoever has the token can be many nodes, and a full
// ledger decides nothing.
const maxOwnRecordSize = 2 * MaxJoinRequestSize

// Validate returns the changes as they are to be committed, or why the author may not make them. after returns the ledger
// with some changes.
//
// The ledger keeps what was judged: Judge decodes every record and writes it anew before any rule looks at it. So a text
// cannot hide anything from the rules, such as the same field in two spellings.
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
			return nil, fmt.Errorf("the record %q: %w", c.Key, err)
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

// normalize returns a proposed record as the ledger keeps it. Fields that this version does not know are those of the author
// where a master writes, or a node writes about itself. From anybody else the ones of the present record stay: they
// cannot be judged, and everybody would carry them along.
func (p Proposal) normalize(key string, text []byte) ([]byte, error) {
	k, known := kindOf(key)
	if !known {
		return nil, errors.New("it is not a kind of record that the coordinator knows")
	}
	if !bytes.HasPrefix(bytes.TrimLeft(text, " \t\r\n"), []byte("{")) {
		return nil, errors.New("it is not a JSON object")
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
		k.proposer = byMaster // what a node was goes with it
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

// authorize returns why the author may not change a record at all, or nil. next is the zero Entry when the record is deleted.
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
			return fmt.Errorf("%s is not a master, only masters may change %q", p.Author, key)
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
		var epoch Epoch
		if old.Index == 0 || json.Unmarshal(old.Value, &epoch) != nil || epoch.Init != p.Author {
			return fmt.Errorf("only the coordinator, or the epoch's init node, may change %q", key)
		}
		return nil
	case byVIPHolder:
		var held struct{ Holder NodeID }
		if old.Index == 0 || json.Unmarshal(old.Value, &held) != nil || held.Holder != p.Author {
			return fmt.Errorf("only the coordinator, or its holder, may change %q", key)
		}
	case byCoordinator:
		return fmt.Errorf("only the coordinator may change %q", key)
	default:
		return fmt.Errorf("%q cannot be proposed", key)
	}
	return checkOwnRecordSize(next)
}

func checkOwnRecordSize(e Entry) error {
	if len(e.Value) > maxOwnRecordSize {
		return fmt.Errorf("the record %q has %d bytes, more than %d", e.Key, len(e.Value), maxOwnRecordSize)
	}
	return nil
}

// checkNotMerged refuses what a person wants of a site that is about to be gone: it would be lost.
func (p Proposal) checkNotMerged(k recordKind) error {
	if (k.proposer != byMaster && k.proposer != byRequester) || k.key == KeyMerge {
		return nil
	}
	merge, exists, err := Read[Merge](p.Before, KeyMerge)
	if err != nil || !exists {
		return err
	}
	return fmt.Errorf("this site has ended: its machines join site %s; ask there, in a minute", merge.Value.Into)
}

func (p Proposal) isFromMaster() bool { return slices.Contains(Masters(p.Before), p.Author) }

func (p Proposal) isFromCoordinator() bool { return p.Author == p.Coordinator }

// writesKey tells whether the transaction writes a record.
func (p Proposal) writesKey(key string) bool {
	old, _ := p.Before.Get(key)
	next, exists := p.After.Get(key)
	return exists && next.Index != old.Index
}

// revokesNodeOf tells whether the transaction throws out the node that a key is about.
func (p Proposal) revokesNodeOf(key string) bool {
	for _, prefix := range []string{PrefixMember, PrefixRole, PrefixName} {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			return p.writesKey(PrefixRevoked + name)
		}
	}
	return false
}

// checkNodeID refuses a record whose key names no node.
func (c change[T]) checkNodeID() error {
	if !c.Verifier.IsNodeID(c.node) {
		kind, _, _ := strings.Cut(c.key, "/")
		return fmt.Errorf("key %q: %q is not the peer ID of a %s", c.key, string(c.node), kind)
	}
	return nil
}

// checkMembership refuses a record about somebody who will not be a member.
func (c change[T]) checkMembership() error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	if !IsMember(c.After, c.node) {
		return fmt.Errorf("%s is not a member of the site", c.node)
	}
	return nil
}
