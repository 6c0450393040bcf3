package disk

import (
	"context"
	"time"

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

// Info implements [controller.Controller].
func (EncryptionMonitor) Info() controller.Info {
	return controller.Info{
		Name: "disk-encryption", Scope: controller.Member, Period: time.Minute,
		Description: "Reports a disk that is readable although the configuration requests encryption.",
	}
}

// Reconcile implements [controller.Controller].
func (m EncryptionMonitor) Reconcile(context.Context, *site.Snapshot) (condition.List, error) {
	switch lock := m.Lock.Method(); {
	case !m.Requested:
	case m.Partition.IsUnencrypted():
		return condition.DiskNotEncrypted.New().List(), nil
	case lock != nil && !lock.TPM && len(lock.Peers) == 0:
		return condition.DiskKeyUnprotected.New().List(), nil
	}
	return nil, nil
}
