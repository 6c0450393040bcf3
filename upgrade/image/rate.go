package image

import (
	"context"
	"io"
	"strconv"

	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/bandwidth"
)

// Rate is a bandwidth limit for pulling layers, in bytes per second. 0 is unlimited.
type Rate int64

// UnmarshalText reads a rate like 500k or 5M.
func (r *Rate) UnmarshalText(text []byte) error {
	n, err := bandwidth.Parse(string(text))
	*r = Rate(n)
	return err
}

// MarshalText is the inverse of UnmarshalText.
func (r Rate) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(r), 10), nil }

// minBurst is the minimum burst size in bytes: a few packets.
const minBurst = 4 << 10

// limiter returns nil for a rate without a limit.
func (r Rate) limiter() *rate.Limiter {
	if r <= 0 {
		return nil
	}
	return rate.NewLimiter(rate.Limit(r), int(max(r, minBurst)))
}

// rateLimitedReader reads no faster than its limiter allows.
type rateLimitedReader struct {
	ctx context.Context
	io.Reader
	limiter *rate.Limiter
}

func (r rateLimitedReader) Read(p []byte) (int, error) {
	if r.limiter == nil {
		return r.Reader.Read(p)
	}
	n, err := r.Reader.Read(p[:min(len(p), r.limiter.Burst())])
	if wait := r.limiter.WaitN(r.ctx, n); err == nil {
		err = wait
	}
	return n, err
}
