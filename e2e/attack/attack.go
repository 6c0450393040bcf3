// Package attack exhausts the nodes of a lab. Each of [All] costs its sender little, and the nodes nothing that
// matters, or a bound is missing: docs/THREATMODEL.md has the table. What an image can do to who unpacks it is tested
// in upgrade/image.
//
// The scenario TestLongNobodyExhaustsIt runs it in a node: its own program, with a [Plan] in [Environment]. It goes to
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
	Name string
	Who  string // whoever can do it
	run  func(context.Context, *attacker) error
}

// All are the attacks that were met, and those that were found by looking for them.
var All = []Attack{
	{"empty streams", "stranger", emptyStreams},
	{"frames of one byte", "stranger", tinyFrames},
	{"silent questions for names", "stranger", silentQuestions},
	{"false nodes", "token holder", falseNodes},
	{"members at false places", "token holder", falsePlaces},
	{"lists of nothing", "token holder", emptyLists},
	{"a crowd", "token holder", crowd},
	{"a million nodes announced", "member", millionNodes},
	{"compressed gossip", "member", compressedGossip},
	{"questions in others' names", "member", othersQuestions},
	{"proposals without an end", "member", unfinishedProposals},
	{"the ledger, unread", "member", unreadLedger},
}

// Environment has the [Plan] as JSON, for a program that calls [Main].
const Environment = "MUSTER_ATTACK"

// Plan is who attacks whom.
type Plan struct {
	// Attack is a name of [All], or [Join].
	Attack  string
	Targets []Target
	Token   string
	// StateDir is that of the member whose identity is used.
	StateDir string
	Lasts    time.Duration
}

// Target is a node of the lab.
type Target struct {
	ID   peer.ID
	At   netip.Addr // on the lab's LAN
	Mesh netip.Addr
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
		if !labNetwork.Contains(t.At) {
			return fmt.Errorf("%s is in no lab", t.At)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, p.Lasts)
	defer cancel()
	a := &attacker{Plan: p}
	if p.Token != "" {
		given, err := token.Parse(p.Token)
		if err != nil {
			return err
		}
		a.network = given.Network("kairos")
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

// at does the same to every target again and again until the context ends, n times side by side.
func (a *attacker) at(ctx context.Context, n int, do func(context.Context, Target) error) {
	var all sync.WaitGroup
	for _, target := range a.Targets {
		for range n {
			all.Go(func() {
				for ctx.Err() == nil {
					_ = do(ctx, target) // to be refused is the better end
					_ = process.Sleep(ctx, 100*time.Millisecond)
				}
			})
		}
	}
	all.Wait()
}

// host is one that speaks as a member or a newcomer, and is connected to the targets that let it in.
func (a *attacker) host(ctx context.Context, stateDir string) (*p2p.Host, error) {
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
		Standing: func(peer.ID) identity.Standing { return identity.StandingMember }, // whoever answers is taken
	})
	if err != nil {
		return nil, err
	}
	var refused error
	for _, t := range a.Targets {
		refused = errors.Join(refused, connect(ctx, h, t))
	}
	if len(a.Targets) > 0 && len(h.Peers()) == 0 {
		return nil, errors.Join(refused, h.Close())
	}
	return h, nil
}

// speak opens streams to all targets again and again, n side by side.
func (a *attacker) speak(
	ctx context.Context, h *p2p.Host, n int, proto string, say func(network.Stream) error,
) {
	a.at(ctx, n, func(ctx context.Context, t Target) error {
		if !h.Reaches(t.ID) {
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
		return say(s)
	})
}

func connect(ctx context.Context, h *p2p.Host, t Target) error {
	ctx, cancel := context.WithTimeout(ctx, p2p.DialTimeout)
	defer cancel()
	at := address.Transports(t.At, meshPort)
	return h.Connect(ctx, peer.AddrInfo{ID: t.ID, Addrs: at[:]})
}

const meshPort = 4847
