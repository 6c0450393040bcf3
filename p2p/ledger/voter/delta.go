package voter

import (
	"bufio"
	"io"
	"slices"
	"sync"

	"github.com/muster-edge/muster/internal/wire"
)

// Raft heartbeats are 350 bytes and identical. Delta encoding (see [wire.DeltaCodec]) reduces each to six bytes. At two
// per second and voter, they would otherwise dominate an idle mesh's traffic.

// maxDeltaChunk is the maximum size of an encoded chunk's input, in bytes.
const maxDeltaChunk = 64 << 10

type deltaWriter struct {
	mu   sync.Mutex
	w    io.Writer
	sent wire.DeltaCodec
	buf  []byte
}

func (d *deltaWriter) Write(p []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.buf = d.buf[:0]
	for chunk := range slices.Chunk(p, maxDeltaChunk) {
		d.buf = d.sent.Encode(d.buf, chunk)
	}
	if _, err := d.w.Write(d.buf); err != nil {
		return 0, err
	}
	return len(p), nil
}

type deltaReader struct {
	r        *bufio.Reader
	received wire.DeltaCodec
	rest     []byte // unread part of the last chunk
	err      error  // sticky
}

func (d *deltaReader) Read(p []byte) (int, error) {
	for len(d.rest) == 0 && len(p) > 0 && d.err == nil {
		d.rest, d.err = d.received.Decode(d.r, maxDeltaChunk)
	}
	if d.err != nil {
		return 0, d.err
	}
	n := copy(p, d.rest)
	d.rest = d.rest[n:]
	return n, nil
}
