package image

import (
	"os"

	"golang.org/x/sys/unix"
)

const (
	// behindEvery is how many bytes of a large file are written before the disk is told to begin with them.
	behindEvery = 4 << 20
	// behindLeast is the smallest piece that is worth a request of its own. The kernel writes smaller files together.
	behindLeast = 128 << 10
)

// writeBehind has the disk write a file while the rest of the image is unpacked. Otherwise the disk rests until the
// image is whole and then gets all of it at once, while the processor rests and etcd's fsync waits behind the image.
// RocksDB's bytes_per_sync does the same.
type writeBehind struct {
	f              *os.File
	begun, written int64 // bytes
}

func (w *writeBehind) Write(p []byte) (int, error) {
	n, err := w.f.Write(p)
	if w.written += int64(n); w.written-w.begun >= behindEvery {
		w.begin()
	}
	return n, err
}

func (w *writeBehind) Close() error {
	if w.written-w.begun >= behindLeast {
		w.begin()
	}
	return w.f.Close()
}

// begin does not wait for the disk, and makes nothing durable. A write that fails is reported by the sync of the slot.
func (w *writeBehind) begin() {
	_ = unix.SyncFileRange(int(w.f.Fd()), w.begun, w.written-w.begun, unix.SYNC_FILE_RANGE_WRITE)
	w.begun = w.written
}
