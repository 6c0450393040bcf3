package image

import (
	"os"

	"golang.org/x/sys/unix"
)

const (
	// writeBehindBatch is how many bytes of a large file are written before the disk is told to begin with them.
	writeBehindBatch = 1 << 20
	// writeBehindMin is the smallest piece that is worth a request of its own. The kernel writes smaller files together.
	writeBehindMin = 128 << 10
	// writeBehindMax is how many bytes the disk may be behind.
	writeBehindMax = 2 << 20
)

// writeBehind has the disk write files while the rest of the image is unpacked, and gives their memory back once they
// are written. Otherwise the image would push the pods' files out of the page cache, the disk would get all of it at
// the end, and etcd's fsync would wait behind it. RocksDB's bytes_per_sync does the first half, too.
//
// It makes nothing durable. A write that fails is reported by the sync of the slot.
type writeBehind struct {
	pending []pendingRange // that the disk has begun with, the oldest first
	total   int64          // bytes of all files so far
}

type pendingRange struct {
	f     *os.File
	at    Range
	total int64 // of the writeBehind, when the piece was complete
	last  bool  // of its file, which is closed with it
}

// writeBehindFile is a new file that is written from its start to its end.
type writeBehindFile struct {
	*writeBehind
	f                *os.File
	flushed, written int64 // bytes
}

func (w *writeBehindFile) Write(p []byte) (int, error) {
	n, err := w.f.Write(p)
	w.total += int64(n)
	if w.written += int64(n); w.written-w.flushed >= writeBehindBatch {
		w.startWriteback(false)
	}
	w.release()
	return n, err
}

// Close leaves a large file open until its last piece is written, or until [writeBehind.close].
func (w *writeBehindFile) Close() error {
	if w.written < writeBehindMin {
		return w.f.Close()
	}
	w.startWriteback(true)
	return nil
}

func (w *writeBehindFile) startWriteback(last bool) {
	p := pendingRange{w.f, Range{w.flushed, w.written}, w.total, last}
	p.sync(unix.SYNC_FILE_RANGE_WRITE)
	w.flushed, w.pending = w.written, append(w.pending, p)
}

// release waits for the pieces that are writeBehindMax old, and drops them from the page cache. Small files age them too:
// an open file keeps its blocks, also when a later layer has removed it to make room.
func (w *writeBehind) release() {
	for len(w.pending) > 0 && w.total-w.pending[0].total >= writeBehindMax {
		oldest := w.pending[0]
		oldest.sync(unix.SYNC_FILE_RANGE_WAIT_BEFORE)
		// From the start of the file: a page that two pieces share is only dropped with both. It is only advice.
		_ = unix.Fadvise(int(oldest.f.Fd()), 0, oldest.at.To, unix.FADV_DONTNEED)
		oldest.close()
		w.pending = w.pending[1:]
	}
}

// close closes the files that are still open, and does not wait for the disk.
func (w *writeBehind) close() {
	for _, p := range w.pending {
		p.close()
	}
	*w = writeBehind{}
}

func (p pendingRange) sync(flags int) {
	if p.at.To > p.at.From { // a length of 0 means all the rest
		_ = unix.SyncFileRange(int(p.f.Fd()), p.at.From, p.at.To-p.at.From, flags)
	}
}

func (p pendingRange) close() {
	if p.last {
		_ = p.f.Close() // Linux reports nothing at the close of a local file
	}
}
