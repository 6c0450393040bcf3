package replica

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

const watermarkFile = "replica.watermark"

// position is the newest state that a replica has stored.
type position struct {
	Index uint64 `json:"index"`
	// Checksum identifies the command at Index. It is 0 if the state arrived as a snapshot.
	Checksum uint32 `json:"checksum,omitempty"`
	// Rebuilding is set from a repair until the replica is back at Index.
	Rebuilding bool `json:"rebuilding,omitempty"`
}

func positionAfter(c Command) position {
	return position{Index: c.Index, Checksum: crc32.Checksum(AppendCommands(nil, c), castagnoli)}
}

// positionAt returns the position of the state at index.
func (r *Replica) positionAt(index uint64) position {
	if n := len(r.recent); n > 0 && r.recent[n-1].Index == index {
		return positionAfter(r.recent[n-1])
	}
	return position{Index: index}
}

// raiseWatermark records that the files hold the state at p.
func (r *Replica) raiseWatermark(p position) error {
	old := r.watermark.Get()
	if p.Index == old.Index {
		p.Checksum = old.Checksum
	}
	if p.Index < old.Index {
		return nil
	}
	return r.watermark.Set(p)
}

// checkComplete returns a *durable.CorruptError unless the files that were read reach the watermark.
func (r *Replica) checkComplete() error {
	err := r.watermark.Load()
	if isNew := errors.Is(err, fs.ErrNotExist) && r.state.Index() == 0; err != nil && !isNew {
		return durable.AsCorrupt(filepath.Join(r.dir, watermarkFile), err)
	}
	if reached := r.watermark.Get(); r.state.Index() < reached.Index && !reached.Rebuilding {
		reason := fmt.Sprintf("the replica ends at index %d, but had reached %d", r.state.Index(), reached.Index)
		return &durable.CorruptError{File: r.log.Name(), Reason: reason}
	}
	return nil
}

// Exists reports whether dir has any file of a replica.
func Exists(dir string) bool {
	return slices.ContainsFunc([]string{snapshotFile, logFile, watermarkFile}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return err == nil
	})
}

// OpenOrRepair is like [Open], but moves damaged files aside. If they held entries, the replica is then rebuilding.
func OpenOrRepair(
	dir string, site generations.Site, disk Disk, changed *notify.Notifier, repairs repair.Journal,
) (*Replica, error) {
	r, err := Open(dir, site, disk, changed)
	corrupt, isCorrupt := errors.AsType[*durable.CorruptError](err)
	if !isCorrupt {
		return r, err
	}
	path := filepath.Join(dir, watermarkFile)
	watermark := durable.NewWatermark[position](path)
	if err := durable.AsCorrupt(path, watermark.Load()); err != nil && !durable.IsCorrupt(err) {
		return nil, err
	}
	damaged := []string{filepath.Join(dir, logFile), filepath.Join(dir, snapshotFile)}
	if corrupt.File == path {
		damaged = []string{path}
	}
	if err := repairs.Begin("the copy of the ledger", corrupt, damaged...); err != nil {
		return nil, err
	}
	reached := watermark.Get()
	reached.Rebuilding = true
	if err := watermark.Set(reached); err != nil {
		return nil, err
	}
	return Open(dir, site, disk, changed)
}

// IsRebuilding reports whether the replica has lost entries, and has not received them all again. Its view is empty
// meanwhile, because an older one would bring back removed users, revoked nodes and former roles.
func (r *Replica) IsRebuilding() bool { return r.rebuilding.Load() }

// Rebuild applies the commands of this node's Raft log that the replica had before it was damaged. The log must start
// at or before the replica's index. Its end may be uncommitted, so Rebuild does nothing unless the log has exactly the
// command that the replica had last.
func (r *Replica) Rebuild(log []Command) {
	r.mu.Lock()
	reached := r.watermark.Get()
	prev := r.state.Index()
	r.mu.Unlock()
	reached.Rebuilding = false
	for i, c := range log {
		c.Prev = prev
		prev = max(prev, c.Index)
		if positionAfter(c) == reached {
			r.Replay(log[:i+1])
			return
		}
	}
}

// Replay applies any number of committed commands from Raft's log.
func (r *Replica) Replay(log []Command) {
	for batch := range slices.Chunk(log, maxBatch) {
		r.Apply(batch)
	}
}
