package k3s

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"
)

const (
	kubeletPort = 10250
	// kubeletDialTimeout allows for one retransmission.
	kubeletDialTimeout = 2 * time.Second
)

// IsKubeletReachable reports whether packets reach a machine's kubelet port. A refused connection counts, because the
// machine's kernel sent the refusal, as it does while K3s restarts.
func IsKubeletReachable(ctx context.Context, address netip.Addr) bool {
	d := net.Dialer{Timeout: kubeletDialTimeout}
	c, err := d.DialContext(ctx, "tcp", netip.AddrPortFrom(address, kubeletPort).String())
	if err == nil {
		_ = c.Close() // nothing was written
	}
	return err == nil || errors.Is(err, syscall.ECONNREFUSED)
}
