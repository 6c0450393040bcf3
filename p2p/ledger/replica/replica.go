// Package replica stores a node's copy of the committed ledger state, in memory and on disk. State is persisted before
// it becomes visible, so it never regresses, even after a power cut. A watermark extends that to files that are
// damaged or reverted. The caller authenticates the source of the commands.
package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

const (
	snapshotFile  = "replica.snapshot"
	logFile       = "replica.log"
	snapshotMagic = "MUSTERC1"

	// compactThreshold is the log size in bytes above which the replica writes a snapshot. The state is a few hundred
	// kB, so with one snapshot per MiB of log, snapshots cause less flash wear than the log itself.
	compactThreshold = 1 << 20

	// maxRecentCommands is how many commands are cached for followers that were briefly disconnected. A follower that
	// lags further gets a snapshot.
	maxRecentCommands = 512
	maxRecentBytes    = 2 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Command is a command with its log position. Prev is the index of the preceding command. Raft indices have gaps for
// elections and configuration changes, so a follower needs Prev to detect a lost command.
type Command struct {
	Prev, Index uint64
	Data        []byte
}

// Replica is this node's copy of the committed state, in memory and on disk. It receives commands from Raft, the
// follower stream or both, and applies each once, in order. State is synced to disk before it becomes visible.
type Replica struct {
	dir  string
	site generations.Site
	disk Disk

	changed    *notify.Notifier
	current    atomic.Pointer[decisions.View]
	rebuilding atomic.Bool

	errMu       sync.Mutex
	reportedErr error // see Err

	mu          sync.Mutex
	state       *decisions.State
	log         *os.File
	logSize     int64
	watermark   *durable.Watermark[position]
	stale       bool // the on-disk log lacks commands that are in memory
	writeErr    error
	recent      []Command
	recentBytes int // of the commands in recent
	// snapshot caches the encoded state at snapshotIndex for lagging followers.
	snapshot      []byte
	snapshotIndex uint64
}

// Disk abstracts writes, so that tests can inject faults.
type Disk interface {
	Append(f *os.File, b []byte) error
	WriteFile(path string, b []byte) error
}

type OSDisk struct{}

func (OSDisk) Append(f *os.File, b []byte) error {
	if _, err := f.Write(b); err != nil {
		return err
	}
	return f.Sync()
}

func (OSDisk) WriteFile(path string, b []byte) error { return durable.WriteFile(path, b, 0o600) }

// Open loads the replica in dir, or creates an empty one. It returns a *durable.CorruptError for a corrupt file. A torn
// final write to the log is not corruption, because that write never became visible.
func Open(dir string, site generations.Site, disk Disk, changed *notify.Notifier) (*Replica, error) {
	r := &Replica{dir: dir, site: site, disk: disk, changed: changed}
	r.watermark = durable.NewWatermark[position](filepath.Join(dir, watermarkFile))
	if err := r.readSnapshot(); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, logFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open ledger replica: %w", durable.AsCorrupt(filepath.Join(dir, logFile), err))
	}
	r.log = f
	if err := r.replay(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	// The log may be new, or end in a write that a crash interrupted before its sync.
	if r.writeErr = errors.Join(f.Sync(), durable.Sync(dir)); r.writeErr == nil {
		r.writeErr = r.raiseWatermark(r.positionAt(r.state.Index()))
	}
	r.stale = r.writeErr != nil
	r.publish()
	return r, nil
}

func (r *Replica) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.Close()
}

func (r *Replica) View() decisions.View { return *r.current.Load() }

// Err returns the error that prevents the replica from being written, if any. It does not wait for a write in progress,
// but then repeats its previous result.
func (r *Replica) Err() error {
	r.errMu.Lock()
	defer r.errMu.Unlock()
	if r.mu.TryLock() {
		r.reportedErr = r.writeErr
		r.mu.Unlock()
	}
	return r.reportedErr
}

// Retry retries a failed write without waiting for the next command.
func (r *Replica) Retry() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.writeErr != nil {
		r.writeErr = r.persist(nil)
	}
	return r.writeErr
}

