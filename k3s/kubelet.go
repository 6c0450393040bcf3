package k3s

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

const (
	kubeletPort = 10250
	// kubeletDialTimeout allows for one retransmission.
	kubeletDialTimeout = 2 * time.Second
	// fallbackDelay spares the agent's port the probes that the kubelet's port answers.
	fallbackDelay = 100 * time.Millisecond
)

// IsKubeletReachable reports whether packets reach a machine's kubelet port. A refused connection counts, because the
// machine's kernel sent the refusal, as it does while K3s restarts.
func IsKubeletReachable(ctx context.Context, address netip.Addr) bool {
	return isPortReachable(ctx, netip.AddrPortFrom(address, kubeletPort))
}

// MachineProbe returns a function like [IsKubeletReachable] that falls back to the agent's TCP port, unless that is 0.
// A firewall may block the kubelet's port, but normally not the agent's, where the kernel answers for a stopped agent.
func MachineProbe(agentPort int) func(context.Context, netip.Addr) bool {
	if agentPort == 0 {
		return IsKubeletReachable
	}
	return func(ctx context.Context, address netip.Addr) bool {
		return isEitherReachable(ctx, isPortReachable,
			netip.AddrPortFrom(address, kubeletPort), netip.AddrPortFrom(address, uint16(agentPort)))
	}
}

// isEitherReachable probes first, and also fallback unless first answers within fallbackDelay.
func isEitherReachable(
	ctx context.Context, probe func(context.Context, netip.AddrPort) bool, first, fallback netip.AddrPort,
) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var answered atomic.Bool
	try := func(target netip.AddrPort) {
		if probe(ctx, target) {
			answered.Store(true)
			cancel()
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() { try(first) })
	if process.Sleep(ctx, fallbackDelay) == nil {
		try(fallback)
	}
	wg.Wait()
	return answered.Load()
}

func isPortReachable(ctx context.Context, target netip.AddrPort) bool {
	d := net.Dialer{Timeout: kubeletDialTimeout}
	c, err := d.DialContext(ctx, "tcp", target.String())
	if err == nil {
		_ = c.Close() // nothing was written
	}
	return err == nil || errors.Is(err, syscall.ECONNREFUSED)
}
