package ledger

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/founding/foundingtest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/memnet"
	"github.com/muster-edge/muster/roles"
)

// testSite is an in-process site with real files, real Raft and an in-memory network.
type testSite struct {
	t      testing.TB
	net    *memnet.Network
	cert   founding.Certificate
	nodes  []*testNode
	timing Timing
}

type testNode struct {
	site     *testSite
	dir      string
	identity *identity.Identity
	host     *memnet.Host
	*Ledger
	configure func(*Config)

	isDiskHung atomic.Bool
}

func newIdentity(t testing.TB, name string) (*identity.Identity, string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	id, _, err := identity.Open(dir, identity.Hardware{ID: "env:" + name})
	require.NoError(t, err)
	return id, filepath.Join(dir, "ledger")
}

// newSite creates founders and their certificate, without starting them. The first nodes are the masters.
func newSite(t testing.TB, founders, masters int) *testSite {
	t.Helper()
	ignore := goleak.IgnoreCurrent()
	t.Cleanup(func() {
		err := goleak.Find(ignore)
		for end := time.Now().Add(20 * time.Second); err != nil &&
			time.Now().Before(end); { // goleak.Find itself waits half a second
			err = goleak.Find(ignore)
		}
		require.NoError(t, err)
	})
	s := &testSite{t: t, net: memnet.New(), timing: fastTiming()}
	for i := range founders {
		s.addNode(fmt.Sprintf("n%d", i+1))
	}
	slices.SortFunc(s.nodes, func(a, b *testNode) int {
		if a.identity.ID().String() < b.identity.ID().String() {
			return -1
		}
		return 1
	})
	s.cert = certify(t, s.nodes, masters)
	for _, n := range s.nodes {
		n.host.SetInfo(p2p.PeerInfo{Site: s.cert.Genesis.Site})
	}
	t.Cleanup(func() {
		for _, n := range s.nodes {
			n.stop()
		}
	})
	return s
}

func (s *testSite) addNode(name string) *testNode {
	id, dir := newIdentity(s.t, name)
	n := &testNode{site: s, dir: dir, identity: id, host: s.net.Host(id.ID(), s.cert.Genesis.Site)}
	n.host.Link = testLink
	s.nodes = append(s.nodes, n)
	return n
}

// testLink is the link that nodes are on by default.
const testLink = "lan"

// certify bootstraps a site synchronously, without a network. The first nodes are the masters.
func certify(t testing.TB, nodes []*testNode, masters int) founding.Certificate {
	t.Helper()
	var founders []foundingtest.Founder
	for _, n := range nodes {
		founders = append(founders, foundingtest.Founder{Identity: n.identity, Dir: n.dir})
	}
	site := testGenesis()
	site.Site = fmt.Sprintf("%016x", rand.Uint64())
	return foundingtest.Certify(t, site, founders, masters)
}

// testGenesis returns the genesis record of a site with one fictitious node.
func testGenesis() founding.Genesis {
	id := "12D3KooWHFd1gyNYFqxt7ke9FY2VoVVWY2XSPhvL9vg2pB6wQGfa"
	return founding.Genesis{
		Version: founding.GenesisVersion, Site: "00000000000000aa", Founders: []string{id}, Masters: []string{id},
		Policy: json.RawMessage(`{}`), Range: "10.1.0.0/16", Proposer: id,
	}
}

// found starts the ledger on every initial node.
func (s *testSite) found() *testSite {
	s.t.Helper()
	for _, n := range s.nodes {
		n.found()
	}
	return s
}

func (n *testNode) config() Config {
	level := slog.LevelWarn
	if os.Getenv("LEDGER_TEST_LOG") != "" {
		level = slog.LevelDebug
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
	c := Config{
		Dir: n.dir, Identity: n.identity, Host: n.host, Log: log.With("node", identity.ShortID(n.identity.ID())),
		Timing: n.site.timing, IsDiskHung: n.isDiskHung.Load,
	}
	if n.configure != nil {
		n.configure(&c)
	}
	return c
}

func (n *testNode) id() peer.ID { return n.identity.ID() }

func (n *testNode) found() {
	n.site.t.Helper()
	l, err := Found(n.config(), n.site.cert)
	require.NoError(n.site.t, err)
	n.Ledger = l
}

func (n *testNode) join(site Site) {
	n.site.t.Helper()
	n.host.SetInfo(p2p.PeerInfo{Site: site.ID})
	l, err := Join(n.config(), site)
	require.NoError(n.site.t, err)
	n.Ledger = l
}

// stop disconnects the node and closes its ledger.
func (n *testNode) stop() {
	n.site.t.Helper()
	if n.Ledger == nil {
		return
	}
	n.host.Kill()
	require.NoError(n.site.t, n.Ledger.Close())
	n.Ledger = nil
}

// restart opens the ledger from disk on a new host.
func (n *testNode) restart() {
	n.site.t.Helper()
	n.host = n.site.net.Host(n.id(), n.site.cert.Genesis.Site)
	n.host.Link = testLink
	l, err := Open(n.config())
	require.NoError(n.site.t, err)
	n.Ledger = l
}

func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// eventually polls cond with a generous timeout.
func eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	require.Eventually(t, cond, 30*time.Second, 5*time.Millisecond, what)
}

// coordinator waits until a running node is the coordinator, and returns it.
func (s *testSite) coordinator() *testNode {
	s.t.Helper()
	var c *testNode
	eventually(s.t, "a coordinator", func() bool {
		for _, n := range s.nodes {
			if n.Ledger != nil && n.IsCoordinator() {
				c = n
				return true
			}
		}
		return false
	})
	return c
}

// waitForIndex waits until every running node has reached index.
func (s *testSite) waitForIndex(index uint64) {
	s.t.Helper()
	eventually(s.t, fmt.Sprintf("index %d everywhere", index), func() bool {
		for _, n := range s.nodes {
			if n.Ledger != nil && n.Index() < index {
				return false
			}
		}
		return true
	})
}

// dnsTxn returns a transaction that any master may propose.
func dnsTxn(name, addr string, index uint64) decisions.Txn {
	v, err := roles.EncodeRecord(roles.DNS{A: []string{addr}})
	if err != nil {
		panic(err)
	}
	return decisions.Txn{}.If(roles.DNSKey(name), index).Set(roles.DNSKey(name), v)
}

// fastTiming returns short timeouts that still tolerate brief CPU starvation.
func fastTiming() Timing {
	t := DefaultTiming()
	t.HeartbeatTimeout = 500 * time.Millisecond
	t.ElectionTimeout = 500 * time.Millisecond
	t.LeaderLeaseTimeout = 400 * time.Millisecond
	t.CommitInterval = time.Second
	t.RPCTimeout = time.Second
	t.SnapshotInterval = time.Second
	t.ProposeAttemptTimeout = 2 * time.Second
	t.KeepaliveInterval = time.Second
	t.FollowRetryInterval = 50 * time.Millisecond
	return t
}
