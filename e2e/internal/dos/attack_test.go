package dos

import (
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

func TestAttacks_RejectTargetsOutsideLab(t *testing.T) {
	require.ErrorContains(t, Plan{Targets: []Target{{LANAddr: netip.MustParseAddr("192.0.2.1")}}}.run(t.Context()), "not a lab address")
}

// An attack that never reached its target would make the site appear resistant.
func TestAttacks_ReachTheirTarget(t *testing.T) {
	lab := labNetwork
	labNetwork = netip.MustParsePrefix("127.0.0.0/8")
	t.Cleanup(func() { labNetwork = lab })
	t.Setenv(identity.HardwareIDEnv, "test")
	tok, err := token.Generate(token.Options{})
	require.NoError(t, err)
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:target"})
	require.NoError(t, err)
	addr := netip.AddrFrom4([4]byte{127, 30, byte(rand.N(256)), byte(2 + rand.N(250))})
	target, err := p2p.NewHost(p2p.HostConfig{
		Identity: id, Network: tok.Network("kairos"), Port: meshPort, Listen: []netip.Addr{addr},
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusMember },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, target.Close()) })

	state := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(state, "ledger"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(state, "ledger", "ledger.json"), []byte(`{"site":{"id":"s"}}`), 0o600))
	plan := Plan{
		Targets: []Target{{ID: id.ID(), LANAddr: addr, MeshAddr: addr}}, Token: tok.Encode(), StateDir: state, Duration: 20 * time.Second,
	}
	for name, proto := range map[string]protocol.ID{
		"empty lists":               "/muster/genesis/1",
		"a million nodes announced": "/muster/gossip-compare/1/site-s-0",
		"compressed gossip":         "/muster/gossip/1/site-s-0",
		"spoofed pings":             "/muster/gossip/1/site-s-0",
		"unfinished proposals":      "/muster/propose/1",
		"unread ledger stream":      "/muster/follow/1",
		"Sybil flood":               "",
		"empty streams":             "",
		"one-byte frames":           "",
	} {
		t.Run(name, func(t *testing.T) {
			accepted := make(chan struct{})
			arrived := sync.OnceFunc(func() { close(accepted) })
			if proto != "" {
				target.Handle(proto, p2p.AccessMember, func(s network.Stream) {
					if n, _ := io.CopyN(io.Discard, s, 20); n > 0 {
						arrived()
					}
					_ = s.Reset()
				})
				defer target.RemoveHandler(proto)
			}
			one := plan
			one.Attack = name
			if proto == "" {
				one.Duration = 2 * time.Second
				arrived() // targets the libp2p host, which has its own tests
			}
			ended := make(chan error, 1)
			go func() { ended <- one.run(t.Context()) }()
			select {
			case <-accepted:
			case err := <-ended:
				require.FailNow(t, "it ended before it arrived", "%v", err)
			}
			if proto == "" {
				require.NoError(t, <-ended)
			}
		})
	}
	require.NotEmpty(t, target.Refusals().Counts(), "unauthenticated peers reached the TLS handshake")
	plan.Attack = Join
	require.NoError(t, plan.run(t.Context()))
}
