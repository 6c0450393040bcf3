package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/founding/foundingtest"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/memnet"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	siteID       = "00000000000000aa"
	siteLink     = "lan"
	masters      = 3
	replaceAfter = 10 * time.Second
	// waitTimeout bounds each wait, in virtual time.
	waitTimeout = 10 * time.Minute
)

// world is a site of three masters and one worker, and its attackers.
type world struct {
	dir       string
	net       *memnet.Network
	token     token.Token
	join      roles.JoinPolicy // before the admin evicts the attackers
	honest    []*node
	attackers []*attacker

	mu         sync.Mutex
	rollouts   int // the admin has started those of imageDigest(1) to imageDigest(rollouts)
	violations []string
}

func imageDigest(n int) string { return fmt.Sprintf("sha256:%064d", n) }

// newWorld returns a bootstrapped site that has been running for more than an hour.
func newWorld(t *rapid.T, join roles.JoinPolicy) *world {
	dir, err := os.MkdirTemp("", "adversary")
	require.NoError(t, err)
	w := &world{dir: dir, net: memnet.New(), join: join}
	t.Cleanup(func() {
		for _, n := range w.nodes() {
			n.powerOff()
		}
		time.Sleep(time.Minute) // memberlist's probes outlive its shutdown
		require.NoError(t, os.RemoveAll(dir))
	})
	w.token, err = token.Generate(token.Options{})
	require.NoError(t, err)
	for i := range masters + 1 {
		n := w.newNode(t, fmt.Sprint("honest-", i))
		n.facts, n.controllers = healthyFacts(n.name), n.honestControllers
		w.honest = append(w.honest, n)
	}
	w.found(t)
	w.await(t, "every founder has a role", func() bool {
		return w.allHonest(func(s *site.Snapshot) bool { return len(s.State.Roles) == len(w.honest) })
	})
	w.runAdmin(t, "use the site, which ends its first hour", func(ctx context.Context, o *commands.Commands) error {
		return setPolicy(ctx, o, map[string]any{"replace_after": replaceAfter.String(), "join": join})
	})
	return w
}

// setPolicy commits what `muster config apply` does for the policy. The nodes here have no files.
func setPolicy(ctx context.Context, o *commands.Commands, fields map[string]any) error {
	txn, err := member.PolicyTxn(o.Ledger.View(), fields)
	if err == nil {
		_, err = o.Ledger.Propose(ctx, txn)
	}
	return err
}

func (w *world) newNode(t *rapid.T, name string) *node {
	n := &node{world: w, name: name, dir: filepath.Join(w.dir, name), request: ledger.EnrolmentRequest{Hostname: name}}
	var err error
	n.identity, _, err = identity.Open(n.dir, identity.Hardware{ID: "env:" + name})
	require.NoError(t, err)
	return n
}

func (w *world) found(t *rapid.T) {
	slices.SortFunc(w.honest, func(a, b *node) int { return strings.Compare(a.id().String(), b.id().String()) })
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters, policy.Kubernetes = true, masters-1, false
	policy.Range = netip.MustParsePrefix("10.1.0.0/16")
	text, err := json.Marshal(policy)
	require.NoError(t, err)
	var founders []foundingtest.Founder
	for _, n := range w.honest {
		founders = append(founders, foundingtest.Founder{Identity: n.identity, Dir: n.config(nil).Dir})
	}
	certificate := foundingtest.Certify(t, founding.Genesis{
		Version: founding.GenesisVersion, Site: siteID, Policy: text, Range: policy.Range.String(),
		Proposer: w.honest[0].id().String(),
	}, founders, masters)
	for _, n := range w.honest {
		l, err := ledger.Found(n.config(w.net.Host(n.id(), siteID)), certificate)
		require.NoError(t, err)
		require.NoError(t, l.Close())
		n.start()
	}
}

func (w *world) nodes() []*node {
	all := slices.Clone(w.honest)
	for _, a := range w.attackers {
		all = append(all, a.node)
	}
	return all
}

func (w *world) isHonest(id peer.ID) bool {
	return slices.ContainsFunc(w.honest, func(n *node) bool { return n.id() == id })
}

// allHonest reports whether all honest nodes are running and their snapshots satisfy cond.
func (w *world) allHonest(cond func(*site.Snapshot) bool) bool {
	for _, n := range w.honest {
		a := n.agent.Load()
		if a == nil {
			return false
		}
		if s, err := a.watch.Snapshot(); err != nil || !cond(s) {
			return false
		}
	}
	return true
}

// coordinator returns the honest node that is the coordinator, or nil.
func (w *world) coordinator() (*node, *agent) {
	for _, n := range w.honest {
		if a := n.agent.Load(); a != nil && a.ledger.IsCoordinator() {
			return n, a
		}
	}
	return nil, nil
}

