package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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

	// reserveBytes are set aside on a disk of at least minReserveDisk bytes, and freed when it is full. That lets the
	// ledger, Kubernetes and Helm accept the release that fixes it.
	reserveBytes   = 128 << 20
	minReserveDisk = 4 << 30
	// minRootBytes is the free space below which a disk is full.
	minRootBytes = 8 << 20
	// hangTimeout is how long a disk may complete no write before the node leaves its duties to others.
	hangTimeout = 20 * time.Second

	// latencySamples is the number of writes that are measured. A single write may be slow only because another process
	// kept the disk busy.
	latencySamples = 20
	// slowWriteThreshold is the limit for the median write. Etcd recommends 10 ms. K3s's masters exchange heartbeats
	// every 500 ms, and write to disk in between.
	slowWriteThreshold = 200 * time.Millisecond
)

// Disk passes if each file system with the node's data completes a synced write, and has free space. It is the agent's only
// write probe. Its other methods are safe for concurrent use, and never wait for the disk.
type Disk struct {
	Host Host
	// Dirs are the agent's state directory, and then K3s's directories, which need not exist.
	Dirs []string

	isFilling     map[uint64]bool // by device
	largestVolume string
	scannedAt     time.Time

	mu             sync.Mutex
	latencies      []time.Duration // the most recent ones
	pending        pendingWrite
	stateErr       error // of the last write to the state directory
	hasLackedSpace bool
}

// pendingWrite is the probe's write in progress, or zero.
type pendingWrite struct {
	dir    string
	device uint64
	// written is the device's counter, and since is when that last changed or the write began.
	written uint64
	since   time.Time
}

// Probe implements [Probe].
func (d *Disk) Probe(ctx context.Context, _ *site.Snapshot) health.Result {
	var causes condition.List
	var latency time.Duration
	isFilling := map[uint64]bool{}
	for i, dir := range d.Dirs {
		usage, err := d.Host.Usage(dir)
		_, isProbed := isFilling[usage.Device]
		isMissingK3sDir := i > 0 && errors.Is(err, fs.ErrNotExist)
		if isProbed || isMissingK3sDir {
			continue
		}
		causes = append(causes, WriteFailure(err))
		filling := d.checkSpace(ctx, dir, usage)
		elapsed, err := d.write(dir, usage, filling.IsZero())
		latency = max(latency, elapsed)
		isFilling[usage.Device] = !filling.IsZero()
		causes = append(causes, filling, WriteFailure(err))
	}
	d.isFilling = isFilling
	d.addLatency(latency)
	return health.ResultOf(causes...)
}

func (d *Disk) write(dir string, u Usage, hasSpace bool) (time.Duration, error) {
	written, _ := d.Host.BytesWritten(u.Device) // see stall
	d.mu.Lock()
	d.pending = pendingWrite{dir, u.Device, written, time.Now()}
	d.hasLackedSpace = d.hasLackedSpace || !hasSpace
	d.mu.Unlock()
	elapsed, err := d.Host.SyncWrite(dir)
	// Reserving is best effort, because not every file system can preallocate.
	switch {
	case !hasSpace && u.FreeBytes < minRootBytes && d.Host.IsExhausted(dir):
		_ = d.Host.Reserve(dir, 0)
		err = cmp.Or(err, fmt.Errorf("%s: %w", dir, syscall.ENOSPC)) // overwriting a block needs no space
	case hasSpace && u.Bytes >= minReserveDisk:
		_ = d.Host.Reserve(dir, reserveBytes)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = pendingWrite{}
	if dir == d.Dirs[0] {
		d.stateErr = err
	}
	return elapsed, err
}

// stall returns the directory of the probe's pending write, and for how long its disk has completed no write at all. On a
// slow disk the probe can wait for minutes behind others. A file system without a block device never counts, because
// nothing shows its progress.
func (d *Disk) stall() (dir string, duration time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pending.since.IsZero() {
		return "", 0
	}
	if written, err := d.Host.BytesWritten(d.pending.device); err != nil || written != d.pending.written {
		d.pending.written = written
		d.pending.since = time.Now()
	}
	return d.pending.dir, time.Since(d.pending.since)
}

// StalledFor returns how long one of the disks has completed neither the probe's write nor any other.
func (d *Disk) StalledFor() time.Duration {
	_, duration := d.stall()
	return duration
}

// IsHung reports whether the state directory's disk has stalled for so long that other nodes should take over.
func (d *Disk) IsHung() bool {
	dir, duration := d.stall()
	return dir == d.Dirs[0] && duration >= hangTimeout
}

// HasLackedSpace reports whether a disk has been filling since the agent started.
func (d *Disk) HasLackedSpace() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.hasLackedSpace
}

// Err returns the result of the last write to the state directory.
func (d *Disk) Err() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.stateErr
}

// Blockage returns a condition while the state directory's disk hangs or is full.
func (d *Disk) Blockage() condition.Condition {
	if d.IsHung() {
		return condition.DiskUnresponsive.New("timeout", hangTimeout)
	}
	if err := d.Err(); errors.Is(err, syscall.ENOSPC) {
		return WriteFailure(err)
	}
	return condition.Condition{}
}

func (d *Disk) checkSpace(ctx context.Context, dir string, u Usage) condition.Condition {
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
	return s.State.Policy.Kubernetes && s.IsMaster()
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
