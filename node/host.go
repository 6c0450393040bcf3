package node

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"syscall"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/discovery"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// openHost starts the mesh's control plane.
func (a *Agent) openHost() error {
	cfg := p2p.HostConfig{
		Identity: a.identity, Network: a.tokens.Networks().Current, Port: a.opts.Port, Listen: a.opts.Listen,
		MembershipStatus: a.membershipStatus, IsHidden: a.localAddrs.IsExcluded, LANAddrs: a.localAddrs.LANAddrs,
		IsApproved: a.isApproved, Log: a.log,
	}
	if len(a.opts.Config.P2P.Relays) > 0 {
		cfg.RelayListener = a.relayListener
	}
	host, err := p2p.NewHost(cfg)
	if errors.Is(err, syscall.EADDRINUSE) {
		if holder := cmp.Or(connlimit.PortOwner("udp", a.opts.Port), connlimit.PortOwner("tcp", a.opts.Port)); holder != "" {
			err = fmt.Errorf("%w: port %d is in use by %s; stop that process, because the mesh needs the port",
				err, a.opts.Port, holder)
		}
	}
	if err != nil {
		return err
	}
	if err := host.SetNetworks(a.tokens.Networks()); err != nil {
		return errors.Join(err, host.Close())
	}
	a.ledgerConfig = ledger.Config{
		Dir: a.path("ledger"), Identity: a.identity, Host: host, Log: a.log, Repairs: repair.Journal{Dir: a.opts.StateDir},
		CheckJoin: a.sites.CheckJoin, SSHKeys: (&adminKeys{config: a.configReader}).current, IsDiskHung: a.disk.IsHung,
	}
	a.host = host
	a.sharedHost.Store(host)
	return nil
}

// joinerRank returns the rank of this node while it has no site.
func (a *Agent) joinerRank() discovery.Rank {
	c := a.opts.Config
	_, ofRow := a.ownRow()
	switch role := cmp.Or(ofRow, staticRole(c)); {
	case c.P2P.JoinOnly:
		return discovery.RankJoinOnly
	case role == roles.Master:
		return discovery.RankMaster
	case role == roles.None && member.PolicyOf(c).Auto:
		return discovery.RankAuto
	}
	return discovery.RankWorker
}

// memberAddrs returns the LAN addresses in a member's facts, with this node's port, which all nodes normally share.
func (a *Agent) memberAddrs(id peer.ID) []multiaddr.Multiaddr {
	f, known := a.factCache.Get(id)
	if !known || a.opts.Port == 0 {
		return nil
	}
	var all []multiaddr.Multiaddr
	for _, candidate := range f.VPN.Candidates {
		forms := address.Transports(candidate.Addr(), a.opts.Port)
		all = append(all, forms[:]...)
	}
	return all
}

// adminKeys provides the SSH keys that may confirm a recovery. They change without a restart of the agent. It caches
// them, because peers cause the calls, and expanding the stages is slow.
type adminKeys struct {
	config interface{ Applied() *config.Config }

	mu     sync.Mutex
	source *config.Config
	keys   []ssh.PublicKey
}

func (k *adminKeys) current() []ssh.PublicKey {
	k.mu.Lock()
	defer k.mu.Unlock()
	if applied := k.config.Applied(); applied != k.source {
		k.source = applied
		k.keys = applied.Stages().AdminKeys()
	}
	return k.keys
}

// membershipStatus returns a peer's status for admission, from the local copy of the ledger.
func (a *Agent) membershipStatus(id peer.ID) identity.MembershipStatus {
	m := a.member.Load()
	if m != nil {
		if s := m.members.Status(id); s != identity.StatusUnknown {
			return s
		}
		// A removed node keeps its access, so that it can learn of its removal from the ledger.
		if roles.IsRemoved(m.ledger.View(), site.NodeID(id)) {
			return identity.StatusMember
		}
		if m.ledger.IsProvenMaster(id) {
			return identity.StatusMember
		}
	}
	// A replica that is rebuilding cannot tell which initial members were revoked.
	isRebuilding := m != nil && m.ledger.IsRebuilding()
	if founding := a.founding.Load(); founding != nil && !isRebuilding {
		cert, founded := founding.Certificate()
		isFounder := founded && cert.Genesis.IsFounder(id.String())
		if isFounder && (m == nil || m.ledger.IsBootstrappedBy(cert.Genesis)) {
			return identity.StatusMember // the initial members trust each other before the ledger has its first entry
		}
	}
	if _, isUser := a.LookupUser(site.NodeID(id)); isUser {
		return identity.StatusUser
	}
	return identity.StatusUnknown
}

// isApproved implements [p2p.HostConfig.IsApproved].
func (a *Agent) isApproved(id peer.ID) bool {
	m := a.member.Load()
	return m != nil && roles.MayUseReplacedToken(m.ledger.View(), site.NodeID(id))
}

// Peers returns the connected peers, or nil before the control plane has started.
func (a *Agent) Peers() []p2p.Peer {
	if host := a.sharedHost.Load(); host != nil {
		return host.Peers()
	}
	return nil
}
