package k3s

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMachineProbe_FallsBackToAgentPort(t *testing.T) {
	kubelet, agent := netip.MustParseAddrPort("192.0.2.1:10250"), netip.MustParseAddrPort("192.0.2.1:4847")
	for name, c := range map[string]struct {
		open   []netip.AddrPort
		probes int32
		takes  time.Duration
	}{
		"no firewall":          {[]netip.AddrPort{kubelet, agent}, 1, 0},
		"kubelet port blocked": {[]netip.AddrPort{agent}, 2, fallbackDelay},
		"powered off":          {nil, 2, fallbackDelay + kubeletDialTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var probes atomic.Int32
				probe := func(ctx context.Context, target netip.AddrPort) bool {
					if probes.Add(1); slices.Contains(c.open, target) {
						return true
					}
					ctx, cancel := context.WithTimeout(ctx, kubeletDialTimeout)
					defer cancel()
					<-ctx.Done()
					return false
				}
				start := time.Now()
				require.Equal(t, len(c.open) > 0, isEitherReachable(t.Context(), probe, kubelet, agent))
				require.Equal(t, c.probes, probes.Load())
				require.Equal(t, c.takes, time.Since(start))
			})
		})
	}
}
