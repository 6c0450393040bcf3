package process

import "errors"

// Limits for a [Buffer], in bytes.
const (
	// MaxOutputSize is for a program's result.
	MaxOutputSize = 32 << 20
	// MaxMessageSize is for its diagnostics.
	MaxMessageSize = 1 << 20
)

// ErrOutputTooLarge means that a program has printed more than [MaxOutputSize].
var ErrOutputTooLarge = errors.New("its output exceeds 32 MiB")

// Buffer keeps the first Limit bytes of a program's output. It discards the rest, so that the program neither blocks nor
// fails.
type Buffer struct {
	Limit int

	data        []byte
	isTruncated bool
}

// Write never fails.
func (b *Buffer) Write(p []byte) (int, error) {
	kept := min(len(p), b.Limit-len(b.data))
	b.data = append(b.data, p[:kept]...)
	b.isTruncated = b.isTruncated || kept < len(p)
	return len(p), nil
}

func (b *Buffer) String() string { return string(b.data) }

// IsTruncated reports whether any output was discarded.
func (b *Buffer) IsTruncated() bool { return b.isTruncated }
