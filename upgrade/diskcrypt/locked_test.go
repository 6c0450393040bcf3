package diskcrypt

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/unlock"
)

func TestUnlock_ReportsStallOnceAndKeepsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for timeout, want := range map[time.Duration][]string{0: nil, 15 * time.Minute: {"15m0s: no TPM"}} {
			k, start := newKeys(t.TempDir()), time.Now()
			var stalls []string
			k.consoles, k.StallTimeout = nil, timeout
			k.openTPM = func() (*unlock.TPM, error) { return nil, errors.New("no TPM") }
			k.Stalled = func(reason string) { stalls = append(stalls, time.Since(start).String()+": "+reason) }
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			require.ErrorIs(t, k.unlock(ctx, "/oem", nil), context.DeadlineExceeded)
			cancel()
			require.Equal(t, want, stalls)
			require.Error(t, k.CheckKey())
		}
	})
}