// Apply applies committed commands from Raft, which are in order and durable on a quorum. A write error does not stop
// them: they are applied in memory, and a snapshot is written once the disk recovers.
func (r *Replica) Apply(batch []Command) []decisions.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	fresh := make([]Command, 0, len(batch))
	last := r.state.Index()
	for _, c := range batch {
		if c.Index > last {
			c.Prev = last
			last = c.Index
			fresh = append(fresh, c)
		}
	}
	r.writeErr = r.persist(fresh)
	r.advance(fresh)
	results := make([]decisions.Result, len(batch))
	for i, c := range batch {
		results[i] = r.state.ResultOf(c.Index, c.Data)
	}
	return results
}

// Follow applies commands from a follower stream, but only after persisting them. It returns an error for a gap; the
// caller then requests the stream again from the replica's index.
func (r *Replica) Follow(batch []Command) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	fresh := make([]Command, 0, len(batch))
	last := r.state.Index()
	for _, c := range batch {
		switch {
		case c.Index <= last:
			continue
		case c.Prev != last:
			return fmt.Errorf("follow ledger: command %d follows %d, but the replica is at index %d",
				c.Index, c.Prev, last)
		}
		last = c.Index
		fresh = append(fresh, c)
	}
	if r.writeErr = r.persist(fresh); r.writeErr != nil {
		return r.writeErr
	}
	r.advance(fresh)
	return nil
}

// Install replaces the state with a newer snapshot, and ignores an older one. If storedElsewhere is set, the snapshot
// takes effect even if it cannot be written.
func (r *Replica) Install(encoded []byte, storedElsewhere bool) error {
	s, err := decisions.Decode(encoded)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.Index() <= r.state.Index() {
		return nil
	}
	if r.writeErr = r.WriteSnapshot(s); r.writeErr != nil {
		r.stale = true
		if !storedElsewhere {
			return r.writeErr
		}
	}
	r.state, r.recent, r.recentBytes = s, nil, 0
	r.publish()
	return nil
}

// Since returns the commands after index, or a snapshot if they are no longer cached. Both are empty if index is
// current.
//
// A snapshot can be megabytes long and be read slowly, so all lagging followers share one for as long as the commands
// after it are cached. The caller must not modify it, and should request those commands next.
func (r *Replica) Since(index uint64) (batch []Command, snapshot []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if index >= r.state.Index() || r.IsRebuilding() {
		return nil, nil
	}
	for i, c := range r.recent {
		if c.Prev == index {
			return append(batch, r.recent[i:]...), nil
		}
	}
	oldest := r.state.Index() // commands after this index are cached
	if len(r.recent) > 0 {
		oldest = r.recent[0].Prev
	}
	if r.snapshot == nil || r.snapshotIndex < oldest || r.snapshotIndex <= index {
		r.snapshot, r.snapshotIndex = r.state.Encode(), r.state.Index()
	}
	return nil, r.snapshot
}

// Size returns the total size of all keys and values in bytes.
func (r *Replica) Size() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Size()
}

// Encode returns a snapshot.
func (r *Replica) Encode() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Encode()
}

// Lookup returns the result of a transaction that is still in the dedup window.
func (r *Replica) Lookup(author peer.ID, id decisions.TxnID) (decisions.Result, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Lookup(author, id)
}

// DryRun returns the result that t would have if it were applied next.
func (r *Replica) DryRun(t decisions.Txn) decisions.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.DryRun(t)
}

func (r *Replica) advance(batch []Command) {
	if len(batch) == 0 {
		return
	}
	for _, c := range batch {
		r.state.Apply(c.Index, c.Data)
		r.addRecent(c)
	}
	r.publish()
}

func (r *Replica) addRecent(c Command) {
	r.recent = append(r.recent, c)
	r.recentBytes += len(c.Data)
	drop := 0
	for len(r.recent)-drop > maxRecentCommands || r.recentBytes > maxRecentBytes {
		r.recentBytes -= len(r.recent[drop].Data)
		drop++
	}
	r.recent = append([]Command(nil), r.recent[drop:]...)
}

