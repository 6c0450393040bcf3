package checks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/site"
)

const (
	// latencyProbeInterval is between two writes, and latencySamples how many count: a single one may have waited for a program that
	// writes a lot.
	latencyProbeInterval = time.Minute
	latencySamples       = 10
	// slowWriteThreshold is what half of the writes may take. Etcd asks for 10 ms. K3s's masters hear of each other every 500 ms, and
	// each writes in between what it hears.
	slowWriteThreshold = 200 * time.Millisecond
)

// Latency says when the disk of a master is too slow for Kubernetes' data, as many SD cards are.
type Latency struct {
	// Probe keeps a few bytes where Kubernetes has its data, and returns how long that took.
	Probe func() (time.Duration, error)

	lastProbe time.Time
	samples   []time.Duration // the last ones
}

// Run writes from time to time.
func (l *Latency) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	if !s.State.Policy.Kubernetes || !s.State.Roles[s.Self].IsMaster() {
		l.samples = nil
		return nil, nil
	}
	if time.Since(l.lastProbe) >= latencyProbeInterval {
		l.lastProbe = time.Now()
		if elapsed, err := l.Probe(); err == nil { // else K3s is not there yet, or others say what the disk has
			l.samples = append(l.samples, elapsed)
			l.samples = l.samples[max(0, len(l.samples)-latencySamples):]
		}
	}
	if len(l.samples) < latencySamples {
		return nil, nil
	}
	median := slices.Sorted(slices.Values(l.samples))[latencySamples/2]
	if median < slowWriteThreshold {
		return nil, nil
	}
	return []string{fmt.Sprintf(
		"the disk of this master is too slow for Kubernetes: a small write takes %s, and etcd asks for 10ms. Masters lose each "+
			"other from that, and K3s restarts: use an SSD, or give the master's place to another machine",
		median.Round(10*time.Millisecond))}, nil
}

// FsyncProbe returns what keeps a few bytes in a folder, as etcd keeps each change.
func FsyncProbe(dir string) func() (time.Duration, error) {
	return func() (elapsed time.Duration, err error) {
		// One name, so that power cuts leave one file at most.
		f, err := os.OpenFile(filepath.Join(dir, ".muster-latency"), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
		if err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
		if _, err = f.Write(make([]byte, 4<<10)); err != nil {
			return 0, err
		}
		start := time.Now()
		err = f.Sync()
		return time.Since(start), err
	}
}
