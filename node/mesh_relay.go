package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/discovery"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// DefaultMeshRelayDir holds the identity. It is separate from the node's, because a machine may run both.
const DefaultMeshRelayDir = "/usr/local/.muster-relay"

// MeshRelayOptions configures [RunMeshRelay].
type MeshRelayOptions struct {
	// Config selects the network (token and network_id) and how other relays are discovered (bootstrap and DHT). All
	// other settings are ignored.
	Config   *config.Config
	StateDir string
	// Port is the UDP and TCP port. Zero selects one that is free for both.
	Port   int
	Listen []netip.Addr
	// Ready is called once with the relay's peer ID, when the relay is listening.
	Ready func(id string)
	Log   *slog.Logger
}

// RunMeshRelay runs a mesh relay until ctx is cancelled. It helps the nodes of one network discover each other, and
// forwards traffic between those that cannot connect directly. It is never a member, holds no ledger, and cannot read
// the traffic.
func RunMeshRelay(ctx context.Context, opts MeshRelayOptions) (err error) {
	opts.StateDir = cmp.Or(opts.StateDir, DefaultMeshRelayDir)
	if opts.Log == nil {
		opts.Log = slog.New(slog.DiscardHandler)
	}
	configured, err := token.Parse(opts.Config.P2P.NetworkToken.Reveal())
	if err != nil {
		return fmt.Errorf("p2p.network_token: %w", err)
	}
	network := configured.Network(opts.Config.P2P.NetworkID)
	lock, err := lockRunDir(opts.StateDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	hardware, err := identity.ReadHardware()
	if err != nil {
		return fmt.Errorf("read hardware: %w", err)
	}
	self, _, err := identity.Open(filepath.Join(opts.StateDir, "relay"), hardware)
	if err != nil {
		return err
	}
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: self, Network: network, Port: opts.Port, Listen: opts.Listen, Log: opts.Log,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, host.Close()) }()
	// Discover the token's other relays, so that nodes at different relays learn of each other.
	disc, err := discovery.Start(discovery.Config{
		Host: host, Network: network, Bootstrap: opts.Config.P2P.Bootstrap,
		DHT: dhtConfig(opts.Config.P2P, opts.Listen), Rank: discovery.RankRelay, Log: opts.Log,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, disc.Close()) }()
	opts.Log.Info("relay is up", "node", self.ID().String())
	if opts.Ready != nil {
		opts.Ready(self.ID().String())
	}
	<-ctx.Done()
	return nil
}

// dhtConfig returns nil if the DHT is disabled.
func dhtConfig(c config.P2P, listen []netip.Addr) *discovery.DHTConfig {
	if c.DisableDHT {
		return nil
	}
	return &discovery.DHTConfig{Bootstrap: c.DHTBootstrap, Listen: listen}
}
