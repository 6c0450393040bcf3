package roles

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
)

// kinds is the table of all records: who may propose what, what must hold, and what it means to the planner. What is
// not in it cannot be proposed. A State is read in this order: who is a member comes before who is one no more.
var kinds = []kind{
	{KeyGenesis, byNobody, stays, of[Genesis]{}}, // readSite reads it, and the policy
	{KeyPolicy, byMaster, stays, of[Policy]{must: checkPolicy}},
	{KeyFeature, byCoordinator, stays, of[Feature]{must: checkFeature}},
	{KeyYouth, byCoordinator, goes, of[Youth]{must: checkYouth}},
	{KeyEnd, byMaster, stays, of[End]{must: checkEnd}},
	{PrefixEnded, byCoordinator, goes, of[End]{must: checkEnded}},
	{PrefixRecovery, byNobody, stays, of[json.RawMessage]{}}, // ledger.Recovery
	{PrefixPromotion, byNobody, goes, of[json.RawMessage]{}}, // the coordinator's ledger adds them by itself
	{PrefixConfirmation, byMaster, stays, of[Confirmation]{must: checkConfirmation}},
	{KeySnapshotKey, byKeeper, stays, of[SnapshotKey]{must: checkSnapshotKey}},

	{KeyEnrolment, byMaster, stays, of[Enrolment]{must: checkEnrolment}},
	{PrefixMember, byOwner, goes, of[MemberRecord]{checkMember, enterMember}},
	{PrefixApproval, byKeeper, goes, of[Approval]{checkApproval, enterApproval}},
	{PrefixRemoved, byCoordinator, stays, of[Removed]{checkRemoved, enterRemoved}},
	{PrefixRevoked, byMaster, stays, of[Revoked]{checkRevoked, enterRevoked}},
	{PrefixDisk, byItself, stays, of[Disk]{must: checkDisk}},

	{KeyCounter, byCoordinator, stays, of[Counter]{checkCounter, enterCounter}},
	{PrefixAddress, byCoordinator, stays, of[Address]{checkAddress, enterAddress}},
	{PrefixName, byCoordinator, goes, of[Name]{checkName, enterName}},
	{PrefixRole, byCoordinator, goes, of[RoleRecord]{checkRole, enterRole}},

	{KeyEpoch, byEpoch, stays, of[Epoch]{checkEpoch, enterEpoch}},
	{KeyReplacement, byCoordinator, goes, of[Replacement]{checkReplacement, enterReplacement}},
	{KeyThirdVote, byCoordinator, goes, of[ThirdVote]{checkThirdVote, enterThirdVote}},
	{KeyRestore, byMaster, stays, of[Restore]{checkRestore, enterRestore}},
	{PrefixRequest, byAsker, goes, of[RequestRecord]{checkRequest, enterRequest}},

	{KeyRollout, byAnybody, stays, of[rollout.State]{must: checkRollout}},
	{KeyConfiguration, byMaster, stays, of[Configuration]{must: checkConfiguration}},
	{KeyVIP, byHolder, stays, of[VIP]{must: checkVIP}},
	{PrefixSecret, byKeeper, goes, of[Sealed]{must: checkSecret}},
	{PrefixDNS, byMaster, goes, of[DNS]{must: checkDNS}},
	{PrefixOperator, byMaster, goes, of[Operator]{must: checkOperator}},
}

// kind is one line of the table.
type kind struct {
	key  string // exact, or a prefix that ends in a slash
	by   proposer
	goes bool // may be deleted, by the same
	record
}

const stays, goes = false, true

// readAny makes an entry part of a State, also one that a newer version has written in another way. If it is
// about one node, the others are none the worse for it. Who is gone is so by the key alone. Addresses have to
// be known, all of them.
func (k kind) readAny(s *State, e Entry) error {
	err := k.read(s, e)
	switch {
	case err == nil:
	case k.key == PrefixRemoved || k.key == PrefixRevoked:
		k.enter(s, e, nil)
		return nil
	case strings.HasSuffix(k.key, "/") && k.key != PrefixAddress:
		return nil
	}
	return err
}

