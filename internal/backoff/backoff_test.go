package backoff

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestDelay_DoublesFromMinToMax(t *testing.T) {
	p := Policy{Min: 3, Max: 25}
	for failures, want := range map[int]time.Duration{
		math.MinInt: 3, 0: 3, 1: 3, 2: 6, 3: 12, 4: 24, 5: 25, 64: 25, math.MaxInt: 25,
	} {
		assert.Equal(t, want, p.Delay(failures), "%d failures", failures)
	}
}

func TestNext_AgreesWithDelayAndNeverOverflows(t *testing.T) {
	for _, p := range []Policy{{}, {3, 24}, {3, 25}, {5, 5}, {9, 5}, {time.Hour, math.MaxInt64}} {
		var delay time.Duration
		for failures := 1; failures < 100; failures++ {
			delay = p.Next(delay)
			assert.Equal(t, p.Delay(failures), delay, "%v after %d failures", p, failures)
		}
		assert.Equal(t, p.Max, delay)
	}
}

func TestJitter_CoversTheUpperHalf(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 1000 {
		seen[Jitter(4)] = true
	}
	assert.Equal(t, map[time.Duration]bool{2: true, 3: true, 4: true}, seen)
	assert.Zero(t, Jitter(0))
}
