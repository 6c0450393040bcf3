package checks

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

const (
	// A disk is filling with less than lowPercent free, until it has hysteresisPercent more than that. K3s evicts pods
	// at evictionPercent, and a large disk needs at most maxHeadroom bytes above that.
	lowPercent        = 15
	hysteresisPercent = 3
	evictionPercent   = 5
	maxHeadroom       = 10 << 30
	// volumeScanInterval is the time between two searches for the largest volume, which read every directory.
	volumeScanInterval = 10 * time.Minute
	volumeScanTimeout  = 5 * time.Second

	// latencySamples is the number of writes that are measured. A single write may be slow only because another process
	// kept the disk busy.
	latencySamples = 20
	// slowWriteThreshold is the limit for the median write. Etcd recommends 10 ms. K3s's masters exchange heartbeats
	// every 500 ms, and write to disk in between.
	slowWriteThreshold = 200 * time.Millisecond
)

// Disk passes if each file system with the node's data completes a synced write, and has room.
type Disk struct {
	Host Host
	// Dirs are the agent's state directory, and then K3s's directories, which need not exist.
	Dirs []string

	isFilling     map[uint64]bool // by device
	largestVolume string
	scannedAt     time.Time

	mu        sync.Mutex
	latencies []time.Duration // the most recent ones
}

// Probe implements [Probe].
func (d *Disk) Probe(ctx context.Context, _ *site.Snapshot) health.Result {
	var causes condition.List
	var latency time.Duration
	isFilling := map[uint64]bool{}
	for i, dir := range d.Dirs {
		usage, err := d.Host.Usage(dir)
		_, isProbed := isFilling[usage.Device]
		if isProbed || (i > 0 && errors.Is(err, fs.ErrNotExist)) {
			continue
		}
		if err != nil {
			return health.ResultOf(WriteFailure(err))
		}
		elapsed, err := d.Host.SyncWrite(dir)
		latency = max(latency, elapsed)
		filling := d.checkRoom(ctx, dir, usage)
		isFilling[usage.Device] = !filling.IsZero()
		causes = append(causes, filling, WriteFailure(err))
	}
	d.isFilling = isFilling
	d.addLatency(latency)
	return health.ResultOf(causes...)
}

func (d *Disk) checkRoom(ctx context.Context, dir string, u Usage) condition.Condition {
	var margin uint64
	if d.isFilling[u.Device] {
		margin = hysteresisPercent
	}
	minBytes := min(u.Bytes*lowPercent/100, u.Bytes*evictionPercent/100+maxHeadroom) + u.Bytes*margin/100
	var resource string
	var percent uint64
	switch {
	case u.FreeBytes < minBytes:
		resource = "space"
		percent = 100 * u.FreeBytes / u.Bytes
	case u.FreeInodes < u.Inodes*(lowPercent+margin)/100:
		resource = "inodes"
		percent = 100 * u.FreeInodes / u.Inodes
	default:
		return condition.Condition{}
	}
	if !d.isFilling[u.Device] || time.Since(d.scannedAt) >= volumeScanInterval {
		ctx, cancel := context.WithTimeout(ctx, volumeScanTimeout)
		defer cancel()
		d.largestVolume = d.Host.LargestVolume(ctx)
		d.scannedAt = time.Now()
	}
	return condition.DiskFilling.New("path", dir, "percent", percent, "resource", resource, "volume", d.largestVolume)
}

func (d *Disk) addLatency(latency time.Duration) {
	if latency == 0 { // no write has completed
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.latencies = append(d.latencies, latency)
	d.latencies = d.latencies[max(0, len(d.latencies)-latencySamples):]
}

// checkLatency reports a master whose disk is too slow for etcd, as many SD cards are.
func (d *Disk) checkLatency(s *site.Snapshot) condition.Condition {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !isKubernetesMaster(s) || len(d.latencies) < latencySamples {
		return condition.Condition{}
	}
	median := slices.Sorted(slices.Values(d.latencies))[latencySamples/2]
	if median < slowWriteThreshold {
		return condition.Condition{}
	}
	return condition.DiskTooSlow.New("latency", median.Round(10*time.Millisecond))
}

func isKubernetesMaster(s *site.Snapshot) bool {
	return s.State.Policy.Kubernetes && s.State.Roles[s.Self].IsMaster()
}

// WriteFailure returns the condition for the result of a write to the node's disk.
func WriteFailure(err error) condition.Condition {
	switch {
	case err == nil:
		return condition.Condition{}
	case errors.Is(err, syscall.ENOSPC):
		return condition.DiskFull.New("error", err)
	}
	return condition.StateWriteFailed.New("error", err)
}
