package disk

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"reflect"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// KeyRecorder stores the disk's public keys and its encrypted recovery key in the ledger. The record tells other machines
// which disks they may help to unlock, and lets the owner get the recovery key from any of them if this one does not boot.
type KeyRecorder struct {
	controller.Env

	RecoveryKey string // the file, if the disk is encrypted
	Disk        LocalDisk
}

// LocalDisk is this machine's disk. *PeerUnlock implements it.
type LocalDisk interface {
	// Claim returns the public keys of the disk's lock with their proof. It is zero until the lock has been read, and
	// if the disk is not encrypted.
	Claim() roles.Disk
	// Identity returns the same keys, even if they could not be signed.
	Identity() unlock.Identity
}

// Reconcile writes the record once, and again when the disk gets a new lock. Values that it cannot read are kept.
func (r *KeyRecorder) Reconcile(ctx context.Context, s *site.Snapshot) (result controller.Result, err error) {
	record, _, err := roles.Read[roles.Disk](s.View, roles.DiskKey(s.Self))
	if err != nil {
		return result, err
	}
	before := record.Value
	switch text, err := os.ReadFile(r.RecoveryKey); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return result, err
	case before.RecoveryKey == string(text):
	case before.RecoveryKey == "" && len(text) <= roles.MaxRecoveryKeySize:
		record.Value.RecoveryKey = string(text)
	default:
		result.Conditions = condition.RecoveryKeyNotStored.New("path", r.RecoveryKey).List()
	}
	// Signatures are randomised, so only the keys are compared.
	if own := r.Disk.Claim(); own.SigningKey != nil && !identityOf(own).Equal(identityOf(before)) {
		record.Value.SigningKey, record.Value.SealingKey, record.Value.Proof = own.SigningKey, own.SealingKey, own.Proof
	}
	if reflect.DeepEqual(record.Value, before) {
		return result, nil
	}
	_, err = site.Commit(ctx, r.Ledger, roles.DiskKey(s.Self), record, decisions.Txn{})
	return result, err
}

// lockOf returns the identity of a node's disk lock. It fails Validate if the node has none.
func lockOf(s *site.Snapshot, id roles.NodeID) unlock.Identity { return identityOf(s.Disks[id]) }

func identityOf(r roles.Disk) unlock.Identity {
	return unlock.Identity{Sign: r.SigningKey, Seal: r.SealingKey}
}

// revokedLocks returns the lock IDs of revoked nodes. Ownership proofs for these locks cannot be trusted: whoever
// steals a machine has its TPM, and can sign a proof that assigns its lock to any other node, before or after the
// revocation.
func revokedLocks(v roles.View) map[string]bool {
	revoked := map[string]bool{}
	for _, e := range v.List(roles.PrefixRevoked) {
		if disk, exists, err := roles.Read[roles.Disk](v, roles.DiskKey(e.Node())); err == nil && exists {
			revoked[identityOf(disk.Value).ID()] = true
		}
	}
	return revoked
}

// RecoveryKeyLocation returns where the recovery key of this machine's disk is stored.
func RecoveryKeyLocation(s *site.Snapshot) api.RecoveryKeyLocation {
	if s.Disks[s.Self].RecoveryKey == "" || s.IsSingleNode() {
		return api.RecoveryKeyOnNode
	}
	return api.RecoveryKeyInSite
}
