package roles

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
)

// recordKinds lists every kind of record with its authorization rule, validation and effect on the State. Other keys
// cannot be proposed. ReadState loads records in this order, so members must precede removals and revocations.
var recordKinds = []recordKind{
	{KeyGenesis, byNobody, permanent, handler[Genesis]{}}, // readSite reads it, and the policy
	{KeyPolicy, byMaster, permanent, handler[Policy]{validate: checkPolicy}},
	{KeySettings, byCoordinatorOrMaster, permanent, handler[Settings]{checkSettings, loadSettings}},
	{KeyFeature, byCoordinator, permanent, handler[Feature]{validate: checkFeature}},
	{KeyMergeGracePeriod, byCoordinator, deletable, handler[MergeGracePeriod]{validate: checkMergeGracePeriod}},
	{KeyMerge, byMaster, permanent, handler[Merge]{validate: checkMerge}},
	{PrefixMerged, byCoordinator, deletable, handler[Merge]{validate: checkMerged}},
	{PrefixRecovery, byNobody, permanent, handler[json.RawMessage]{}},  // ledger.Recovery
	{PrefixPromotion, byNobody, deletable, handler[json.RawMessage]{}}, // added by the coordinator's ledger
	{PrefixConfirmation, byMaster, permanent, handler[Confirmation]{validate: checkConfirmation}},

	{KeyEnrolment, byMaster, permanent, handler[Enrolment]{validate: checkEnrolment}},
	{PrefixMember, byCoordinatorOrOwner, deletable, handler[MemberRecord]{checkMember, loadMember}},
	{PrefixApproval, byCoordinatorOrMaster, deletable, handler[Approval]{validate: checkApproval}},
	{PrefixRemoved, byCoordinator, permanent, handler[Removed]{checkRemoved, loadRemoved}},
	{PrefixRevoked, byMaster, permanent, handler[Revoked]{checkRevoked, loadRevoked}},
	{PrefixDisk, byOwner, permanent, handler[Disk]{validate: checkDisk}},

	{KeyCounter, byCoordinator, permanent, handler[Counter]{checkCounter, loadCounter}},
	{PrefixAddress, byCoordinator, permanent, handler[Address]{checkAddress, loadAddress}},
	{PrefixName, byCoordinator, deletable, handler[Name]{checkName, loadName}},
	{PrefixRole, byCoordinator, deletable, handler[RoleRecord]{checkRole, loadRole}},
	{PrefixTaints, byCoordinator, deletable, handler[Taints]{validate: checkTaints}},

	{KeyEpoch, byInitNode, permanent, handler[Epoch]{checkEpoch, loadEpoch}},
	{KeyReplacement, byCoordinator, deletable, handler[Replacement]{checkReplacement, loadReplacement}},
	{KeyReassignments, byCoordinator, deletable, handler[Reassignments]{checkReassignments, loadReassignments}},
	{KeyTiebreaker, byCoordinator, deletable, handler[Tiebreaker]{checkTiebreaker, loadTiebreaker}},
	{KeyRestore, byMaster, permanent, handler[Restore]{checkRestore, loadRestore}},
	{PrefixRequest, byRequester, deletable, handler[RequestRecord]{checkRequest, loadRequest}},
	{PrefixVolumes, byCoordinatorOrMaster, deletable, handler[LostVolumes]{validate: checkLostVolumes}},

	{KeyRollout, byAnyMember, permanent, handler[rollout.State]{validate: checkRollout}},
	{KeyConfiguration, byMaster, permanent, handler[Configuration]{validate: checkConfiguration}},
	{KeyFleet, byMaster, permanent, handler[Fleet]{validate: checkFleet}},
	{KeyVIP, byCoordinatorOrMaster, deletable, handler[VIP]{validate: checkVIP}},
	{PrefixSecret, byCoordinatorOrMaster, deletable, handler[Sealed]{validate: checkSecret}},
	{KeySnapshotKey, byCoordinatorOrMaster, permanent, handler[SnapshotKey]{validate: checkSnapshotKey}},
	{PrefixDNS, byMaster, deletable, handler[DNS]{validate: checkDNS}},
	{PrefixUser, byMaster, deletable, handler[User]{validate: checkUser}},
	{PrefixFormerUser, byMaster, deletable, handler[FormerUser]{validate: checkFormerUser}},
}

// recordKind is one row of recordKinds.
type recordKind struct {
	key       string // exact, or a prefix that ends in a slash
	proposer  proposer
	deletable bool // by the same proposer
	recordHandler
}

const permanent, deletable = false, true

// readLenient loads an entry into s, and tolerates some records that a newer version encoded incompatibly. It skips an
// unreadable per-node record, which does not affect other nodes. Removals and revocations need only their key. All
// addresses must be readable.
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

// proposer is the authorization rule for a kind of record.
type proposer int

const (
	byNobody              proposer = iota // written only by genesis or a recovery
	byCoordinator                         // the planner, on the coordinator
	byMaster                              // a user, through a master
	byCoordinatorOrOwner                  // the coordinator; the node that the key names, once the record exists
	byCoordinatorOrMaster                 // the coordinator or a master: secrets that all masters hold
	byRequester                           // the coordinator, a master, or the node that the key names
	byInitNode                            // the coordinator; the init node for its CA hash; a restoring master (see checkEpoch)
	byAnyMember                           // any member, as limited by checkRollout
	byOwner                               // only the node that the key names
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

// recordHandler is the type-erased interface of handler.
type recordHandler interface {
	// normalize returns the canonical encoding of the known fields in text plus the unknown fields in unknown.
	normalize(text, unknown []byte) ([]byte, error)
	// check returns an error if next may not replace old.
	check(p Proposal, old, next Entry) error
	// affectsState reports whether records of this kind are part of a State.
	affectsState() bool
	// read decodes an entry and loads it into s.
	read(s *State, e Entry) error
	// load loads a pointer to a decoded record into s. A nil value deletes the record.
	load(s *State, e Entry, value any)
	// encode encodes a record. It preserves the unknown fields of the current record in v, unless reset is set.
	encode(v View, key string, value any, reset bool) ([]byte, error)
}

// handler implements recordHandler for records of type T.
type handler[T any] struct {
	// validate returns an error for an invalid change. It is nil for kinds that cannot be proposed.
	validate func(change[T]) error
	// loader adds a record to a State, or deletes it if the record is nil. It is nil for kinds that no planner reads.
	loader func(*State, Entry, *T)
}

// change is the change to one record in a proposal.
type change[T any] struct {
	Proposal
	key      string
	node     NodeID // the node in the key, if any
	value    []byte
	created  bool // the record did not exist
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
		return fmt.Errorf("record %q: %w", next.Key, err)
	}
	if !c.created {
		if err := json.Unmarshal(old.Value, &c.old); err != nil {
			return fmt.Errorf("current record %q: %w", next.Key, err)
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
