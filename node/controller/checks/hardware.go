package checks

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// smartInterval is the time between two queries of the disks' own assessment.
const smartInterval = time.Hour

// Hardware fails on the signs of a coming outage: a worn or slow disk, low memory and a weak power supply.
type Hardware struct {
	Host Host
	Disk *Disk

	memory            memoryMonitor
	power             powerMonitor
	failingDisks      []string
	queriedAt         time.Time
	cpuTime, idleTime uint64 // at the last probe
	usage             atomic.Pointer[api.Usage]
}

// Probe implements [Probe].
func (h *Hardware) Probe(ctx context.Context, s *site.Snapshot) health.Result {
	h.measureUsage()
	if time.Since(h.queriedAt) >= smartInterval {
		h.failingDisks = h.Host.FailingDisks(ctx)
		h.queriedAt = time.Now()
	}
	var causes condition.List
	for _, device := range h.failingDisks {
		causes = append(causes, condition.DiskFailing.New("device", device))
	}
	return health.ResultOf(append(causes, h.Disk.checkLatency(s), h.memory.check(h.Host, s), h.power.check(h.Host))...)
}

func (h *Hardware) measureUsage() {
	total, idle := h.Host.CPUTime()
	usage := api.Usage{CPU: percentUsed(total-h.cpuTime, idle-h.idleTime), Memory: percentUsed(h.Host.Memory())}
	h.cpuTime = total
	h.idleTime = idle
	for _, dir := range h.Disk.Dirs {
		disk, _ := h.Host.Usage(dir) // the disks check reports errors
		usage.Disk = max(usage.Disk, percentUsed(disk.Bytes, disk.FreeBytes))
	}
	h.usage.Store(&usage)
}

func percentUsed(total, free uint64) uint8 {
	return uint8(100 * (total - min(free, total)) / max(total, 1))
}
