package disk

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// KeyRecorder stores the disk's encrypted recovery key in the ledger. The owner can then get it from any other machine
// if this one does not boot.
type KeyRecorder struct {
	controller.Env

	RecoveryKey string // the file, if the disk is encrypted
}

// Reconcile writes the record once.
func (r *KeyRecorder) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	text, err := os.ReadFile(r.RecoveryKey)
	if errors.Is(err, fs.ErrNotExist) {
		return controller.Result{}, nil
	}
	if err != nil {
		return controller.Result{}, err
	}
	record, _, err := roles.Read[roles.Disk](s.View, roles.DiskKey(s.Self))
	switch stored := record.Value.RecoveryKey; {
	case err != nil, stored == string(text):
		return controller.Result{}, err
	case stored != "", len(text) > roles.MaxRecoveryKeySize:
		return controller.Result{Conditions: condition.RecoveryKeyNotStored.New("path", r.RecoveryKey).List()}, nil
	}
	record.Value.RecoveryKey = string(text)
	_, err = site.Commit(ctx, r.Ledger, roles.DiskKey(s.Self), record, decisions.Txn{})
	return controller.Result{}, err
}

// RecoveryKeyLocation returns where the recovery key of this machine's disk is stored.
func RecoveryKeyLocation(s *site.Snapshot) api.RecoveryKeyLocation {
	record, _, err := roles.Read[roles.Disk](s.View, roles.DiskKey(s.Self))
	if err != nil || record.Value.RecoveryKey == "" || s.IsSingleNode() {
		return api.RecoveryKeyOnNode
	}
	return api.RecoveryKeyInSite
}
