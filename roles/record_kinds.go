package roles

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
)

// recordKinds is the table of all records: who may propose what, what must hold, and what it means to the planner. What is
// not in it cannot be proposed. A State is read in this order: who is a member comes before who is one no more.
var recordKinds = []recordKind{
	{KeyGenesis, byNobody, permanent, handler[Genesis]{}}, // readSite reads it, and the policy
	{KeyPolicy, byMaster, permanent, handler[Policy]{validate: checkPolicy}},
	{KeyFeature, byCoordinator, permanent, handler[Feature]{validate: checkFeature}},
	{KeyMergeGracePeriod, byCoordinator, deletable, handler[MergeGracePeriod]{validate: checkMergeGracePeriod}},
	{KeyMerge, byMaster, permanent, handler[Merge]{validate: checkMerge}},
	{PrefixMerged, byCoordinator, deletable, handler[Merge]{validate: checkMerged}},
	{PrefixRecovery, byNobody, permanent, handler[json.RawMessage]{}},  // ledger.Recovery
	{PrefixPromotion, byNobody, deletable, handler[json.RawMessage]{}}, // the coordinator's ledger adds them by itself
	{PrefixConfirmation, byMaster, permanent, handler[Confirmation]{validate: checkConfirmation}},
	{KeySnapshotKey, byCoordinatorOrMaster, permanent, handler[SnapshotKey]{validate: checkSnapshotKey}},

	{KeyEnrolment, byMaster, permanent, handler[Enrolment]{validate: checkEnrolment}},
	{PrefixMember, byCoordinatorOrOwner, deletable, handler[MemberRecord]{checkMember, loadMember}},
	{PrefixApproval, byCoordinatorOrMaster, deletable, handler[Approval]{checkApproval, loadApproval}},
	{PrefixRemoved, byCoordinator, permanent, handler[Removed]{checkRemoved, loadRemoved}},
	{PrefixRevoked, byMaster, permanent, handler[Revoked]{checkRevoked, loadRevoked}},
	{PrefixDisk, byOwner, permanent, handler[Disk]{validate: checkDisk}},

	{KeyCounter, byCoordinator, permanent, handler[Counter]{checkCounter, loadCounter}},
	{PrefixAddress, byCoordinator, permanent, handler[Address]{checkAddress, loadAddress}},
	{PrefixName, byCoordinator, deletable, handler[Name]{checkName, loadName}},
	{PrefixRole, byCoordinator, deletable, handler[RoleRecord]{checkRole, loadRole}},

	{KeyEpoch, byInitNode, permanent, handler[Epoch]{checkEpoch, loadEpoch}},
	{KeyReplacement, byCoordinator, deletable, handler[Replacement]{checkReplacement, loadReplacement}},
	{KeyTiebreaker, byCoordinator, deletable, handler[Tiebreaker]{checkTiebreaker, loadTiebreaker}},
	{KeyRestore, byMaster, permanent, handler[Restore]{checkRestore, loadRestore}},
	{PrefixRequest, byRequester, deletable, handler[RequestRecord]{checkRequest, loadRequest}},

	{KeyRollout, byAnyMember, permanent, handler[rollout.State]{validate: checkRollout}},
	{KeyConfiguration, byMaster, permanent, handler[Configuration]{validate: checkConfiguration}},
	{KeyVIP, byVIPHolder, permanent, handler[VIP]{validate: checkVIP}},
	{PrefixSecret, byCoordinatorOrMaster, deletable, handler[Sealed]{validate: checkSecret}},
	{PrefixDNS, byMaster, deletable, handler[DNS]{validate: checkDNS}},
	{PrefixUser, byMaster, deletable, handler[User]{validate: checkUser}},
}

// recordKind is one line of the table.
type recordKind struct {
	key       string // exact, or a prefix that ends in a slash
	proposer  proposer
	deletable bool // may be deleted, by the same
	recordHandler
}

const permanent, deletable = false, true

// readLenient makes an entry part of a State, also one that a newer version has written in another way. If it is
// about one node, the others are none the worse for it. Who is gone is so by the key alone. Addresses have to
// be known, all of them.
func (k recordKind) readLenient(s *State, e Entry) error {
	err := k.read(s, e)
	switch {
	case err == nil:
	case k.key == PrefixRemoved || k.key == PrefixRevoked:
		k.load(s, e, nil)
		return nil
	case strings.HasSuffix(k.key, "/") && k.key != PrefixAddress:
		return nil
	}
	return err
}

