// Package attack exhausts the nodes of a lab. Each of [All] costs its sender little, and the nodes nothing that
// matters, or a bound is missing: docs/THREATMODEL.md has the table. What an image can do to who unpacks it is tested
// in upgrade/image.
//
// The scenario TestLongNobodyExhaustsIt runs it in a node: its own program, with a [Plan] in [PlanEnv]. It goes to
// addresses of the lab and to no others.
package attack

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
	Actor string // whoever can do it
	run   func(context.Context, *attacker) error
}

// All are the attacks that were met, and those that were found by looking for them.
var All = []Attack{
	{"empty streams", "stranger", emptyStreams},
	{"frames of one byte", "stranger", tinyFrames},
	{"silent questions for names", "stranger", idleDNSConns},
	{"false nodes", "token holder", fakeNodes},
	{"members at false places", "token holder", spoofedAddresses},
	{"lists of nothing", "token holder", emptyLists},
	{"a crowd", "token holder", sybilFlood},
	{"a million nodes announced", "member", millionNodes},
	{"compressed gossip", "member", compressedGossip},
	{"questions in others' names", "member", spoofedPings},
	{"proposals without an end", "member", unfinishedProposals},
	{"the ledger, unread", "member", unreadLedger},
}

// PlanEnv has the [Plan] as JSON, for a program that calls [Main].
const PlanEnv = "MUSTER_ATTACK"

// Plan is who attacks whom.
type Plan struct {
	// Attack is a name of [All], or [Join].
	Attack  string
	Targets []Target
	Token   string
	// StateDir is that of the member whose identity is used.
	StateDir string
	Duration time.Duration
}

// Target is a node of the lab.
type Target struct {
	ID       peer.ID
	LANAddr  netip.Addr // on the lab's LAN
	MeshAddr netip.Addr
}

// Join is no attack: a newcomer is let in by all targets, over TCP.
const Join = "join"

// Main carries out a plan, and returns the exit code.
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

// labNetwork is that of every lab, and of nothing else on the machine.
var labNetwork = netip.MustParsePrefix("172.30.0.0/16")

func (p Plan) run(ctx context.Context) error {
	for _, t := range p.Targets {
		if !labNetwork.Contains(t.LANAddr) {
			return fmt.Errorf("%s is in no lab", t.LANAddr)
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
		return fmt.Errorf("there is no attack %q", p.Attack)
	}
	err := All[i].run(ctx, a)
	if ctx.Err() != nil {
		return nil // it went on until its end
	}
	return err
}

type attacker struct {
	Plan
	network token.Network
}

// repeat does the same to every target again and again until the context ends, n times side by side.
func (a *attacker) repeat(ctx context.Context, n int, do func(context.Context, Target) error) {
	var wg sync.WaitGroup
	for _, target := range a.Targets {
		for range n {
			wg.Go(func() {
				for ctx.Err() == nil {
					_ = do(ctx, target) // to be refused is the better end
					_ = process.Sleep(ctx, 100*time.Millisecond)
				}
			})
		}
	}
	wg.Wait()
}

// newHost is one that speaks as a member or a newcomer, and is connected to the targets that let it in.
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
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusMember }, // whoever answers is taken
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

// openStreams opens streams to all targets again and again, n side by side.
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
