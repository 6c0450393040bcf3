// Package backoff computes the delays of capped exponential backoff. It has no clock and no state.
package backoff

import (
	"math/rand/v2"
	"time"
)

// Policy is a delay that starts at Min and doubles with each consecutive failure, up to Max.
type Policy struct {
	Min, Max time.Duration
}

// Delay returns the delay after a number of consecutive failures. It is Min for one failure or fewer.
func (p Policy) Delay(failures int) time.Duration {
	doublings := max(failures, 1) - 1
	if p.Min > p.Max>>doublings { // shifting Min instead could overflow
		return p.Max
	}
	return p.Min << doublings
}

// Next returns the delay that follows previous, for callers that do not count failures. Min follows zero.
func (p Policy) Next(previous time.Duration) time.Duration {
	if previous > p.Max/2 {
		return p.Max
	}
	return max(2*previous, p.Delay(1))
}

// Jitter returns a random duration from d/2 to d, so that nodes that failed together do not retry together.
func Jitter(d time.Duration) time.Duration {
	return d/2 + rand.N(d/2+1)
}