func (w *world) await(t *rapid.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); !done(); time.Sleep(time.Second) {
		w.requireNoViolation(t)
		if time.Now().After(deadline) {
			var state []byte
			if _, a := w.coordinator(); a != nil {
				entry, _ := a.ledger.View().Get(roles.KeyRollout)
				state = entry.Value
			}
			t.Fatalf("never happened: %s\nrollout record: %.2000s", what, state)
		}
	}
}

// tryAdmin runs an admin's command on the coordinator, once.
func (w *world) tryAdmin(command func(context.Context, *commands.Commands) error) error {
	n, a := w.coordinator()
	if a == nil {
		return ledger.ErrNoQuorum
	}
	return command(context.Background(), n.commands(a))
}

// runAdmin repeats a command until it succeeds.
func (w *world) runAdmin(t *rapid.T, what string, command func(context.Context, *commands.Commands) error) {
	t.Helper()
	w.await(t, what, func() bool {
		err := w.tryAdmin(command)
		if err != nil && !errors.Is(err, ledger.ErrNoQuorum) {
			t.Logf("%s: %v", what, err)
		}
		return err == nil
	})
}

// newRollout returns the digest of a new image, and the command that rolls it out.
func (w *world) newRollout() (string, func(context.Context, *commands.Commands) error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rollouts++
	target := rollout.Image{Digest: imageDigest(w.rollouts), Version: fmt.Sprint("v", w.rollouts)}
	return target.Digest, func(ctx context.Context, o *commands.Commands) error {
		_, err := o.ChangeRollout(ctx, api.RolloutRequest{Action: api.RolloutStart, Target: &target})
		return err
	}
}

func (w *world) violate(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if text := fmt.Sprintf(format, args...); !slices.Contains(w.violations, text) {
		w.violations = append(w.violations, text)
	}
}

func (w *world) requireNoViolation(t *rapid.T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	require.Empty(t, w.violations)
}

// checkInvariants runs on every honest node, every second. It reports anything in that node's ledger that attackers control.
func (w *world) checkInvariants(n *node, a *agent, s *site.Snapshot) {
	violated := func(format string, args ...any) { w.violate("%s: %s", n.name, fmt.Sprintf(format, args...)) }
	if status := a.ledger.Status(); status.Site.Generation != 0 || status.Superseded != 0 {
		violated("yields to an attacker's generation")
	}
	for _, id := range slices.Concat(ledger.Masters(s.View), a.ledger.Voters()) {
		if !w.isHonest(id) {
			violated("an attacker is a master or a voter")
		}
	}
	if !w.isAdminImage(s.RolloutState.Target.Digest) || !w.isAdminImage(n.image()) {
		violated("has an attacker's image")
	}
	if s.Configuration.Target != "" { // the admin only edits the release
		violated("has an attacker's configuration")
	}
	if s.RolloutState.Undo {
		violated("an attacker has rolled the site back")
	}
	if !s.State.Policy.DynamicRoles {
		violated("has an attacker's policy")
	}
	for _, e := range s.View.List("") {
		if reason := w.forbiddenReason(e); reason != "" {
			violated("%s: %s", e.Key, reason)
		}
	}
	for _, f := range a.store.All() {
		if w.join != roles.JoinOpen && !w.isHonest(f.ID) {
			violated("has the facts of a pending machine")
		}
	}
	for _, lease := range s.RolloutState.Leases {
		if known := []rollout.Kind{rollout.KindUpgrade, rollout.KindReboot, rollout.KindConfiguration}; !slices.Contains(known, lease.Kind) {
			violated("has a lease of a kind that an attacker chose")
		}
	}
}

func (w *world) isAdminImage(digest string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for n := range w.rollouts + 1 {
		if digest == imageDigest(n) {
			return true
		}
	}
	return digest == ""
}

// forbiddenReason returns why a record must not be in an honest node's ledger, or the empty string. The admin of this test
// sets no DNS record or user.
func (w *world) forbiddenReason(e roles.Entry) string {
	kind, _, _ := strings.Cut(e.Key, "/")
	subject, _ := site.PeerOf(e.Node()) // empty for records about no node
	switch {
	case slices.Contains([]string{"approval", "dns", "user", "recovery", "confirmation", "snapshot_key"}, kind):
		return "only an attacker can have written it"
	case w.join != roles.JoinOpen && subject != "" && !w.isHonest(subject):
		return "the ledger has a record of a pending machine"
	case (kind == "revoked" || kind == "removed" || kind == "request") && w.isHonest(subject):
		return "an attacker removes an honest node"
	case len(e.Value) > decisions.MaxValueSize/2:
		return "attackers fill the record"
	}
	return ""
}