// proposer is who may change a kind of record.
type proposer int

const (
	byNobody      proposer = iota // only the founding, or a recovery, writes it
	byCoordinator                 // the planner, where it runs now
	byMaster                      // an operator, through a master
	byOwner                       // the coordinator; the node that the key names, once the record exists
	byKeeper                      // the coordinator or a master: secrets that all masters hold
	byAsker                       // the coordinator, a master, or the node that the key names
	byEpoch                       // the coordinator; the init node for its CA hash (see checkEpoch)
	byAnybody                     // any member, within what the record allows it (see checkRollout)
	byHolder                      // the coordinator; the holder, for what only it knows (see checkVIP)
	byItself                      // the node that the key names, and nobody else
)

func kindOf(key string) (kind, bool) {
	i := slices.IndexFunc(kinds, func(k kind) bool {
		if strings.HasSuffix(k.key, "/") {
			return strings.HasPrefix(key, k.key) && len(key) > len(k.key)
		}
		return key == k.key
	})
	if i < 0 {
		return kind{}, false
	}
	return kinds[i], true
}

// record is what can be done with a kind of record whatever its type; of is the only one.
type record interface {
	// keep returns a proposed text as the ledger keeps it: what this version reads in it, and of fields that this
	// version does not know those of newer.
	keep(text, newer []byte) ([]byte, error)
	// check returns why a record may not follow the old one, or nil.
	check(p Proposal, old, next Entry) error
	// planned tells whether records of the kind are part of a State.
	planned() bool
	// read makes an entry part of a State.
	read(s *State, e Entry) error
	// enter does the same with a record that a decision writes, a pointer to it; nil deletes it.
	enter(s *State, e Entry, value any)
	// encode returns such a record as it follows the one that v has. One that begins anew has nothing of that.
	encode(v View, key string, value any, anew bool) ([]byte, error)
}

// of is a record of type T.
type of[T any] struct {
	// must returns why a change is refused, or nil. It is nil itself where nobody may propose one.
	must func(change[T]) error
	// means makes the record part of a State, or takes it away where it is nil. It is nil itself where no
	// planner asks for it.
	means func(*State, Entry, *T)
}

// change is one record of a proposal.
type change[T any] struct {
	Proposal
	key      string
	node     NodeID // that the key names, if it names one
	value    []byte
	first    bool // there was no such record
	old, new T
}

func (k of[T]) keep(text, newer []byte) ([]byte, error) {
	var value T
	if err := json.Unmarshal(text, &value); err != nil {
		return nil, err
	}
	return encode(value, newer)
}

func (k of[T]) check(p Proposal, old, next Entry) error {
	c := change[T]{Proposal: p, key: next.Key, node: next.Node(), value: next.Value, first: old.Index == 0}
	if err := json.Unmarshal(next.Value, &c.new); err != nil {
		return fmt.Errorf("the record %q: %w", next.Key, err)
	}
	if !c.first {
		if err := json.Unmarshal(old.Value, &c.old); err != nil {
			return fmt.Errorf("the present record %q: %w", next.Key, err)
		}
	}
	return k.must(c)
}

func (k of[T]) planned() bool { return k.means != nil }

func (k of[T]) read(s *State, e Entry) error {
	value := new(T)
	if err := json.Unmarshal(e.Value, value); err != nil {
		return fmt.Errorf("read record %q: %w", e.Key, err)
	}
	k.means(s, e, value)
	return nil
}

func (k of[T]) enter(s *State, e Entry, value any) {
	typed, _ := value.(*T) // nil deletes
	k.means(s, e, typed)
}

func (k of[T]) encode(v View, key string, value any, anew bool) ([]byte, error) {
	var r Record[T]
	if !anew {
		var err error
		if r, _, err = Read[T](v, key); err != nil {
			return nil, err
		}
	}
	r.Value = *value.(*T)
	return r.Encode()
}
