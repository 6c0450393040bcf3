// Package wire reads and writes what nodes say to each other and keep: numbers and byte strings (binary.go), which are
// frozen with the ledger's package decisions, and messages on a stream (message.go).
package wire

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrShort is what every decoder here returns for input that ends too early.
var ErrShort = errors.New("ends too early")

// Reader takes apart the frozen binary encodings: unsigned varints (as
// encoding/binary, minimal form only) and byte strings that carry their length
// in front. The first error sticks, so that callers check once.
type Reader struct {
	Rest []byte // what is still to be read
	Err  error  // the first
}

// Fail ends the reading, unless an error did before.
func (r *Reader) Fail(err error) {
	r.Err, r.Rest = cmp.Or(r.Err, err), nil
}

// Byte reads one.
func (r *Reader) Byte() byte { return r.Fixed(1)[0] }

// Uint reads a number.
func (r *Reader) Uint() uint64 {
	v, n := binary.Uvarint(r.Rest)
	switch {
	case n == 0:
		r.Fail(ErrShort)
		return 0
	case n < 0:
		r.Fail(errors.New("number too large"))
		return 0
	case n > 1 && r.Rest[n-1] == 0:
		// Two encodings of one value would let two signatures cover one
		// meaning, and make golden vectors ambiguous.
		r.Fail(errors.New("number not in its shortest form"))
		return 0
	}
	r.Rest = r.Rest[n:]
	return v
}

// Count reads a number of items, each at least one byte long.
func (r *Reader) Count(what string, limit int) int {
	n := r.Uint()
	if r.Err != nil {
		return 0
	}
	if n > uint64(limit) {
		r.Fail(fmt.Errorf("%d %s, more than %d", n, what, limit))
		return 0
	}
	if n > uint64(len(r.Rest)) {
		r.Fail(ErrShort)
		return 0
	}
	return int(n)
}

// Bytes returns a part of the input, not a copy.
func (r *Reader) Bytes(what string, limit int) []byte {
	return r.Fixed(r.Count("bytes of "+what, limit))
}

// Fixed returns the next n bytes, zeros if there are fewer.
func (r *Reader) Fixed(n int) []byte {
	if len(r.Rest) < n {
		r.Fail(ErrShort)
		return make([]byte, n)
	}
	b := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return b
}

// Finish returns the first error, and one if anything is left.
func (r *Reader) Finish() error {
	if r.Err == nil && len(r.Rest) > 0 {
		r.Err = fmt.Errorf("%d bytes too many", len(r.Rest))
	}
	return r.Err
}

// AppendBytes appends v with its length in front.
func AppendBytes[T string | []byte](b []byte, v T) []byte {
	b = binary.AppendUvarint(b, uint64(len(v)))
	return append(b, v...)
}
