// Package edgevpn makes a machine of a Muster site a machine of an EdgeVPN network, too, and carries TCP connections
// between the two: for people who come from Kairos, and move workloads before they move machines.
//
// Nothing can be routed between them, because both networks mostly use 10.1.0.0/16. So the kernel never learns of the
// EdgeVPN network. Its packets end in a TCP of this process, and what crosses are connections to services that
// somebody has named. To the other EdgeVPN machines this one looks like any of them.
package edgevpn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-log"
	"github.com/mudler/edgevpn/pkg/blockchain"
	"github.com/mudler/edgevpn/pkg/config"
	"github.com/mudler/edgevpn/pkg/logger"
	"github.com/mudler/edgevpn/pkg/node"
	"github.com/mudler/edgevpn/pkg/services"
	"github.com/mudler/edgevpn/pkg/vpn"
)

// Signs of life in EdgeVPN's ledger. A machine of EdgeVPN 0.35 gives one every one to three minutes, and takes others
// for dead after two. So this machine speaks more often, and listens longer. The other two are EdgeVPN's defaults.
const (
	heartbeatInterval = 30 * time.Second
	ownershipTTL      = 8 * time.Minute
	scrubInterval     = 10 * time.Minute
	offlineTimeout    = 15 * time.Minute
)

// Options are what an operator says on the command line.
type Options struct {
	Address   string   // this machine's in the EdgeVPN network, as 10.1.0.50/24; no other machine there has it
	KeyDir    string   // folder of the key by which EdgeVPN knows this machine
	ToMesh    []string // services here, for the EdgeVPN network: PORT=HOST:PORT
	ToEdgeVPN []string // services of the EdgeVPN network, for whoever reaches this machine: ADDRESS:PORT=ADDRESS:PORT
	Log       *slog.Logger
}

// Bridge is one machine in both networks.
type Bridge struct {
	address   netip.Prefix
	keyDir    string
	toMesh    map[uint16]string // host and port, by port of address
	toEdgeVPN []service
	settings  *config.Config
	statusLog *statusLog
}

// New checks the options, and EdgeVPN's own settings in the environment. Its errors are for who wrote them.
func New(o Options) (*Bridge, error) {
	b := &Bridge{keyDir: o.KeyDir, statusLog: newStatusLog(cmp.Or(o.Log, slog.Default()))}
	var err error
	if b.address, err = parseAddress(o.Address); err != nil {
		return nil, err
	}
	if b.toMesh, err = parseToMesh(o.ToMesh); err != nil {
		return nil, err
	}
	if b.toEdgeVPN, err = parseToEdgeVPN(o.ToEdgeVPN, b.address); err != nil {
		return nil, err
	}
	if len(b.toMesh)+len(b.toEdgeVPN) == 0 {
		return nil, errors.New("nothing to carry: name a service with --to-mesh or --to-edgevpn")
	}
	b.settings, err = settings()
	return b, err
}

// Run joins the EdgeVPN network and carries connections until ctx ends. It returns an error if this machine cannot take
// part at all. Whoever is not there is waited for.
func (b *Bridge) Run(ctx context.Context) error {
	key, err := loadKey(b.keyDir, b.address.Addr())
	if err != nil {
		return err
	}
	b.settings.Privkey = key
	b.settings.Address = b.address.String() // EdgeVPN also dials nobody at addresses of its own network
	b.settings.Ownership.TTL = cmp.Or(b.settings.Ownership.TTL, ownershipTTL)
	nodeOptions, vpnOptions, err := b.settings.ToOpts(logger.New(log.LevelError))
	if err != nil {
		return fmt.Errorf("settings of EdgeVPN: %w", err)
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	device, err := newDevice(ctx, b.address.Addr(), b.settings.InterfaceMTU)
	if err != nil {
		return err
	}
	packets, err := vpn.Register(append(vpnOptions,
		vpn.WithInterface(device),
		vpn.NetLinkBootstrap(false),
	)...)
	if err != nil {
		return fmt.Errorf("register with EdgeVPN: %w", err)
	}
	watch := func(ctx context.Context, _ node.Config, n *node.Node, ledger *blockchain.Ledger) error {
		wg.Go(func() { b.watch(ctx, n.Host(), ledger) })
		return nil
	}
	// In this order: EdgeVPN starts one after another, and the last one carries packets until ctx ends.
	n, err := node.New(slices.Concat(
		nodeOptions,
		services.Alive(heartbeatInterval, scrubInterval, offlineTimeout),
		[]node.Option{node.WithNetworkService(watch)},
		packets,
	)...)
	if err != nil {
		return fmt.Errorf("prepare EdgeVPN: %w", err)
	}

	wg.Go(func() { b.serveEdgeVPN(ctx, device) })
	for _, s := range b.toEdgeVPN {
		wg.Go(func() { b.serveMesh(ctx, device, s) })
	}
	err = n.Start(ctx)
	if host := n.Host(); host != nil {
		host.Close() // the others notice at once; this process ends in any case
	}
	if err != nil {
		return fmt.Errorf("join the EdgeVPN network: %w", err)
	}
	return nil
}
