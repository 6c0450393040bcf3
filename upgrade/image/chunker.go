package image

import (
	"bufio"
	"errors"
	"io"
)

// chunker implements content-defined chunking, so that a change in a file moves only the adjacent boundaries. It
// chooses the same boundaries as Podman (containers/storage, pkg/chunked/compressor), so that chunks of Podman's images
// are found in local files. A boundary follows each byte at which the low 16 bits of bup's rolling sum are all set, on
// average every 64 KiB. Boundaries also surround each hole, which is a run of at least 1 KiB of zeros.
type chunker struct {
	r    *bufio.Reader
	hole bool // the next chunk is a hole

	// Rolling sum of the last 64 bytes.
	s1, s2 uint32
	window [64]byte
	pos    int
}

const (
	sumOffset    = 31
	boundaryMask = 1<<16 - 1
	minHoleSize  = 1 << 10
)

func newChunker(r io.Reader) *chunker {
	const window = 64
	return &chunker{r: bufio.NewReaderSize(r, 64<<10), s1: window * sumOffset, s2: window * (window - 1) * sumOffset}
}

// roll adds a byte to the sum, and reports whether a boundary follows it.
func (c *chunker) roll(b byte) bool {
	dropped := uint32(c.window[c.pos])
	c.window[c.pos] = b
	c.pos = (c.pos + 1) % len(c.window)
	c.s1 += uint32(b) - dropped
	c.s2 += c.s1 - uint32(len(c.window))*(dropped+sumOffset)
	return c.s2&boundaryMask == boundaryMask
}

// next writes the next chunk to w, and reports whether it is a hole. It returns io.EOF after the last chunk.
func (c *chunker) next(w io.Writer) (size int64, hole bool, err error) {
	for {
		ahead, err := c.r.Peek(c.r.Size())
		if err != nil && !errors.Is(err, io.EOF) {
			return size, false, err
		}
		atEnd := err != nil
		if len(ahead) == 0 {
			if size == 0 {
				return 0, false, io.EOF
			}
			return size, c.hole, nil
		}
		var n int
		var cut bool
		if hole = c.hole; hole {
			n = leadingZeros(ahead)
			cut = n < len(ahead)
			c.hole = !cut
		} else {
			n, cut = c.scan(ahead, atEnd)
		}
		if _, err := w.Write(ahead[:n]); err != nil {
			return size, false, err
		}
		size += int64(n)
		if _, err := c.r.Discard(n); err != nil {
			return size, false, err
		}
		if cut && size > 0 {
			return size, hole, nil
		}
	}
}

// scan returns how many of the next bytes belong to the current data chunk, and whether a boundary follows them.
func (c *chunker) scan(ahead []byte, atEnd bool) (n int, cut bool) {
	scanned := 0 // zero runs before this index are too short for a hole
	for i, b := range ahead {
		if b == 0 && i >= scanned {
			run := leadingZeros(ahead[i:])
			if run >= minHoleSize {
				for range c.window { // further zeros do not change the sum
					c.roll(0)
				}
				c.hole = true
				return i, true
			}
			if scanned = i + run; scanned == len(ahead) && !atEnd {
				return i, false // the run may continue
			}
		}
		if c.roll(b) {
			return i + 1, true
		}
	}
	return len(ahead), false
}

// leadingZeros returns the number of zero bytes at the start of b.
func leadingZeros(b []byte) (n int) {
	for n < len(b) && b[n] == 0 {
		n++
	}
	return n
}
