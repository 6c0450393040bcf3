package node

import (
	"context"

	"github.com/muster-edge/muster/node/controller/tiebreaker"
	"github.com/muster-edge/muster/vpn"
)

// The hidden commands of the processes beside the agent, which go on while it restarts.
const (
	VPNDeviceCommand       = vpn.DeviceCommand       // calls ServeVPNDevice
	TiebreakerProxyCommand = tiebreaker.ProxyCommand // calls ServeTiebreakerProxy
)

// ServeVPNDevice makes this process a VPN device in user space ([vpn.ServeDevice]), of which
// nothing else of the program is needed.
func ServeVPNDevice(ctx context.Context, name string) error { return vpn.ServeDevice(ctx, name) }

// ServeTiebreakerProxy makes this process the one that speaks for the third member of etcd ([tiebreaker.ServeProxy]).
func ServeTiebreakerProxy(ctx context.Context, file string) error {
	return tiebreaker.ServeProxy(ctx, "", file)
}
