package process

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSleep_EndsWithTheDurationOrTheContext(t *testing.T) {
	cause := errors.New("cause")
	for _, tc := range []struct {
		name                    string
		sleep, timeout, elapsed time.Duration
		err                     error
	}{
		{name: "duration first", sleep: time.Second, timeout: time.Hour, elapsed: time.Second},
		{name: "context first", sleep: time.Hour, timeout: time.Second, elapsed: time.Second, err: cause},
		{name: "negative duration", sleep: -time.Second, timeout: time.Hour},
		{name: "context already done", err: cause},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeoutCause(t.Context(), tc.timeout, cause)
				defer cancel()
				start := time.Now()
				require.ErrorIs(t, Sleep(ctx, tc.sleep), tc.err)
				require.Equal(t, tc.elapsed, time.Since(start))
			})
		})
	}
}
