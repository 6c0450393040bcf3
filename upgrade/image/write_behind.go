package image

import (
	"os"

	"golang.org/x/sys/unix"
)

const (
	// behindEvery is how many bytes of a large file are written before the disk is told to begin with them.
	behindEvery = 1 << 20
	// behindLeast is the smallest piece that is worth a request of its own. The kernel writes smaller files together.
	behindLeast = 128 << 10
	// behindMost is how many bytes the disk may be behind.
	behindMost = 2 << 20
)

// writeBehind has the disk write files while the rest of the image is unpacked, and gives their memory back once they
// are written. Otherwise the image would push the pods' files out of the page cache, the disk would get all of it at
// the end, and etcd's fsync would wait behind it. RocksDB's bytes_per_sync does the first half, too.
//
// It makes nothing durable. A write that fails is reported by the sync of the slot.
type writeBehind struct {
	pieces []writtenPiece // that the disk has begun with, the oldest first
	total  int64          // bytes of all files so far
}

type writtenPiece struct {
	f     *os.File
	at    Range
	total int64 // of the writeBehind, when the piece was complete
	last  bool  // of its file, which is closed with it
}

// behindFile is a new file that is written from its start to its end.
type behindFile struct {
	*writeBehind
	f              *os.File
	begun, written int64 // bytes
}

func (w *behindFile) Write(p []byte) (int, error) {
	n, err := w.f.Write(p)
	w.total += int64(n)
	if w.written += int64(n); w.written-w.begun >= behindEvery {
		w.begin(false)
	}
	w.release()
	return n, err
}

// Close leaves a large file open until its last piece is written, or until [writeBehind.close].
func (w *behindFile) Close() error {
	if w.written < behindLeast {
		return w.f.Close()
	}
	w.begin(true)
	return nil
}

func (w *behindFile) begin(last bool) {
	p := writtenPiece{w.f, Range{w.begun, w.written}, w.total, last}
	p.sync(unix.SYNC_FILE_RANGE_WRITE)
	w.begun, w.pieces = w.written, append(w.pieces, p)
}

// release waits for the pieces that are behindMost old, and drops them from the page cache. Small files age them too:
// an open file keeps its blocks, also when a later layer has removed it to make room.
func (w *writeBehind) release() {
	for len(w.pieces) > 0 && w.total-w.pieces[0].total >= behindMost {
		oldest := w.pieces[0]
		oldest.sync(unix.SYNC_FILE_RANGE_WAIT_BEFORE)
		// From the start of the file: a page that two pieces share is only dropped with both. It is only advice.
		_ = unix.Fadvise(int(oldest.f.Fd()), 0, oldest.at.To, unix.FADV_DONTNEED)
		oldest.close()
		w.pieces = w.pieces[1:]
	}
}

// close closes the files that are still open, and does not wait for the disk.
func (w *writeBehind) close() {
	for _, p := range w.pieces {
		p.close()
	}
	*w = writeBehind{}
}

func (p writtenPiece) sync(flags int) {
	if p.at.To > p.at.From { // a length of 0 means all the rest
		_ = unix.SyncFileRange(int(p.f.Fd()), p.at.From, p.at.To-p.at.From, flags)
	}
}

func (p writtenPiece) close() {
	if p.last {
		_ = p.f.Close() // Linux reports nothing at the close of a local file
	}
}
