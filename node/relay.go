package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/discovery"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// DefaultRelayDir keeps a relay's identity; it is not a node's, since a machine
// may be both.
const DefaultRelayDir = "/usr/local/.muster-relay"

// RelayOptions are what main gives a relay.
type RelayOptions struct {
	// Config says which network it serves (token and network_id), and where it looks for other relays (bootstrap and
	// DHT). Nothing else of it counts.
	Config   *config.Config
	StateDir string
	// Port is UDP and TCP; 0 takes one that is free for both.
	Port   int
	Listen []netip.Addr
	// Ready is called once with the relay's peer ID, when it can be reached.
	Ready func(id string)
	Log   *slog.Logger
}

// RunRelay is a host without a role, until ctx ends: it tells nodes of one
// network where the others are, and relays between those that cannot reach each
// other. It is never a member, holds no decisions, and reads nothing of what it
// carries.
func RunRelay(ctx context.Context, opts RelayOptions) (err error) {
	opts.StateDir = cmp.Or(opts.StateDir, DefaultRelayDir)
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
	// Other relays of the token are found, so that nodes at one are told of those
	// at the other.
	disc, err := discovery.Start(discovery.Config{
		Host: host, Network: network, Bootstrap: opts.Config.P2P.Bootstrap,
		DHT: dhtConfig(opts.Config.P2P, opts.Listen), Log: opts.Log,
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

// dhtConfig is nil where a node keeps away from the DHT.
func dhtConfig(c config.P2P, listen []netip.Addr) *discovery.DHTConfig {
	if c.DisableDHT {
		return nil
	}
	return &discovery.DHTConfig{Bootstrap: c.DHTBootstrap, Listen: listen}
}
