package checks

import (
	"context"
	"time"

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

	memory       memoryMonitor
	power        powerMonitor
	failingDisks []string
	queriedAt    time.Time
}

// Probe implements [Probe].
func (h *Hardware) Probe(ctx context.Context, s *site.Snapshot) health.Result {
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