func (r *Replica) publish() {
	v := r.state.View()
	rebuilding := v.Index() < r.watermark.Get().Index
	if rebuilding {
		v = decisions.NewState().View()
	}
	r.current.Store(&v)
	r.rebuilding.Store(rebuilding)
	r.changed.Notify()
}

// persist writes the batch to disk before it becomes visible.
func (r *Replica) persist(batch []Command) error {
	if r.stale || r.logSize > compactThreshold {
		if err := r.WriteSnapshot(r.state); err != nil {
			r.stale = r.stale || len(batch) > 0
			return err
		}
	}
	if len(batch) == 0 {
		return nil
	}
	frame := encodeFrame(batch)
	if err := r.disk.Append(r.log, frame); err != nil {
		r.stale = true
		// Remove a partial frame, which would hide later frames. If that fails too, the stale flag makes the next write
		// replace the whole log.
		_ = r.truncateLog(r.logSize)
		return fmt.Errorf("write ledger replica %s: %w", r.log.Name(), err)
	}
	r.logSize += int64(len(frame))
	err := r.raiseWatermark(positionAfter(batch[len(batch)-1]))
	r.stale = err != nil
	return err
}

// WriteSnapshot writes s and truncates the log. A power cut between the two leaves commands in the log that the
// snapshot already includes; replay skips them.
func (r *Replica) WriteSnapshot(s *decisions.State) error {
	payload := wire.AppendBytes(nil, r.site.ID)
	payload = binary.AppendUvarint(payload, r.site.Generation)
	payload = append(payload, s.Encode()...)
	b := append([]byte(snapshotMagic), 0, 0, 0, 0)
	binary.BigEndian.PutUint32(b[len(snapshotMagic):], crc32.Checksum(payload, castagnoli))
	path := filepath.Join(r.dir, snapshotFile)
	if err := r.disk.WriteFile(path, append(b, payload...)); err != nil {
		return fmt.Errorf("write ledger replica: %w", err)
	}
	if err := r.truncateLog(0); err != nil {
		return fmt.Errorf("truncate ledger log %s: %w", r.log.Name(), err)
	}
	r.logSize, r.stale = 0, false
	return r.raiseWatermark(r.positionAt(s.Index()))
}

func (r *Replica) readSnapshot() error {
	r.state = decisions.NewState()
	path := filepath.Join(r.dir, snapshotFile)
	b, err := durable.ReadFileLimit(path, decisions.MaxSnapshotSize+1024)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil: // such as an I/O error from a failing disk
		return durable.AsCorrupt(path, err)
	}
	corrupt := func(reason string) error { return &durable.CorruptError{File: path, Reason: reason} }
	if len(b) < len(snapshotMagic)+4 || string(b[:len(snapshotMagic)]) != snapshotMagic {
		return corrupt("invalid snapshot header")
	}
	sum, payload := binary.BigEndian.Uint32(b[len(snapshotMagic):]), b[len(snapshotMagic)+4:]
	if crc32.Checksum(payload, castagnoli) != sum {
		return corrupt("checksum mismatch")
	}
	head := &wire.Reader{Rest: payload}
	site := generations.Site{ID: string(head.Bytes("site", generations.MaxSiteIDSize)), Generation: head.Uint()}
	if head.Err != nil {
		return corrupt(head.Err.Error())
	}
	if site != r.site {
		return corrupt(fmt.Sprintf("snapshot belongs to %v, not %v", site, r.site))
	}
	s, err := decisions.Decode(head.Rest)
	if err != nil {
		return corrupt(err.Error())
	}
	r.state = s
	return nil
}

