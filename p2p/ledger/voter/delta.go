package voter

import (
	"bufio"
	"io"
	"slices"
	"sync"

	"github.com/muster-edge/muster/internal/wire"
)

// Raft's heartbeats are 350 bytes, and each is the same as the one before. They are sent as what differs from
// earlier ones (see [wire.DeltaCodec]), which makes a heartbeat six bytes: at two per second and voter that is the
// difference between a mesh that is idle and one that is not.

// maxDeltaChunk is the largest piece of a write, in bytes.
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
	rest     []byte // of the last piece, not yet handed out
	err      error  // after the first nothing is read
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
