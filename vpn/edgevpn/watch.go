package edgevpn

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/peerstore"
	"github.com/mudler/edgevpn/pkg/blockchain"
	"github.com/mudler/edgevpn/pkg/protocol"
	"github.com/mudler/edgevpn/pkg/types"
)

const (
	checkInterval        = 10 * time.Second
	reconnectAfterChecks = 5 // looks; by then the others have given up connections to a process before this one
)

// watch says who of the EdgeVPN network is in reach, and dials again whoever is not. EdgeVPN alone gives up: it forgets
// where a machine was a quarter of an hour after the connection broke, and multicast DNS reports each machine once.
//
// It also ends silences. When a machine is killed and starts again at once, the others have a new connection to it, and
// one that is dead. When that one times out, libp2p's pubsub forgets what the machine listens to, and never tells it
// anything again (handleDeadPeers in go-libp2p-pubsub v0.16.0). So a connection has to be closed everywhere before the
// next one is made.
func (b *Bridge) watch(ctx context.Context, h host.Host, ledger *blockchain.Ledger) {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	h.Network().Notify(&network.NotifyBundle{DisconnectedF: func(n network.Network, dead network.Conn) {
		// A relayed connection ends when there is a direct one, which is as it should be.
		if !dead.Stat().Limited && n.Connectedness(dead.RemotePeer()) == network.Connected {
			n.ClosePeer(dead.RemotePeer()) // the other machine was killed
			ticker.Reset(checkInterval)    // it is dialled then, and not at once
		}
	}})
	for isolatedChecks := 1; ; isolatedChecks++ {
		if b.checkPeers(ctx, h, ledger.CurrentData()[protocol.MachinesLedgerKey]) {
			isolatedChecks = 0
		} else {
			connectAll(ctx, h, isolatedChecks%reconnectAfterChecks == 0) // this machine was killed
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// checkPeers goes through the machines of EdgeVPN's ledger, which has them by their addresses, and returns whether there are
// others.
func (b *Bridge) checkPeers(ctx context.Context, h host.Host, machines map[string]blockchain.Data) bool {
	others, reached := 0, 0
	own := b.address.Addr().String()
	for address, data := range machines {
		var machine types.Machine
		if err := data.Unmarshal(&machine); err != nil {
			continue // whoever holds the token can write anything there
		}
		id, err := peer.Decode(machine.PeerID)
		switch {
		case err != nil:
			continue
		case id == h.ID():
			b.statusLog.report(own, "is this machine's in the EdgeVPN network")
			continue
		case address == own:
			b.statusLog.report(own, "belongs to %q in the EdgeVPN network: give --address one that no machine has. "+
				"If this machine had it before, and lost its key, it gets it back within eight minutes", machine.Hostname)
		}
		others++
		if connect(ctx, h, id) {
			reached++
		}
	}
	if others == 0 {
		b.statusLog.report("EdgeVPN", "waits for another machine of the network. Does one run, in this LAN or with a way "+
			"to the Internet, with this token? If it is one of Kairos 3, set EDGEVPNOWNERSHIP=off here")
		return false
	}
	b.statusLog.report("EdgeVPN", "%d of %d machines are in reach", reached, others)
	return true
}

// connectAll connects to all machines that speak EdgeVPN, or closes these connections, for the next call to make anew. With a
// DHT there are also connections to strangers.
func connectAll(ctx context.Context, h host.Host, disconnect bool) {
	for _, id := range h.Peerstore().Peers() {
		supported, err := h.Peerstore().SupportsProtocols(id, protocol.EdgeVPN.ID())
		switch {
		case err != nil || len(supported) == 0 || id == h.ID():
		case disconnect:
			h.Network().ClosePeer(id)
		default:
			connect(ctx, h, id)
		}
	}
}

func connect(ctx context.Context, h host.Host, id peer.ID) bool {
	h.Peerstore().AddAddrs(id, h.Peerstore().Addrs(id), peerstore.PermanentAddrTTL)
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return h.Connect(ctx, peer.AddrInfo{ID: id}) == nil
}

// statusLog log one sentence about each thing, and another one when it is no longer true.
type statusLog struct {
	log *slog.Logger

	mu   sync.Mutex
	last map[string]string // by what they are about
}

func newStatusLog(log *slog.Logger) *statusLog {
	return &statusLog{log: log, last: map[string]string{}}
}

func (n *statusLog) report(subject, format string, args ...any) {
	msg := subject + ": " + fmt.Sprintf(format, args...)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.last[subject] != msg {
		n.last[subject] = msg
		n.log.Info(msg)
	}
}
