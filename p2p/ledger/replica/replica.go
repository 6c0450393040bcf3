// Package replica keeps a node's own copy of what its site has decided, in memory and on disk. What it shows has been
// written first, so it never goes back, not even over a power cut. It does not ask where the commands come from.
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

	// compactThreshold bounds the copy's log: beyond it the whole state is written
	// anew. A state has some hundred kB, so a full write per MiB of changes
	// wears a flash disk less than the changes themselves.
	compactThreshold = 1 << 20

	// maxRecentCommands is how many commands are kept in memory for followers that
	// were away for a moment. One that lags further gets the whole state.
	maxRecentCommands = 512
	maxRecentBytes    = 2 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Command is one command with its place in history: prev is the index of the
// command before it. Raft's indices have gaps (elections, configurations), so
// without prev a follower could not tell a gap from a loss.
type Command struct {
	Prev, Index uint64
	Data        []byte
}

// Replica is this node's copy of the committed decisions, in memory and on disk.
// Commands reach it from Raft, from the follower stream, or both; it takes each
// once, in order, and never goes back. What it shows has been fsynced first.
type Replica struct {
	dir  string
	site generations.Site
	disk Disk

	changed *notify.Notifier
	current atomic.Pointer[decisions.View]

	mu          sync.Mutex
	state       *decisions.State
	log         *os.File
	logSize     int64
	stale       bool // the log on disk lacks commands that memory has
	writeErr    error
	recent      []Command
	recentBytes int // of the commands in recent
	// snapshot is the state at snapshotIndex, as it is sent to copies that lag.
	snapshot      []byte
	snapshotIndex uint64
}

// Disk is the seam for tests that break the disk.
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

// Open reads the copy in dir, or begins an empty one. A file that is not
// what it should be is a *durable.CorruptError; a log whose last write was cut short by
// a power failure is not, since that write was never shown to anybody.
func Open(dir string, site generations.Site, disk Disk, changed *notify.Notifier) (*Replica, error) {
	r := &Replica{dir: dir, site: site, disk: disk, changed: changed}
	if err := r.readSnapshot(); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, logFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open ledger copy: %w", err)
	}
	r.log = f
	if err := r.replay(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	r.publish()
	return r, nil
}

// Recreate begins an empty copy in the place of a damaged one, which is kept
// beside it: the last one, under names that nothing reads.
func Recreate(dir string, site generations.Site, disk Disk, changed *notify.Notifier) (*Replica, error) {
	for _, name := range []string{snapshotFile, logFile} {
		path := filepath.Join(dir, name)
		if err := os.Rename(path, path+".damaged"); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("set a damaged ledger copy aside: %w", err)
		}
	}
	return Open(dir, site, disk, changed)
}

func (r *Replica) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.Close()
}

func (r *Replica) View() decisions.View { return *r.current.Load() }

// Err says what keeps the copy from being written, nil if nothing does.
func (r *Replica) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.writeErr
}

// Retry writes what could not be written, without waiting for the next decision.
func (r *Replica) Retry() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.writeErr != nil {
		r.writeErr = r.persist(nil)
	}
	return r.writeErr
}

// Apply takes commands from Raft, which are committed, durable on a quorum and
// in order. A disk that refuses the copy cannot stop them: they are applied in
// memory, and the whole copy is written as soon as the disk takes it.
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

// Follow takes commands from another node's stream. Nothing is shown that could
// not be written. A gap is an error: the caller asks again from r's own index.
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
			return fmt.Errorf("follow ledger: command %d follows %d, this copy is at %d", c.Index, c.Prev, last)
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

// Install replaces the state by a snapshot, if that is further. One that is kept
// elsewhere counts also when this disk does not take it.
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

// Since returns what a copy at index lacks: commands, or a whole state when
// the commands are no longer here. Both are empty when it lacks nothing.
//
// A state may have megabytes, and may be read slowly. All who lag get the same one, which nobody may change, for as long
// as the commands after it are here: those are the next thing to ask for.
func (r *Replica) Since(index uint64) (batch []Command, snapshot []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if index >= r.state.Index() {
		return nil, nil
	}
	for i, c := range r.recent {
		if c.Prev == index {
			return append(batch, r.recent[i:]...), nil
		}
	}
	oldest := r.state.Index() // from which on commands are here
	if len(r.recent) > 0 {
		oldest = r.recent[0].Prev
	}
	if r.snapshot == nil || r.snapshotIndex < oldest || r.snapshotIndex <= index {
		r.snapshot, r.snapshotIndex = r.state.Encode(), r.state.Index()
	}
	return nil, r.snapshot
}

// Size is that of all keys and values, in bytes.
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

// Lookup returns what became of an intent, if the window still holds it.
func (r *Replica) Lookup(author peer.ID, id decisions.TxnID) (decisions.Result, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.Lookup(author, id)
}

// DryRun says what would become of t if it were the next command.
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
	r.current.Store(&v)
	r.changed.Notify()
}

