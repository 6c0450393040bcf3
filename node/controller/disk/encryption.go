package disk

import (
	"context"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// EncryptionMonitor reports a disk that lacks the protection that the configuration requests.
type EncryptionMonitor struct {
	Requested bool
	Partition interface{ IsUnencrypted() bool }
	Lock      interface{ Method() *api.DiskUnlock }
}

// Reconcile implements [controller.Reconciler].
func (m EncryptionMonitor) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	switch lock := m.Lock.Method(); {
	case !m.Requested:
	case m.Partition.IsUnencrypted():
		return controller.Result{Conditions: condition.DiskNotEncrypted.New().List()}, nil
	case lock != nil && !lock.TPM && len(lock.Peers) == 0:
		return controller.Result{Conditions: condition.DiskKeyUnprotected.New().List()}, nil
	}
	return controller.Result{}, nil
}
