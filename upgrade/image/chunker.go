package image

import (
	"bufio"
	"errors"
	"io"
)

// chunker cuts files into chunks where their content says so: a change in a file moves no other cut than those beside it.
// Podman cuts in the same places (containers/storage, pkg/chunked/compressor), so that a chunk of its images is found in
// a file of ours. A cut follows a byte at which the lowest 16 bits of bup's rolling sum are all set, on average every
// 64 KiB, and lies before and after a hole, which is 1 KiB of zeros or more.
type chunker struct {
	r    *bufio.Reader
	hole bool // the next chunk is one

	// The rolling sum, of the last 64 bytes.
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

// roll takes one more byte, and says whether a cut follows it.
func (c *chunker) roll(b byte) bool {
	dropped := uint32(c.window[c.pos])
	c.window[c.pos] = b
	c.pos = (c.pos + 1) % len(c.window)
	c.s1 += uint32(b) - dropped
	c.s2 += c.s1 - uint32(len(c.window))*(dropped+sumOffset)
	return c.s2&boundaryMask == boundaryMask
}

// next writes the next chunk to w, and says whether it is a hole. After the last one comes io.EOF.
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

// scan returns how many of the next bytes belong to a chunk that is no hole, and whether it ends with them.
func (c *chunker) scan(ahead []byte, atEnd bool) (n int, cut bool) {
	scanned := 0 // zeros before it are too few for a hole
	for i, b := range ahead {
		if b == 0 && i >= scanned {
			run := leadingZeros(ahead[i:])
			if run >= minHoleSize {
				for range c.window { // more of them do not change the sum
					c.roll(0)
				}
				c.hole = true
				return i, true
			}
			if scanned = i + run; scanned == len(ahead) && !atEnd {
				return i, false // more may follow
			}
		}
		if c.roll(b) {
			return i + 1, true
		}
	}
	return len(ahead), false
}

// leadingZeros counts those at the start.
func leadingZeros(b []byte) (n int) {
	for n < len(b) && b[n] == 0 {
		n++
	}
	return n
}
