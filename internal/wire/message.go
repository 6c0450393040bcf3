package wire

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"

	"github.com/muster-edge/muster/internal/sanitize"
)

// WriteMessage sends v as JSON with its length in front (unsigned varint).
func WriteMessage(w io.Writer, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return WriteBlock(w, b)
}

// ReadMessage reads what WriteMessage sent, of at most limit bytes. Fields that this version does not know are ignored:
// the other side may be newer. Reasons in it are shown to people.
func ReadMessage(r *bufio.Reader, limit int, v any) error {
	b, err := ReadBlock(r, limit)
	if err != nil {
		return err
	}
	return json.Unmarshal(sanitize.JSON(b, sanitize.Line), v)
}

// WriteBlock makes one Write, so that a message is one packet.
func WriteBlock(w io.Writer, b []byte) error {
	_, err := w.Write(AppendBytes(make([]byte, 0, len(b)+binary.MaxVarintLen64), b))
	return err
}

// ReadBlock reads what WriteBlock wrote.
func ReadBlock(r *bufio.Reader, limit int) ([]byte, error) {
	size, err := ReadSize(r, limit)
	if err != nil {
		return nil, err
	}
	return ReadBody(r, size)
}

// ReadSize reads how long a block is, for who wants to know before ReadBody.
func ReadSize(r *bufio.Reader, limit int) (int, error) {
	n, err := binary.ReadUvarint(r)
	if err != nil {
		return 0, err
	}
	if n > uint64(limit) {
		return 0, fmt.Errorf("message of %d bytes, more than %d", n, limit)
	}
	return int(n), nil
}

// ReadBody reads a block of that size.
func ReadBody(r *bufio.Reader, size int) ([]byte, error) {
	// Grow as bytes arrive: the length is a claim of the other side.
	b, err := io.ReadAll(io.LimitReader(r, int64(size)))
	if err == nil && len(b) < size {
		err = io.ErrUnexpectedEOF
	}
	return b, err
}
