package node

import (
	"context"

	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/tiebreaker"
)

// TiebreakerProxyCommand is the hidden command that calls [ServeTiebreakerProxy].
const TiebreakerProxyCommand = tiebreaker.ProxyCommand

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
