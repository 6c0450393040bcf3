package disk

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// mountRetryInterval is the pause after a failure, which may have come at the end of a long check or copy.
const mountRetryInterval = time.Minute

// DataMounter mounts the data disk, and holds K3s back until then.
type DataMounter struct {
	controller.Env

	Config config.DataDisk
	// Disk is nil on a machine whose disks Muster does not manage.
	Disk DataDisk

	problem  atomic.Pointer[condition.Condition] // nil until the first run has ended
	failedAt time.Time
}

// DataDisk is the machine's data disk; *datadisk.Manager implements it.
type DataDisk interface {
	Ensure(ctx context.Context, path, device string) (condition.Condition, error)
}

// Reconcile implements [controller.Reconciler].
func (m *DataMounter) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	if m.Disk == nil {
		return controller.Result{}, nil
	}
	if time.Since(m.failedAt) >= mountRetryInterval {
		problem, err := m.Disk.Ensure(ctx, m.Config.Path, m.Config.Device)
		if err != nil {
			problem = condition.DataDiskFailed.New("error", err)
			m.failedAt = time.Now()
		}
		if previous := m.problem.Swap(&problem); previous == nil || !previous.Equal(problem) {
			m.Changed()
		}
	}
	result := controller.Result{Conditions: m.problem.Load().List()}
	if !m.K3sBlockedReason().IsZero() {
		result.Next = controller.ProbeInterval
	}
	return result, nil
}

// K3sBlockedReason returns why no pod may start yet, if there is a reason. It is safe for concurrent use.
func (m *DataMounter) K3sBlockedReason() condition.Condition {
	switch problem := m.problem.Load(); {
	case m.Disk == nil:
	case problem == nil:
		return condition.TypeNodeStarting.Pending("The node is looking for a data disk, or preparing it.")
	case problem.Code.Severity() == condition.Error:
		return *problem
	}
	return condition.Condition{}
}
