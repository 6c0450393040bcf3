package disk

import (
	"context"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// EncryptionMonitor reports a disk that lacks the protection that the configuration requests.
type EncryptionMonitor struct {
	Requested bool
	Partition interface{ IsUnencrypted() bool }
}

// Reconcile implements [controller.Reconciler].
func (m EncryptionMonitor) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	if m.Requested && m.Partition.IsUnencrypted() {
		return controller.Result{Conditions: condition.DiskNotEncrypted.New().List()}, nil
	}
	return controller.Result{}, nil
}
