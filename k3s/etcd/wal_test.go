package etcd

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// follower is the WAL of a real etcd 3.6.8, one of two members. Its last write was acknowledged but is not marked as
// committed. committed is the same WAL after etcd's own package appended the commit.
var follower, committed = filepath.Join("testdata", "follower.wal"), filepath.Join("testdata", "committed.wal")

const first = "member/wal/0000000000000000-0000000000000000.wal"

func read(t *testing.T, path string) []byte {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return text
}

// writeWAL returns an etcd data directory with these files.
func writeWAL(t *testing.T, files map[string][]byte) string {
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "member/wal"), 0o700))
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), text, 0o600))
	}
	return dir
}

func TestCommitAll_MatchesEtcdsOwnOutput(t *testing.T) {
	padding := make([]byte, 4096)
	dir := writeWAL(t, map[string][]byte{first: append(read(t, follower), padding...)})
	marked, err := CommitAll(dir)
	require.NoError(t, err)
	require.EqualValues(t, 1, marked)
	require.Equal(t, read(t, committed), read(t, filepath.Join(dir, first)))

	marked, err = CommitAll(dir)
	require.NoError(t, err)
	require.Zero(t, marked)
}

// The agent runs commands all the time, and each inherits its open files until exec.
func TestCommitAll_SucceedsWhileProcessesStart(t *testing.T) {
	systemtest.KeepForking(t)
	for range 100 {
		_, err := CommitAll(writeWAL(t, map[string][]byte{first: read(t, follower)}))
		require.NoError(t, err)
	}
}

func TestCommitAll_ResumesAfterPowerCut(t *testing.T) {
	before, after := read(t, follower), read(t, committed)
	cut := func(length, grown int) {
		dir := writeWAL(t, map[string][]byte{first: append(after[:length:length], make([]byte, grown-length)...)})
		_, err := CommitAll(dir)
		require.NoError(t, err, "cut behind %d of %d bytes", length-len(before), grown-len(before))
		require.Equal(t, after, read(t, filepath.Join(dir, first)))
	}
	for length := len(before); length <= len(after); length++ {
		cut(length, length)
	}
	cut(len(after)/sectorSize*sectorSize, len(after)) // the file has grown, and its last sector was not written
}

func TestCommitAll_HandlesMultipleSegments(t *testing.T) {
	dir := writeWAL(t, map[string][]byte{first: read(t, follower)})
	sum, err := prepareAppend(filepath.Join(dir, first))
	require.NoError(t, err)

	// With a tiny segment size, the next write starts a second segment that has a state and no entries.
	segmentSize := wal.SegmentSizeBytes
	wal.SegmentSizeBytes = 1
	err = appendState(dir, sum.state)
	wal.SegmentSizeBytes = segmentSize
	require.NoError(t, err)
	require.FileExists(t, filepath.Join(dir, fmt.Sprintf("member/wal/%016x-%016x.wal", 1, sum.last+1)))
	text := read(t, filepath.Join(dir, first))

	marked, err := CommitAll(dir)
	require.NoError(t, err)
	require.EqualValues(t, 1, marked)
	require.Equal(t, text, read(t, filepath.Join(dir, first)))
	require.NoError(t, Check(dir))
}

func TestCommitAll_DoesNotMistakeACorruptRecordForATornOne(t *testing.T) {
	text := read(t, follower)
	// The second record is the metadata. Its data field follows the type and the checksum; make it overrun the record.
	record := text[24:]
	_, n := binary.Uvarint(record[3:])
	require.EqualValues(t, 0x1a, record[3+n], "tag of the data field")
	record[4+n] = 0x7f
	dir := writeWAL(t, map[string][]byte{first: text})
	_, err := CommitAll(dir)
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorIs(t, Check(dir), ErrCorrupt)
	require.Equal(t, text, read(t, filepath.Join(dir, first)))
}

func TestCommitAll_LeavesCorruptOrLockedWALUnchanged(t *testing.T) {
	text := read(t, follower)
	text[len(text)/2] ^= 1
	dir := writeWAL(t, map[string][]byte{first: text})
	_, err := CommitAll(dir)
	require.ErrorIs(t, err, ErrCorrupt)
	require.Equal(t, text, read(t, filepath.Join(dir, first)))

	dir = writeWAL(t, map[string][]byte{first: read(t, follower)})
	etcd, err := os.OpenFile(filepath.Join(dir, first), os.O_RDWR, 0)
	require.NoError(t, err)
	defer etcd.Close()
	require.NoError(t, unix.FcntlFlock(etcd.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}))
	_, err = CommitAll(dir)
	require.ErrorIs(t, err, ErrRunning)
	require.Equal(t, read(t, follower), read(t, filepath.Join(dir, first)))
}

func FuzzLog(f *testing.F) {
	for _, path := range []string{follower, committed} {
		text, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		dir := writeWAL(t, map[string][]byte{first: text})
		_ = Check(dir) // it must not panic
		if marked, err := CommitAll(dir); err != nil || marked == 0 {
			return
		}
		var sum walSummary
		require.NoError(t, sum.checkFile(filepath.Join(dir, first), false))
		require.Equal(t, sum.last, sum.state.Commit)
	})
}

// No checksum covers a record's type, and etcd exits if it meets an unknown one or a gap between entries.
func TestCheck_RejectsRecordWithDamagedType(t *testing.T) {
	intact := read(t, committed)
	// typeOffsets locates the records of each type: after the length come the tag of the type's field, and the type.
	typeOffsets := map[int64][]int{}
	for offset := 0; offset < len(intact); {
		recordType := int64(intact[offset+9])
		typeOffsets[recordType] = append(typeOffsets[recordType], offset+9)
		size := int(binary.LittleEndian.Uint32(intact[offset:]))
		offset += 8 + (size+7)&^7
	}
	for name, c := range map[string]struct{ from, to int64 }{
		"unknown type":        {wal.EntryType, 0},
		"entry becomes state": {wal.EntryType, wal.StateType},
		"state becomes ID":    {wal.StateType, wal.MetadataType},
		"ID becomes state":    {wal.MetadataType, wal.StateType},
	} {
		text := bytes.Clone(intact)
		text[typeOffsets[c.from][0]] = byte(c.to)
		require.ErrorIs(t, Check(writeWAL(t, map[string][]byte{first: text})), ErrCorrupt, name)
	}
}

// A WAL that is behind its database has lost acknowledged entries, and etcd may not notice.
func TestCheck_RejectsWALBehindDatabase(t *testing.T) {
	dir := writeWAL(t, map[string][]byte{first: read(t, committed)})
	require.NoError(t, Check(dir))
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "member/snap"), 0o700))
	for applied, damaged := range map[uint64]bool{7: false, 8: false, 9: true} { // the log has 8 entries
		path := filepath.Join(dir, "member/snap/db")
		require.NoError(t, os.RemoveAll(path))
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true})
		require.NoError(t, err)
		require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
			meta, err := tx.CreateBucket([]byte("meta"))
			if err != nil {
				return err
			}
			return meta.Put([]byte("consistent_index"), binary.BigEndian.AppendUint64(nil, applied))
		}))
		require.NoError(t, db.Close())
		require.Equal(t, damaged, errors.Is(Check(dir), ErrCorrupt), "entry %d is applied", applied)
	}
	require.NoError(t, os.Truncate(filepath.Join(dir, first), 0))
	require.ErrorIs(t, Check(dir), ErrTruncated)
}
