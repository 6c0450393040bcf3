package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"github.com/stretchr/testify/require"
)

// failingMeta simulates a power cut by failing all metadata commits while fail is set.
type failingMeta struct {
	metadb.BoltMetaDB
	fail bool
}

func (m *failingMeta) CommitState(s types.PersistentState) error {
	if m.fail {
		return errors.New("the power is cut")
	}
	return m.BoltMetaDB.CommitState(s)
}

func TestLog_SurvivesPowerCutDuringSegmentRotation(t *testing.T) {
	for name, test := range map[string]struct {
		missing int64  // bytes at the end of the segment
		lost    uint64 // unacknowledged entries
	}{
		"before it is noted as full": {},
		"in the middle of its index": {missing: 40, lost: 1},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			log := hclog.NewNullLogger()
			entry := func(i uint64) *raft.Log {
				return &raft.Log{Index: i, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, 50_000)}
			}

			meta := &failingMeta{}
			w, err := wal.Open(dir, wal.WithMetaStore(meta), wal.WithSegmentSize(walSegmentSize), wal.WithLogger(log))
			require.NoError(t, err)
			meta.fail = true
			last := uint64(0)
			for err = w.StoreLog(entry(1)); err == nil; err = w.StoreLog(entry(last + 1)) {
				last++
			}
			require.ErrorIs(t, err, wal.ErrSealed)
			require.NoError(t, w.Close())
			segments, err := filepath.Glob(filepath.Join(dir, "*.wal"))
			require.NoError(t, err)
			require.Len(t, segments, 1)
			info, err := os.Stat(segments[0])
			require.NoError(t, err)
			require.NoError(t, os.Truncate(segments[0], info.Size()-test.missing))
			last -= test.lost

			// The power fails again after the copy is written, but before the metadata references it.
			meta = &failingMeta{fail: true}
			require.ErrorContains(t, unsealTail(dir, meta), "the power is cut")
			require.NoError(t, meta.Close())

			for range 2 {
				l, err := openWAL(dir, log)
				require.NoError(t, err)
				stored, err := l.LastIndex()
				require.NoError(t, err)
				require.Equal(t, last, stored)
				for range 30 { // more than a segment holds
					last++
					require.NoError(t, l.StoreLog(entry(last)))
				}
				for i := uint64(1); i <= last; i++ {
					var got raft.Log
					require.NoError(t, l.GetLog(i, &got), "entry %d", i)
					require.True(t, bytes.Equal(entry(i).Data, got.Data), "entry %d", i)
				}
				require.NoError(t, l.Close())
			}
		})
	}
}
