package node

import (
	"context"

	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/tiebreaker"
	"github.com/muster-edge/muster/vpn"
)

// Hidden commands for the helper processes that keep running while the agent restarts.
const (
	VPNDeviceCommand       = vpn.DeviceCommand       // calls ServeVPNDevice
	TiebreakerProxyCommand = tiebreaker.ProxyCommand // calls ServeTiebreakerProxy
)

// ServeVPNDevice runs a userspace VPN device in this process. See [vpn.ServeDevice].
func ServeVPNDevice(ctx context.Context, name string) error { return vpn.ServeDevice(ctx, name) }

// ServeTiebreakerProxy runs the proxy that acts as etcd's third member in this process. See [tiebreaker.ServeProxy].
func ServeTiebreakerProxy(ctx context.Context, file string) error {
	return tiebreaker.ServeProxy(ctx, "", file, dataDisk{checks.Linux{}, upstream.DataDir}.Sync)
}

// dataDisk is the disk that has a directory.
type dataDisk struct {
	host checks.Host
	dir  string
}

// Sync makes a synced write.
func (d dataDisk) Sync() error {
	_, err := d.host.SyncWrite(d.dir)
	return err
}
