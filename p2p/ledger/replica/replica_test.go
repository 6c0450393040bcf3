package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

var errDisk = errors.New("no space left on device")

// brokenDisk fails while full is set. A failing Append writes half of its data.
type brokenDisk struct{ full bool }

func (d *brokenDisk) Append(f *os.File, b []byte) error {
	if d.full {
		_, _ = f.Write(b[:len(b)/2])
		return errDisk
	}
	_, err := f.Write(b)
	return err
}

func (d *brokenDisk) WriteFile(path string, b []byte) error {
	if d.full {
		return errDisk
	}
	return os.WriteFile(path, b, 0o600)
}

func mustOpen(t require.TestingT, dir string, disk Disk) *Replica {
	r, err := Open(dir, generations.Site{ID: "s"}, disk, &notify.Notifier{})
	require.NoError(t, err)
	return r
}

func testID(n int) decisions.TxnID {
	var id decisions.TxnID
	binary.BigEndian.PutUint64(id[8:], uint64(n))
	id[0] = 1 // never zero
	return id
}

func encodeCommand(t require.TestingT, author peer.ID, txn decisions.Txn) []byte {
	b, err := decisions.EncodeCommand(decisions.Command{Author: author, Txn: txn})
	require.NoError(t, err)
	return b
}

func testCommand(t require.TestingT, prev, index uint64) Command {
	return Command{
		Prev:  prev,
		Index: index,
		Data:  encodeCommand(t, "A", decisions.Txn{ID: testID(int(index))}.Set(fmt.Sprint("k", index%5), []byte{byte(index)})),
	}
}

// Under random disk errors and power cuts, a reopened replica has exactly the state that was last visible.
func TestReplica_NeverRegressesUnderDiskFaults(t *testing.T) {
	base := t.TempDir()
	run := 0
	rapid.Check(t, func(t *rapid.T) {
		run++
		dir := filepath.Join(base, fmt.Sprint(run))
		require.NoError(t, os.MkdirAll(dir, 0o700))
		disk := &brokenDisk{}
		r := mustOpen(t, dir, disk)
		want := decisions.NewState()
		index := uint64(0)
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			switch rapid.IntRange(0, 5).Draw(t, "step") {
			case 0:
				disk.full = !disk.full
			case 1: // power cut: nothing is closed properly
				require.NoError(t, r.Close())
				if rapid.Bool().Draw(t, "torn") {
					f, err := os.OpenFile(filepath.Join(dir, logFile), os.O_APPEND|os.O_WRONLY, 0)
					require.NoError(t, err)
					junk := encodeFrame([]Command{testCommand(t, index, index+9)})
					_, err = f.Write(junk[:rapid.IntRange(1, len(junk)-1).Draw(t, "length")])
					require.NoError(t, err)
					require.NoError(t, f.Close())
				}
				r = mustOpen(t, dir, disk)
			case 2:
				far := decisions.NewState()
				require.NoError(t, copyState(far, want))
				far.Apply(index+7, testCommand(t, 0, index+7).Data)
				if r.Install(far.Encode(), false) == nil {
					want, index = far, index+7
				}
			default:
				batch := []Command{testCommand(t, index, index+2), testCommand(t, index+2, index+3)}
				if err := r.Follow(batch); err == nil {
					for _, c := range batch {
						want.Apply(c.Index, c.Data)
					}
					index += 3
				} else {
					require.ErrorIs(t, err, errDisk)
					require.ErrorIs(t, r.Err(), errDisk)
				}
			}
			require.Equal(t, index, r.View().Index())
			require.Equal(t, want.Encode(), r.Encode())
		}
		require.NoError(t, r.Close())
	})
}

func copyState(to, from *decisions.State) error {
	s, err := decisions.Decode(from.Encode())
	if err == nil {
		*to = *s
	}
	return err
}

func TestReplica_AppliesRaftCommandsOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	disk := &brokenDisk{full: true}
	r := mustOpen(t, dir, disk)
	res := r.Apply([]Command{testCommand(t, 0, 3)})
	require.Equal(t, decisions.Committed, res[0].Outcome)
	require.ErrorIs(t, r.Err(), errDisk)
	require.Equal(t, uint64(3), r.View().Index())

	require.ErrorIs(t, r.Retry(), errDisk)
	disk.full = false
	require.NoError(t, r.Retry(), "an idle site commits nothing for days")
	r.Apply([]Command{testCommand(t, 0, 4), testCommand(t, 0, 4)}) // Raft's commands carry no prev, and may repeat
	require.NoError(t, r.Err())
	require.NoError(t, r.Close())
	require.Equal(t, uint64(4), mustOpen(t, dir, disk).View().Index())
}

func TestReplica_DetectsGapInStream(t *testing.T) {
	r := mustOpen(t, t.TempDir(), OSDisk{})
	require.NoError(t, r.Follow([]Command{testCommand(t, 0, 3)}))
	require.ErrorContains(t, r.Follow([]Command{testCommand(t, 4, 5)}), "follows 4")
	require.NoError(t, r.Follow([]Command{testCommand(t, 0, 3), testCommand(t, 3, 5)}), "known commands are skipped")
	require.NoError(t, r.Install(decisions.NewState().Encode(), false), "an older snapshot changes nothing")
	require.Equal(t, uint64(5), r.View().Index())
	batch, state := r.Since(3)
	require.Len(t, batch, 1)
	require.Nil(t, state)
	_, state = r.Since(4)
	require.NotNil(t, state, "an unknown index gets a snapshot")
	require.NoError(t, r.Close())
}

