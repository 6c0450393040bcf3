package voter

import (
	"bytes"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

// fsm shows the replica to Raft.
type fsm struct{ replica *replica.Replica }

var _ raft.BatchingFSM = fsm{}

// ApplyBatch implements raft.BatchingFSM: one write to disk for what Raft
// committed together.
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

// Snapshot implements raft.FSM. The copy may be ahead of what Raft has applied
// here (the follower stream is faster); a snapshot that holds more than its
// index says is sound, because everything in it is committed and what comes
// twice is skipped.
func (f fsm) Snapshot() (raft.FSMSnapshot, error) { return Snapshot(f.replica.Encode()), nil }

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

// Snapshot is an encoded state, as Raft keeps it.
type Snapshot []byte

// Persist implements raft.FSMSnapshot.
func (s Snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := io.Copy(sink, bytes.NewReader(s)); err != nil {
		_ = sink.Cancel() // the first error says more
		return fmt.Errorf("write ledger snapshot: %w", err)
	}
	return sink.Close()
}

// Release implements raft.FSMSnapshot.
func (s Snapshot) Release() {}
