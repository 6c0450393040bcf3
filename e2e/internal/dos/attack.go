// Package dos implements resource exhaustion attacks on the nodes of a lab. Each attack in [All] is cheap for the
// attacker. If it harms a node, a limit is missing. Malicious images are tested in upgrade/image.
//
// The scenario TestReleaseDoS_MastersStayWithinResourceLimits runs its own binary inside a node, with a [Plan] in
// [PlanEnv]. Only lab addresses can be attacked.
package dos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// Attack is one way to exhaust a node.
type Attack struct {
	Name  string
	Actor string // the access that the attacker needs
	run   func(context.Context, *attacker) error
}

// All lists the attacks. Some were observed in practice, and others were found in code review.
var All = []Attack{
	{"empty streams", "unauthenticated", emptyStreams},
	{"one-byte frames", "unauthenticated", tinyFrames},
	{"idle DNS connections", "unauthenticated", idleDNSConns},
	{"fake nodes", "token holder", fakeNodes},
	{"spoofed member addresses", "token holder", spoofedAddresses},
	{"empty lists", "token holder", emptyLists},
	{"Sybil flood", "token holder", sybilFlood},
	{"a million nodes announced", "member", millionNodes},
	{"compressed gossip", "member", compressedGossip},
	{"spoofed pings", "member", spoofedPings},
	{"unfinished proposals", "member", unfinishedProposals},
	{"unread ledger stream", "member", unreadLedger},
}

// PlanEnv is the environment variable with the [Plan] as JSON, for a binary that calls [Main].
const PlanEnv = "MUSTER_ATTACK"

// Plan selects an attack and its targets.
type Plan struct {
	// Attack is the name of an entry in [All], or [Join].
	Attack  string
	Targets []Target
	Token   string
	// StateDir is the state directory of the member whose identity is used.
	StateDir string
	Duration time.Duration
}

// Target is a node of the lab.
type Target struct {
	ID       peer.ID
	LANAddr  netip.Addr // on the lab's LAN
	MeshAddr netip.Addr
}

// Join is a pseudo-attack that only checks that all targets admit a new node over TCP.
const Join = "join"

// Main runs a JSON-encoded plan and returns the exit code.
func Main(plan string) int {
	var p Plan
	err := json.Unmarshal([]byte(plan), &p)
	if err == nil {
		err = p.run(context.Background())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "attack:", err)
		return 1
	}
	return 0
}

// labNetwork is the network that all labs use, and nothing else on the host.
var labNetwork = netip.MustParsePrefix("172.30.0.0/16")

func (p Plan) run(ctx context.Context) error {
	for _, t := range p.Targets {
		if !labNetwork.Contains(t.LANAddr) {
			return fmt.Errorf("%s is not a lab address", t.LANAddr)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, p.Duration)
	defer cancel()
	a := &attacker{Plan: p}
	if p.Token != "" {
		tok, err := token.Parse(p.Token)
		if err != nil {
			return err
		}
		a.network = tok.Network("kairos")
	}
	if p.Attack == Join {
		return join(ctx, a)
	}
	i := slices.IndexFunc(All, func(one Attack) bool { return one.Name == p.Attack })
	if i < 0 {
		return fmt.Errorf("unknown attack %q", p.Attack)
	}
	err := All[i].run(ctx, a)
	if ctx.Err() != nil {
		return nil // the attack ran for its full duration
	}
	return err
}

type attacker struct {
	Plan
	network token.Network
}

// repeat calls do for every target in n concurrent loops, until ctx is done.
func (a *attacker) repeat(ctx context.Context, n int, do func(context.Context, Target) error) {
	var wg sync.WaitGroup
	for _, target := range a.Targets {
		for range n {
			wg.Go(func() {
				for ctx.Err() == nil {
					_ = do(ctx, target) // a refusal is the desired outcome
					_ = process.Sleep(ctx, 100*time.Millisecond)
				}
			})
		}
	}
	wg.Wait()
}

// newHost returns a host with the identity in stateDir, connected to the targets that admit it.
func (a *attacker) newHost(ctx context.Context, stateDir string) (*p2p.Host, error) {
	hardware, err := identity.ReadHardware()
	if err != nil {
		return nil, err
	}
	id, _, err := identity.Open(stateDir, hardware)
	if err != nil {
		return nil, err
	}
	h, err := p2p.NewHost(p2p.HostConfig{
		Identity: id, Network: a.network,
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusMember }, // trust every peer
	})
	if err != nil {
		return nil, err
	}
	var dialErr error
	for _, t := range a.Targets {
		dialErr = errors.Join(dialErr, connect(ctx, h, t))
	}
	if len(a.Targets) > 0 && len(h.Peers()) == 0 {
		return nil, errors.Join(dialErr, h.Close())
	}
	return h, nil
}

// openStreams repeatedly opens streams to every target, n at a time.
func (a *attacker) openStreams(
	ctx context.Context, h *p2p.Host, n int, proto string, send func(network.Stream) error,
) {
	a.repeat(ctx, n, func(ctx context.Context, t Target) error {
		if !h.IsConnected(t.ID) {
			if err := connect(ctx, h, t); err != nil {
				return err
			}
		}
		s, err := h.Open(ctx, t.ID, protocol.ID(proto))
		if err != nil {
			return err
		}
		defer func() { _ = s.Reset() }()
		defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
		return send(s)
	})
}

func connect(ctx context.Context, h *p2p.Host, t Target) error {
	ctx, cancel := context.WithTimeout(ctx, p2p.DialTimeout)
	defer cancel()
	addr := address.Transports(t.LANAddr, meshPort)
	return h.Connect(ctx, peer.AddrInfo{ID: t.ID, Addrs: addr[:]})
}

const meshPort = 4847