// With one snapshot per stream, ten members that never read would pin a hundred copies of the ledger in memory.
func TestReplica_SharesSnapshotBetweenLaggingFollowers(t *testing.T) {
	r := mustOpen(t, t.TempDir(), OSDisk{})
	index := uint64(0)
	commit := func(n int) {
		for range n {
			require.NoError(t, r.Follow([]Command{testCommand(t, index, index+1)}))
			index++
		}
	}
	commit(maxRecentCommands + 10)
	_, first := r.Since(0)
	commit(maxRecentCommands / 2)
	_, second := r.Since(1)
	require.Same(t, &first[0], &second[0])
	batch, state := r.Since(maxRecentCommands + 10)
	require.Nil(t, state)
	require.Len(t, batch, maxRecentCommands/2, "the rest follows")

	commit(maxRecentCommands)
	_, third := r.Since(0)
	require.NotSame(t, &first[0], &third[0], "there is a gap after the first command")
	s, err := decisions.Decode(third)
	require.NoError(t, err)
	require.Equal(t, index, s.Index())
	require.NoError(t, r.Close())
}

func TestReplica_CompactsLargeLog(t *testing.T) {
	dir := t.TempDir()
	r := mustOpen(t, dir, &brokenDisk{})
	value := make([]byte, decisions.MaxValueSize)
	for i := range uint64(64) {
		data := encodeCommand(t, "A", decisions.Txn{ID: testID(int(i))}.Set("k", value))
		require.NoError(t, r.Follow([]Command{{Prev: i, Index: i + 1, Data: data}}))
	}
	info, err := os.Stat(filepath.Join(dir, logFile))
	require.NoError(t, err)
	require.Less(t, info.Size(), int64(2*compactThreshold))
	want := r.Encode()
	require.NoError(t, r.Close())
	require.Equal(t, want, mustOpen(t, dir, &brokenDisk{}).Encode())
}

func TestReplica_ReportsCorruptFile(t *testing.T) {
	damage := func(file string, at int) func(dir string) {
		return func(dir string) {
			path := filepath.Join(dir, file)
			b, err := os.ReadFile(path)
			require.NoError(t, err)
			b[at] ^= 0xff
			require.NoError(t, os.WriteFile(path, b, 0o600))
		}
	}
	for name, tt := range map[string]struct {
		file   string
		damage func(string)
	}{
		"snapshot head": {snapshotFile, damage(snapshotFile, 0)},
		"snapshot body": {snapshotFile, damage(snapshotFile, 20)},
		"middle of log": {logFile, damage(logFile, frameHeaderSize+2)},
		"short snapshot": {
			snapshotFile,
			func(dir string) { require.NoError(t, os.Truncate(filepath.Join(dir, snapshotFile), 5)) },
		},
		"missing command": {logFile, func(dir string) {
			require.NoError(t, os.Remove(filepath.Join(dir, snapshotFile)))
		}},
	} {
		dir := t.TempDir()
		r := mustOpen(t, dir, OSDisk{})
		require.NoError(t, r.Follow([]Command{testCommand(t, 0, 1)}))
		require.NoError(t, r.WriteSnapshot(r.state))
		require.NoError(t, r.Follow([]Command{testCommand(t, 1, 2)}))
		require.NoError(t, r.Follow([]Command{testCommand(t, 2, 3)}))
		require.NoError(t, r.Close())
		tt.damage(dir)
		_, err := Open(dir, generations.Site{ID: "s"}, OSDisk{}, &notify.Notifier{})
		var corrupt *durable.CorruptError
		require.ErrorAs(t, err, &corrupt, name)
		require.Contains(t, corrupt.File, tt.file, name)
	}
	dir := t.TempDir()
	require.NoError(t, mustOpen(t, dir, OSDisk{}).WriteSnapshot(decisions.NewState()))
	_, err := Open(dir, generations.Site{ID: "other"}, OSDisk{}, &notify.Notifier{})
	require.ErrorContains(t, err, "belongs to")
}

func FuzzDecodeFrame(f *testing.F) {
	f.Add(encodeFrame([]Command{testCommand(f, 0, 1), testCommand(f, 1, 5)}))
	f.Add(binary.BigEndian.AppendUint32(nil, 9))
	f.Fuzz(func(t *testing.T, b []byte) {
		batch, size, err := decodeFrame(b)
		if err == nil {
			require.Equal(t, b[:size], encodeFrame(batch))
		}
	})
}

func TestReplica_ReportsReadErrorAsCorruption(t *testing.T) {
	dir := t.TempDir()
	// Reading a directory fails, like reading a bad sector.
	require.NoError(t, os.Mkdir(filepath.Join(dir, snapshotFile), 0o700))
	_, err := Open(dir, generations.Site{ID: "s"}, OSDisk{}, &notify.Notifier{})
	var damage *durable.CorruptError
	require.ErrorAs(t, err, &damage)
}
