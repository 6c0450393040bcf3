package cmdutil

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"
)

// interruptible is a reader that fails once ctx is done. A pending read is abandoned until the process exits, because a
// terminal read cannot be canceled.
type interruptible struct {
	ctx context.Context
	r   io.Reader
}

// Interruptible returns a reader whose reads fail once ctx is done.
func Interruptible(ctx context.Context, from io.Reader) io.Reader { return interruptible{ctx, from} }

func (r interruptible) Read(b []byte) (int, error) {
	type result struct {
		n   int
		err error
	}
	buf, read := make([]byte, len(b)), make(chan result, 1)
	go func() {
		n, err := r.r.Read(buf)
		read <- result{n, err}
	}()
	select {
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	case got := <-read:
		return copy(b, buf[:got.n]), got.err
	}
}

// ReadInput reads a file, or standard input for "-". It returns at most limit+1 bytes, so that callers can detect
// oversized input.
func ReadInput(c *cobra.Command, name string, limit int64) ([]byte, error) {
	var in io.Reader = interruptible{c.Context(), c.InOrStdin()}
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	return io.ReadAll(io.LimitReader(in, limit+1))
}
