package image

import (
	"errors"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// directAlignment divides the offsets, lengths and addresses that direct I/O takes on every common disk, in bytes.
const directAlignment = 4 << 10

// directBuffers are larger than other buffers, for the kernel does not read ahead of direct I/O. Go puts an object of
// this size at the start of a page.
var directBuffers = sync.Pool{New: func() any { return new([1 << 20]byte) }}

// CopyDirect writes the first size bytes of a file to w. It reads past the page cache (O_DIRECT), for a file that
// nobody reads again is not worth the memory. Where the file system or the disk refuses that, it reads as usual. The
// error for a shorter file is io.ErrUnexpectedEOF. Afterwards f is only good for Close.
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
