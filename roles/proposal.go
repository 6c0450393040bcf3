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
	// Before is what the transaction will be applied to. After is what comes of it; [Proposal.Judge] fills it in.
	Before, After View
	Proofs        Proofs
}

// Proofs is what only somebody can tell who knows keys and signatures: the ledger.
type Proofs interface {
	// IsNode tells whether a text is a node's ID, in the one spelling that counts: another would be
	// a second name for it.
	IsNode(id NodeID) bool
	// Asked returns what a node said of itself when it enrolled, if the node has signed it.
	Asked(id NodeID, request []byte) (MemberRecord, error)
	// SealedTo returns who can read a secret, sorted.
	SealedTo(secret []byte) ([]NodeID, error)
	// SignedEnd tells whether a node has signed the end of its site.
	SignedEnd(e End, id NodeID) bool
	// HoldsLock reports whether d.Proof is valid for the node.
	HoldsLock(id NodeID, d Disk) bool
}

// maxOwnRecord bounds what a node may write of itself, in bytes: whoever has the token can be many nodes, and a full
// ledger decides nothing.
const maxOwnRecord = 2 * MaxRequest

// Judge returns the changes as they are to be committed, or why the author may not make them. after returns the ledger
// with some changes.
//
// The ledger keeps what was judged: Judge decodes every record and writes it anew before any rule looks at it. So a text
// cannot hide anything from the rules, such as the same field in two spellings.
func (p Proposal) Judge(changes []Written, after func([]Written) View) ([]Written, error) {
	if !IsMember(p.Before, p.Author) {
		return nil, fmt.Errorf("%s is not a member of the site", p.Author)
	}
	kept := slices.Clone(changes)
	for i, c := range kept {
		if c.Value == nil {
			continue
		}
		var err error
		if kept[i].Value, err = p.keep(c.Key, c.Value); err != nil {
			return nil, fmt.Errorf("the record %q: %w", c.Key, err)
		}
	}
	p.After = after(kept)
	for _, c := range kept {
		if err := p.checkKey(c.Key); err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// keep returns a proposed record as the ledger keeps it. Fields that this version does not know are those of the author
// where a master writes, or a node writes about itself. From anybody else the ones of the present record stay: they
// cannot be judged, and everybody would carry them along.
func (p Proposal) keep(key string, text []byte) ([]byte, error) {
	k, known := kindOf(key)
	if !known {
		return nil, errors.New("it is not a kind of record that the coordinator knows")
	}
	if !bytes.HasPrefix(bytes.TrimLeft(text, " \t\r\n"), []byte("{")) {
		return nil, errors.New("it is not a JSON object")
	}
	old, _ := p.Before.Get(key)
	newer := old.Value
	if p.fromMaster() || p.fromCoordinator() || (Entry{Key: key}).Node() == p.Author {
		newer = text
	}
	return k.keep(text, newer)
}

func (p Proposal) checkKey(key string) error {
	k, _ := kindOf(key)
	old, _ := p.Before.Get(key)
	next, kept := p.After.Get(key)
	if !kept && p.revokes(key) {
		k.by = byMaster // what a node was goes with it
	}
	if err := p.may(k.by, key, old, next); err != nil {
		return err
	}
	if err := p.outlives(k); err != nil {
		return err
	}
	switch {
	case !kept && !k.goes:
		return fmt.Errorf("%q cannot be deleted", key)
	case !kept:
		return nil
	}
	return k.check(p, old, next)
}

// may returns why the author may not change a record at all, or nil. next is the zero Entry when the record is deleted.
func (p Proposal) may(by proposer, key string, old, next Entry) error {
	if by != byNobody && by != byMaster && by != byItself && p.Author == p.Coordinator {
		return nil
	}
	own := strings.HasSuffix(key, "/"+string(p.Author))
	switch by {
	case byItself:
		if !own {
			return fmt.Errorf("only the node itself may change %q", key)
		}
	case byMaster, byKeeper:
		if !p.fromMaster() {
			return fmt.Errorf("%s is not a master, only masters may change %q", p.Author, key)
		}
		return nil
	case byOwner:
		if !own || old.Index == 0 || next.Index == 0 {
			return fmt.Errorf("only the coordinator, or the node itself once it is a member, may change %q", key)
		}
	case byAsker:
		if !own && !p.fromMaster() {
			return fmt.Errorf("only a master, or the node itself, may change %q", key)
		}
	case byAnybody:
		return nil
	case byEpoch:
		var epoch Epoch
		if old.Index == 0 || json.Unmarshal(old.Value, &epoch) != nil || epoch.Init != p.Author {
			return fmt.Errorf("only the coordinator, or the epoch's init node, may change %q", key)
		}
		return nil
	case byHolder:
		var held struct{ Holder NodeID }
		if old.Index == 0 || json.Unmarshal(old.Value, &held) != nil || held.Holder != p.Author {
			return fmt.Errorf("only the coordinator, or its holder, may change %q", key)
		}
	case byCoordinator:
		return fmt.Errorf("only the coordinator may change %q", key)
	default:
		return fmt.Errorf("%q cannot be proposed", key)
	}
	return modest(next)
}

func modest(e Entry) error {
	if len(e.Value) > maxOwnRecord {
		return fmt.Errorf("the record %q has %d bytes, more than %d", e.Key, len(e.Value), maxOwnRecord)
	}
	return nil
}

// outlives refuses what a person wants of a site that is about to be gone: it would be lost.
func (p Proposal) outlives(k kind) error {
	if k.by != byMaster && k.by != byAsker || k.key == KeyEnd {
		return nil
	}
	end, there, err := Read[End](p.Before, KeyEnd)
	if err != nil || !there {
		return err
	}
	return fmt.Errorf("this site has ended: its machines join site %s; ask there, in a minute", end.Value.Into)
}

func (p Proposal) fromMaster() bool { return slices.Contains(Masters(p.Before), p.Author) }

func (p Proposal) fromCoordinator() bool { return p.Author == p.Coordinator }

// sets tells whether the transaction writes a record.
func (p Proposal) sets(key string) bool {
	old, _ := p.Before.Get(key)
	next, there := p.After.Get(key)
	return there && next.Index != old.Index
}

// revokes tells whether the transaction throws out the node that a key is about.
func (p Proposal) revokes(key string) bool {
	for _, prefix := range []string{PrefixMember, PrefixRole, PrefixName} {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			return p.sets(PrefixRevoked + name)
		}
	}
	return false
}

// aboutNode refuses a record whose key names no node.
func (c change[T]) aboutNode() error {
	if !c.Proofs.IsNode(c.node) {
		kind, _, _ := strings.Cut(c.key, "/")
		return fmt.Errorf("key %q: %q is not the peer ID of a %s", c.key, string(c.node), kind)
	}
	return nil
}

// aboutMember refuses a record about somebody who will not be a member.
func (c change[T]) aboutMember() error {
	if err := c.aboutNode(); err != nil {
		return err
	}
	if !IsMember(c.After, c.node) {
		return fmt.Errorf("%s is not a member of the site", c.node)
	}
	return nil
}
