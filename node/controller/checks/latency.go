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
	// latencyPause is between two writes, and latencyWrites how many count: a single one may have waited for a program that
	// writes a lot.
	latencyPause  = time.Minute
	latencyWrites = 10
	// slowWrite is what half of the writes may take. Etcd asks for 10 ms. K3s's masters hear of each other every 500 ms, and
	// each writes in between what it hears.
	slowWrite = 200 * time.Millisecond
)

// Latency says when the disk of a master is too slow for Kubernetes' data, as many SD cards are.
type Latency struct {
	// Write keeps a few bytes where Kubernetes has its data, and returns how long that took.
	Write func() (time.Duration, error)

	looked time.Time
	took   []time.Duration // the last ones
}

// Run writes from time to time.
func (l *Latency) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	if !s.State.Policy.Kubernetes || !s.State.Roles[s.Self].IsMaster() {
		l.took = nil
		return nil, nil
	}
	if time.Since(l.looked) >= latencyPause {
		l.looked = time.Now()
		if took, err := l.Write(); err == nil { // else K3s is not there yet, or others say what the disk has
			l.took = append(l.took, took)
			l.took = l.took[max(0, len(l.took)-latencyWrites):]
		}
	}
	if len(l.took) < latencyWrites {
		return nil, nil
	}
	typical := slices.Sorted(slices.Values(l.took))[latencyWrites/2]
	if typical < slowWrite {
		return nil, nil
	}
	return []string{fmt.Sprintf(
		"the disk of this master is too slow for Kubernetes: a small write takes %s, and etcd asks for 10ms. Masters lose each "+
			"other from that, and K3s restarts: use an SSD, or give the master's place to another machine",
		typical.Round(10*time.Millisecond))}, nil
}

// KeepIn returns what keeps a few bytes in a folder, as etcd keeps each change.
func KeepIn(dir string) func() (time.Duration, error) {
	return func() (took time.Duration, err error) {
		// One name, so that power cuts leave one file at most.
		f, err := os.OpenFile(filepath.Join(dir, ".muster-latency"), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
		if err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
		if _, err = f.Write(make([]byte, 4<<10)); err != nil {
			return 0, err
		}
		begun := time.Now()
		err = f.Sync()
		return time.Since(begun), err
	}
}