// proposer is who may change a kind of record.
type proposer int

const (
	byNobody              proposer = iota // only the founding, or a recovery, writes it
	byCoordinator                         // the planner, where it runs now
	byMaster                              // an operator, through a master
	byCoordinatorOrOwner                  // the coordinator; the node that the key names, once the record exists
	byCoordinatorOrMaster                 // the coordinator or a master: secrets that all masters hold
	byRequester                           // the coordinator, a master, or the node that the key names
	byInitNode                            // the coordinator; the init node for its CA hash (see checkEpoch)
	byAnyMember                           // any member, within what the record allows it (see checkRollout)
	byVIPHolder                           // the coordinator; the holder, for what only it knows (see checkVIP)
	byOwner                               // the node that the key names, and nobody else
)

func kindOf(key string) (recordKind, bool) {
	i := slices.IndexFunc(recordKinds, func(k recordKind) bool {
		if strings.HasSuffix(k.key, "/") {
			return strings.HasPrefix(key, k.key) && len(key) > len(k.key)
		}
		return key == k.key
	})
	if i < 0 {
		return recordKind{}, false
	}
	return recordKinds[i], true
}

// recordHandler is what can be done with a kind of record whatever its type; of is the only one.
type recordHandler interface {
	// normalize returns a proposed text as the ledger keeps it: what this version reads in it, and of fields that this
	// version does not know those of newer.
	normalize(text, unknown []byte) ([]byte, error)
	// check returns why a record may not follow the old one, or nil.
	check(p Proposal, old, next Entry) error
	// affectsState tells whether records of the kind are part of a State.
	affectsState() bool
	// read makes an entry part of a State.
	read(s *State, e Entry) error
	// load does the same with a record that a decision writes, a pointer to it; nil deletes it.
	load(s *State, e Entry, value any)
	// encode returns such a record as it follows the one that v has. One that begins anew has nothing of that.
	encode(v View, key string, value any, reset bool) ([]byte, error)
}

// handler is a record of type T.
type handler[T any] struct {
	// validate returns why a change is refused, or nil. It is nil itself where nobody may propose one.
	validate func(change[T]) error
	// loader makes the record part of a State, or takes it away where it is nil. It is nil itself where no
	// planner asks for it.
	loader func(*State, Entry, *T)
}

// change is one record of a proposal.
type change[T any] struct {
	Proposal
	key      string
	node     NodeID // that the key names, if it names one
	value    []byte
	created  bool // there was no such record
	old, new T
}

func (k handler[T]) normalize(text, unknown []byte) ([]byte, error) {
	var value T
	if err := json.Unmarshal(text, &value); err != nil {
		return nil, err
	}
	return encode(value, unknown)
}

func (k handler[T]) check(p Proposal, old, next Entry) error {
	c := change[T]{Proposal: p, key: next.Key, node: next.Node(), value: next.Value, created: old.Index == 0}
	if err := json.Unmarshal(next.Value, &c.new); err != nil {
		return fmt.Errorf("the record %q: %w", next.Key, err)
	}
	if !c.created {
		if err := json.Unmarshal(old.Value, &c.old); err != nil {
			return fmt.Errorf("the present record %q: %w", next.Key, err)
		}
	}
	return k.validate(c)
}

func (k handler[T]) affectsState() bool { return k.loader != nil }

func (k handler[T]) read(s *State, e Entry) error {
	value := new(T)
	if err := json.Unmarshal(e.Value, value); err != nil {
		return fmt.Errorf("read record %q: %w", e.Key, err)
	}
	k.loader(s, e, value)
	return nil
}

func (k handler[T]) load(s *State, e Entry, value any) {
	typed, _ := value.(*T) // nil deletes
	k.loader(s, e, typed)
}

func (k handler[T]) encode(v View, key string, value any, reset bool) ([]byte, error) {
	var r Record[T]
	if !reset {
		var err error
		if r, _, err = Read[T](v, key); err != nil {
			return nil, err
		}
	}
	r.Value = *value.(*T)
	return r.Encode()
}
