package image

import (
	"errors"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// directAlignment is the alignment in bytes of offsets, lengths and addresses that satisfies direct I/O on all common
// disks.
const directAlignment = 4 << 10

// directBuffers are large because the kernel does not read ahead for direct I/O. Go page-aligns objects of this size.
var directBuffers = sync.Pool{New: func() any { return new([1 << 20]byte) }}

// CopyDirect writes the first size bytes of f to w. It bypasses the page cache (O_DIRECT), because the file is not read
// again, and falls back to buffered reads if direct I/O is unsupported. It returns io.ErrUnexpectedEOF if the file is
// shorter. Afterwards f may only be closed.
func CopyDirect(w io.Writer, f *os.File, size int64) error {
	buffer := directBuffers.Get().(*[1 << 20]byte)
	defer directBuffers.Put(buffer)
	direct := setFlags(f, unix.O_DIRECT) == nil
	for at := int64(0); at < size; {
		left := min(size-at, int64(len(buffer)))
		n, err := f.Read(buffer[:(left+directAlignment-1)/directAlignment*directAlignment])
		if direct && errors.Is(err, unix.EINVAL) {
			direct, err = false, setFlags(f, 0)
		}
		if errors.Is(err, io.EOF) {
			return io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
		if _, err := w.Write(buffer[:min(int64(n), left)]); err != nil {
			return err
		}
		at += int64(n)
	}
	return nil
}

func setFlags(f *os.File, flags int) error {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, flags)
	return err
}
