package checks

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

const (
	// lowMemoryDivisor is the part of a machine's memory below which Linux begins to drop the programs that run, and to read
	// them from the disk again.
	lowMemoryDivisor = 16
	// lowMemoryGracePeriod is for how long that has to last: a pod that starts may need much for a moment.
	lowMemoryGracePeriod = 5 * time.Minute
)

// Memory reports a lasting memory shortage, such as that of a master with 1 GB.
type Memory struct {
	Host Host

	lowSince time.Time // zero while there is enough
}

// Info implements [controller.Controller].
func (*Memory) Info() controller.Info { return info("memory", "Reports a lasting shortage of memory.") }

// Reconcile reads the available memory.
func (m *Memory) Reconcile(_ context.Context, s *site.Snapshot) (condition.List, error) {
	total, free := m.Host.Memory()
	switch {
	case free >= total/lowMemoryDivisor:
		m.lowSince = time.Time{}
	case m.lowSince.IsZero():
		m.lowSince = time.Now()
	}
	if m.lowSince.IsZero() || time.Since(m.lowSince) < lowMemoryGracePeriod {
		return nil, nil
	}
	if isKubernetesMaster(s) {
		return condition.MasterMemoryLow.New("free_mib", free>>20, "total_mib", total>>20).List(), nil
	}
	return condition.MemoryLow.New("free_mib", free>>20, "total_mib", total>>20).List(), nil
}
