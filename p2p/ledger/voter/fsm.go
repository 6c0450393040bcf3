package voter

import (
	"bytes"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

// fsm adapts a replica to raft.FSM.
type fsm struct{ replica *replica.Replica }

var _ raft.BatchingFSM = fsm{}

// ApplyBatch implements raft.BatchingFSM, with one disk write per batch.
func (f fsm) ApplyBatch(logs []*raft.Log) []any {
	out := make([]any, len(logs))
	var batch []replica.Command
	var at []int
	for i, l := range logs {
		if l.Type == raft.LogCommand {
			batch = append(batch, replica.Command{Index: l.Index, Data: l.Data})
			at = append(at, i)
		}
	}
	if len(batch) == 0 {
		return out
	}
	for i, r := range f.replica.Apply(batch) {
		out[at[i]] = r
	}
	return out
}

// Apply implements raft.FSM.
func (f fsm) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// Snapshot implements raft.FSM. The replica may be ahead of Raft's applied index, because the follower stream is
// faster. Such a snapshot is safe: all of it is committed, and duplicate commands are skipped.
func (f fsm) Snapshot() (raft.FSMSnapshot, error) { return snapshot(f.replica.Encode()), nil }

// Restore implements raft.FSM.
func (f fsm) Restore(rc io.ReadCloser) error {
	defer rc.Close()
	b, err := io.ReadAll(io.LimitReader(rc, decisions.MaxSnapshotSize+1))
	if err != nil {
		return fmt.Errorf("restore ledger snapshot: %w", err)
	}
	if err := f.replica.Install(b, true); err != nil {
		return fmt.Errorf("restore ledger snapshot: %w", err)
	}
	return nil
}

// snapshot is an encoded state. It implements raft.FSMSnapshot.
type snapshot []byte

// Persist implements raft.FSMSnapshot.
func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := io.Copy(sink, bytes.NewReader(s)); err != nil {
		_ = sink.Cancel() // the write error is more useful
		return fmt.Errorf("write ledger snapshot: %w", err)
	}
	return sink.Close()
}

// Release implements raft.FSMSnapshot.
func (s snapshot) Release() {}
