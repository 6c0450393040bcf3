package vip

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	lease "github.com/muster-edge/muster/roles/vip"
)

// An agent that is stopped during a renewal must not add the address again when it continues.
func TestAssigner_ShortensLifetimeAfterStall(t *testing.T) {
	for stall, wantSeconds := range map[time.Duration]int{0: 2, time.Second: 1, lease.LeaseDuration: 0} {
		synctest.Test(t, func(t *testing.T) {
			kernel := &fakeKernel{kernelState: kernelState{stall: stall}}
			a := assigner{kernel: kernel, log: slog.New(slog.DiscardHandler)}
			to := target{address: address, link: "eth0"}
			a.assignment = assignment{claim: 1, target: to, isFree: true}

			require.NoError(t, a.sync(t.Context(), to, lease.Lease{Claim: 1, Expiry: time.Now().Add(lease.LeaseDuration)}))

			require.Equal(t, wantSeconds, kernel.state().seconds, "after a stall of %s", stall)
			require.Equal(t, wantSeconds > 0, a.assigned)
			require.NoError(t, a.err)
		})
	}
}
