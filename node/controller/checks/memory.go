package checks

import (
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
)

const (
	// lowMemoryDivisor sets the fraction of available memory below which Linux starts to thrash, evicting and rereading
	// the pages of running binaries.
	lowMemoryDivisor = 16
	// lowMemoryGracePeriod is how long a shortage must last, because a starting pod may briefly need a lot of memory.
	lowMemoryGracePeriod = 5 * time.Minute
)

// memoryMonitor reports a lasting memory shortage, such as that of a master with 1 GB.
type memoryMonitor struct {
	lowSince time.Time // zero while there is enough
}

func (m *memoryMonitor) check(host Host, s *site.Snapshot) condition.Condition {
	total, free := host.Memory()
	switch {
	case free >= total/lowMemoryDivisor:
		m.lowSince = time.Time{}
	case m.lowSince.IsZero():
		m.lowSince = time.Now()
	}
	if m.lowSince.IsZero() || time.Since(m.lowSince) < lowMemoryGracePeriod {
		return condition.Condition{}
	}
	if isKubernetesMaster(s) {
		return condition.MasterMemoryLow.New("free_mib", free>>20, "total_mib", total>>20)
	}
	return condition.MemoryLow.New("free_mib", free>>20, "total_mib", total>>20)
}