// persist makes the batch durable before it is shown.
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
	frame := appendFrame(nil, batch)
	if err := r.disk.Append(r.log, frame); err != nil {
		r.stale = true
		// Take back half a frame, so that the next one is not lost behind it. If that fails too, stale makes the
		// next write replace the whole log.
		_ = r.truncateLog(r.logSize)
		return fmt.Errorf("write ledger copy %s: %w", r.log.Name(), err)
	}
	r.logSize += int64(len(frame))
	return nil
}

// WriteSnapshot writes s and empties the log. A power cut between the two
// leaves commands in the log that the snapshot has; replay skips them.
func (r *Replica) WriteSnapshot(s *decisions.State) error {
	payload := wire.AppendBytes(nil, r.site.ID)
	payload = binary.AppendUvarint(payload, r.site.Generation)
	payload = append(payload, s.Encode()...)
	b := append([]byte(snapshotMagic), 0, 0, 0, 0)
	binary.BigEndian.PutUint32(b[len(snapshotMagic):], crc32.Checksum(payload, castagnoli))
	path := filepath.Join(r.dir, snapshotFile)
	if err := r.disk.WriteFile(path, append(b, payload...)); err != nil {
		return fmt.Errorf("write ledger copy: %w", err)
	}
	if err := r.truncateLog(0); err != nil {
		return fmt.Errorf("empty ledger log %s: %w", r.log.Name(), err)
	}
	r.logSize, r.stale = 0, false
	return nil
}

func (r *Replica) readSnapshot() error {
	r.state = decisions.NewState()
	path := filepath.Join(r.dir, snapshotFile)
	b, err := durable.ReadFileLimit(path, decisions.MaxSnapshotSize+1024)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil: // of a disk that is worn out
		return &durable.CorruptError{File: path, Reason: err.Error()}
	}
	corrupt := func(reason string) error { return &durable.CorruptError{File: path, Reason: reason} }
	if len(b) < len(snapshotMagic)+4 || string(b[:len(snapshotMagic)]) != snapshotMagic {
		return corrupt("it does not begin as a ledger copy")
	}
	sum, payload := binary.BigEndian.Uint32(b[len(snapshotMagic):]), b[len(snapshotMagic)+4:]
	if crc32.Checksum(payload, castagnoli) != sum {
		return corrupt("its checksum does not match")
	}
	head := &wire.Reader{Rest: payload}
	site := generations.Site{ID: string(head.Bytes("site", generations.MaxSiteIDSize)), Generation: head.Uint()}
	if head.Err != nil {
		return corrupt(head.Err.Error())
	}
	if site != r.site {
		return corrupt(fmt.Sprintf("it belongs to %v, not to %v", site, r.site))
	}
	s, err := decisions.Decode(head.Rest)
	if err != nil {
		return corrupt(err.Error())
	}
	r.state = s
	return nil
}

// replay applies what the log has beyond the snapshot.
func (r *Replica) replay() error {
	b, err := io.ReadAll(io.LimitReader(r.log, maxLogSize+1))
	if err != nil {
		return &durable.CorruptError{File: r.log.Name(), Reason: err.Error()}
	}
	offset := 0
	for offset < len(b) {
		batch, size, err := decodeFrame(b[offset:])
		if err != nil {
			if size > 0 && startsWithFrame(b[offset+size:]) {
				return &durable.CorruptError{File: r.log.Name(), Reason: fmt.Sprintf("at byte %d: %v", offset, err)}
			}
			break // the write that a power cut interrupted: the last one
		}
		for _, c := range batch {
			if c.Index <= r.state.Index() {
				continue
			}
			if c.Prev != r.state.Index() {
				return &durable.CorruptError{
					File:   r.log.Name(),
					Reason: fmt.Sprintf("command %d follows %d, the copy is at %d", c.Index, c.Prev, r.state.Index()),
				}
			}
			r.state.Apply(c.Index, c.Data)
			r.addRecent(c)
		}
		offset += size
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
	frameHeaderSize = 8 // length and checksum, 4 bytes each
	maxFrameSize    = maxRecentBytes + 64*(decisions.MaxTxnSize+32)
	maxLogSize      = compactThreshold + maxFrameSize + frameHeaderSize
)

// appendFrame writes a batch as one frame with one checksum: a batch is shown
// as a whole, so it must survive as a whole.
func appendFrame(b []byte, batch []Command) []byte {
	start := len(b)
	b = append(b, make([]byte, frameHeaderSize)...)
	b = AppendCommands(b, batch...)
	payload := b[start+frameHeaderSize:]
	binary.BigEndian.PutUint32(b[start:], uint32(len(payload)))
	binary.BigEndian.PutUint32(b[start+4:], crc32.Checksum(payload, castagnoli))
	return b
}

// decodeFrame returns the first frame and its size. On an error size is that of
// the frame as its head claims, 0 if the input is shorter.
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
		return nil, size, errors.New("a checksum does not match")
	}
	batch, err = DecodeCommands(payload)
	return batch, size, err
}

// startsWithFrame says whether b begins with a whole frame: then the bad one
// before it was not the last write, and its loss is damage.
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
			return nil, fmt.Errorf("command %d follows %d", c.Index, c.Prev)
		}
		batch = append(batch, c)
	}
	return batch, nil
}