// replay applies the log's commands that follow the snapshot.
func (r *Replica) replay() error {
	b, err := io.ReadAll(io.LimitReader(r.log, maxLogSize+1))
	if err != nil {
		return durable.AsCorrupt(r.log.Name(), err)
	}
	offset := 0
	for offset < len(b) {
		batch, size, err := decodeFrame(b[offset:])
		if err != nil {
			if size > 0 && startsWithFrame(b[offset+size:]) {
				return &durable.CorruptError{File: r.log.Name(), Reason: fmt.Sprintf("at byte %d: %v", offset, err)}
			}
			break // a torn final write
		}
		for _, c := range batch {
			if c.Index <= r.state.Index() {
				continue
			}
			if c.Prev != r.state.Index() {
				return &durable.CorruptError{
					File: r.log.Name(),
					Reason: fmt.Sprintf("command %d follows %d, but the replica is at index %d",
						c.Index, c.Prev, r.state.Index()),
				}
			}
			r.state.Apply(c.Index, c.Data)
			r.addRecent(c)
		}
		offset += size
	}
	if err := r.checkComplete(); err != nil {
		return err
	}
	r.logSize = int64(offset)
	if err := r.truncateLog(r.logSize); err != nil {
		return fmt.Errorf("trim ledger log %s: %w", r.log.Name(), err)
	}
	return nil
}

// truncateLog cuts the log to size bytes and moves the write offset there.
func (r *Replica) truncateLog(size int64) error {
	if err := r.log.Truncate(size); err != nil {
		return err
	}
	_, err := r.log.Seek(size, io.SeekStart)
	return err
}

const (
	frameHeaderSize = 8  // length and checksum, 4 bytes each
	maxBatch        = 64 // commands that Raft applies at once
	maxFrameSize    = maxRecentBytes + maxBatch*(decisions.MaxTxnSize+32)
	maxLogSize      = compactThreshold + maxFrameSize + frameHeaderSize
)

// encodeFrame encodes a batch as one frame with one checksum. A batch becomes visible atomically, so it must be
// persisted atomically.
func encodeFrame(batch []Command) []byte {
	b := AppendCommands(make([]byte, frameHeaderSize), batch...)
	payload := b[frameHeaderSize:]
	binary.BigEndian.PutUint32(b, uint32(len(payload)))
	binary.BigEndian.PutUint32(b[4:], crc32.Checksum(payload, castagnoli))
	return b
}

// decodeFrame returns the first frame and its size. On error, size is the size that the header declares, or 0 if the
// input is shorter.
func decodeFrame(b []byte) (batch []Command, size int, err error) {
	if len(b) < frameHeaderSize {
		return nil, 0, wire.ErrShort
	}
	n := binary.BigEndian.Uint32(b)
	if n == 0 || n > maxFrameSize || int(n) > len(b)-frameHeaderSize {
		return nil, 0, wire.ErrShort
	}
	size = frameHeaderSize + int(n)
	payload := b[frameHeaderSize:size]
	if crc32.Checksum(payload, castagnoli) != binary.BigEndian.Uint32(b[4:]) {
		return nil, size, errors.New("checksum mismatch")
	}
	batch, err = DecodeCommands(payload)
	return batch, size, err
}

// startsWithFrame reports whether b begins with a valid frame. If so, a bad frame before it is corruption, not a torn
// final write.
func startsWithFrame(b []byte) bool {
	_, _, err := decodeFrame(b)
	return err == nil
}

// AppendCommands appends the encoding of batch, which the log and the follower stream share, to b.
func AppendCommands(b []byte, batch ...Command) []byte {
	for _, c := range batch {
		b = binary.AppendUvarint(b, c.Prev)
		b = binary.AppendUvarint(b, c.Index)
		b = wire.AppendBytes(b, c.Data)
	}
	return b
}

// DecodeCommands is the inverse of [AppendCommands]. The commands do not alias b.
func DecodeCommands(b []byte) (batch []Command, err error) {
	for r := (wire.Reader{Rest: b}); len(r.Rest) > 0; {
		c := Command{Prev: r.Uint(), Index: r.Uint()}
		c.Data = append([]byte(nil), r.Bytes("command", decisions.MaxTxnSize)...)
		if r.Err != nil {
			return nil, r.Err
		}
		if c.Prev >= c.Index {
			return nil, fmt.Errorf("command index %d is not greater than its predecessor %d", c.Index, c.Prev)
		}
		batch = append(batch, c)
	}
	return batch, nil
}
