package cluster

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func testConfig(t *testing.T, text string) *config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(file, []byte("#cloud-config\n"+text), 0o600))
	c, _, err := config.Load(t.Context(), config.Sources{Files: []string{file}})
	require.NoError(t, err)
	return c
}

// box is a site of one master: its ledger, its K3s and the rest of the machine are made up, and time is a test's own.
type box struct {
	t       *testing.T
	ledger  *sitetest.Ledger
	sayings *site.Sayings
	watch   *site.Watch
	k3s     *madeUpK3s
	turns   *Turns
	rollout *Rollout
	own     *Kubernetes
	// wish and fence are what the machine asks for, proved whether its image is good.
	wish   rollout.Wish
	fence  uint64
	proved bool
	events []string
}

func newBox(t *testing.T) *box {
	own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:box"})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), own)
	require.NoError(t, err)
	log, self := slog.New(slog.DiscardHandler), own.ID()
	policy, err := roles.DefaultPolicy().MarshalJSON()
	require.NoError(t, err)
	b := &box{
		t: t, proved: true, sayings: site.NewSayings(self, store, log),
		ledger: sitetest.NewLedger(self, decisions.NewView(4,
			sitetest.Record(t, roles.KeyGenesis, 1, founding.Genesis{
				Version: founding.GenesisVersion, Site: "5a17e", Founders: []string{self.String()},
				Masters: []string{self.String()}, Policy: policy, Range: "10.1.0.0/16", Proposer: self.String(),
			}),
			sitetest.Record(t, roles.MemberKey(site.NodeID(self)), 2,
				roles.MemberRecord{Member: roles.Member{ID: site.NodeID(self), Hostname: "box"}}),
			sitetest.Record(t, roles.RoleKey(site.NodeID(self)), 3, roles.RoleRecord{Role: roles.Master}),
			sitetest.Record(t, roles.KeyEpoch, 4, roles.Epoch{N: 1, Init: site.NodeID(self)}),
		)),
		k3s: &madeUpK3s{state: k3s.State{Running: true, Serving: true, NodeReady: true}},
	}
	b.watch = site.NewWatch(self, b.ledger, b.sayings, func() *membership.Membership { return nil }, true)
	name := func(roles.NodeID) string { return "box" }
	event := func(_, what, _ string) { b.events = append(b.events, what) }
	b.turns = &Turns{
		Ledger: b.ledger, Wish: func() (rollout.Wish, uint64) { return b.wish, b.fence },
		Proved: func() bool { return b.proved }, Decisions: b.watch.Decisions, Self: site.NodeID(self),
		Changed: func() {},
	}
	b.rollout = &Rollout{Ledger: b.ledger, Event: event, Log: log}
	b.own = &Kubernetes{
		Yield:  func(context.Context) error { return nil },
		Ledger: b.ledger, Distro: b.k3s, Turns: b.turns, Name: name, Event: event, Changed: func() {}, Log: log,
	}
	b.says(func(*site.Facts) {})
	return b
}

// says has the machine say something else of itself; else it is well.
func (b *box) says(change func(*site.Facts)) {
	b.t.Helper()
	f := site.Facts{Hostname: "box", Ready: true}
	f.Wish, f.Back = b.turns.Facts(true)
	now := b.k3s.State()
	f.Kubernetes.Serving, f.Kubernetes.NodeReady = now.Serving, now.NodeReady
	change(&f)
	require.NoError(b.t, b.sayings.Publish(f))
}

func (b *box) now() *site.Snapshot {
	b.t.Helper()
	s, err := b.watch.Now()
	require.NoError(b.t, err)
	return s
}

// decide has the coordinator look at whose turn it is.
func (b *box) decide() rollout.Lease {
	b.t.Helper()
	b.says(func(*site.Facts) {})
	_, err := b.rollout.Run(b.t.Context(), b.now())
	require.NoError(b.t, err)
	return b.now().Target.Leases[string(b.turns.Self)]
}

// restart has K3s's controller look whether it is to restart, and returns what that waits for.
func (b *box) restart() string {
	b.t.Helper()
	waits, err := b.own.restart(b.t.Context(), b.now(), k3s.Spec{})
	require.NoError(b.t, err)
	b.turns.AskForK3s(waits != "")
	b.own.watch()
	return waits
}

// madeUpK3s is restarted when a spec allows that.
type madeUpK3s struct {
	k3s.Distro
	state k3s.State
	specs []k3s.Spec
	err   error // of Apply
	fails error // of what is done to its data
	// restored are the snapshots that it was given.
	restored []string
}

func (m *madeUpK3s) State() k3s.State { return m.state }

func (m *madeUpK3s) Apply(_ context.Context, spec k3s.Spec) error {
	m.specs = append(m.specs, spec)
	if spec.MayStop {
		m.state.Outdated = ""
	}
	return m.err
}

func (m *madeUpK3s) restarts() int {
	return len(slices.DeleteFunc(slices.Clone(m.specs), func(s k3s.Spec) bool { return !s.MayStop }))
}

func (m *madeUpK3s) Restore(_ context.Context, _ k3s.Spec, snapshot string) error {
	m.restored = append(m.restored, snapshot)
	return m.fails
}

func (m *madeUpK3s) Accept() error {
	m.state.Datastore.Trial = false
	return nil
}

func (m *madeUpK3s) Flush() error                                 { return nil }
func (m *madeUpK3s) Stop(context.Context) error                   { m.state = k3s.State{}; return m.fails }
func (m *madeUpK3s) ResetCluster(context.Context, k3s.Spec) error { return m.fails }
func (m *madeUpK3s) Wipe(context.Context, bool) (string, error)   { return "", m.fails }

func prefixes(all ...string) (out []netip.Prefix) {
	for _, p := range all {
		out = append(out, netip.MustParsePrefix(p))
	}
	return out
}
