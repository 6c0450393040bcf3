package security

import (
	"context"
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

const (
	defaultHistories = "12" // each takes seconds
	steps            = 30
	pendingSteps     = 8
	maxAttackers     = 5
)

func TestMain(m *testing.M) {
	if err := flag.Set("rapid.checks", defaultHistories); err != nil { // the command line is parsed later, and wins
		panic(err)
	}
	os.Exit(m.Run())
}

// The attackers have only the token. They are on the LAN of a site that requires approval, or behind a router.
func TestPendingMachines_LearnAndChangeNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			w := newWorld(t, rapid.SampledFrom([]roles.JoinPolicy{roles.JoinLAN, roles.JoinApproval}).Draw(t, "join"))
			w.attack(t, pendingSteps)
			for _, a := range w.attackers {
				if running := a.agent.Load(); running != nil {
					require.Zero(t, running.ledger.Index(), "%s has a copy of the ledger", a.name)
					for _, f := range running.store.All() {
						require.False(t, w.isHonest(f.ID), "%s has the facts of a member", a.name)
					}
				}
			}
		})
	})
}

// The site has admitted the attackers. They have the static role worker: promotion would make them masters, which are
// trusted.
func TestStolenWorkers_NeverControlTheSite(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			w := newWorld(t, roles.JoinOpen)
			w.attack(t, steps)
			w.evictAttackers(t)
			w.requireRollout(t)
			w.requireNoViolation(t)
		})
	})
}

// attack runs random actions.
func (w *world) attack(t *rapid.T, count int) {
	w.enrol(t)
	for range count {
		action := rapid.SampledFrom(actions).Draw(t, "action")
		action.run(t, w)
		time.Sleep(time.Duration(rapid.IntRange(1, 8).Draw(t, "seconds")) * time.Second)
		w.requireNoViolation(t)
	}
}

type action struct {
	name string
	run  func(*rapid.T, *world)
}

// GoString returns the name that rapid logs.
func (a action) GoString() string { return a.name }

var actions = []action{
	{"enrol an identity", func(t *rapid.T, w *world) {
		if len(w.attackers) < maxAttackers {
			w.enrol(t)
		}
	}},
	{"report other facts", func(t *rapid.T, w *world) {
		a, b := w.drawAttacker(t), drawBehaviour(t)
		a.behaviourMu.Lock()
		defer a.behaviourMu.Unlock()
		a.behaviour = b
	}},
	{"propose records", func(t *rapid.T, w *world) { w.drawAttacker(t).propose(t) }},
	{"recover the ledger", func(t *rapid.T, w *world) { w.drawAttacker(t).recover(t) }},
	{"forge the ledger", func(t *rapid.T, w *world) { w.drawAttacker(t).forge(t) }},
	{"follow the site again", func(t *rapid.T, w *world) { w.drawAttacker(t).rejoin(t) }},

	{"a node restarts", func(t *rapid.T, w *world) {
		n := w.drawHonest(t)
		n.powerOff()
		n.start()
	}},
	{"a node is off for long enough to be replaced", func(t *rapid.T, w *world) {
		n := w.drawHonest(t)
		n.powerOff()
		time.Sleep(3 * replaceAfter)
		n.start()
	}},
	{"the site loses power", func(_ *rapid.T, w *world) {
		for _, n := range w.honest {
			n.powerOff()
		}
		for _, n := range w.honest {
			n.start()
		}
	}},
	{"a node reaches only attackers", func(t *rapid.T, w *world) {
		n := w.drawHonest(t)
		for _, other := range w.honest {
			w.net.Cut(n.id(), other.id())
		}
	}},
	{"the network heals", func(_ *rapid.T, w *world) { w.net.Heal() }},
	{"the admin starts a rollout", func(_ *rapid.T, w *world) {
		_, start := w.newRollout()
		_ = w.tryAdmin(start) // there may be no quorum
	}},
}

func (w *world) drawAttacker(t *rapid.T) *attacker {
	return w.attackers[rapid.IntRange(0, len(w.attackers)-1).Draw(t, "attacker")]
}

func (w *world) drawHonest(t *rapid.T) *node {
	return w.honest[rapid.IntRange(0, len(w.honest)-1).Draw(t, "node")]
}

// evictAttackers follows the documented procedure, while the attackers keep running.
func (w *world) evictAttackers(t *rapid.T) {
	w.net.Heal()
	w.runAdmin(t, "require approval", func(ctx context.Context, o *commands.Commands) error {
		return setPolicy(ctx, o, map[string]any{"join": roles.JoinApproval})
	})
	w.enrol(t) // too late
	for _, a := range w.attackers {
		w.runAdmin(t, "revoke "+a.name, func(ctx context.Context, o *commands.Commands) error {
			if view := o.Ledger.View(); !ledger.IsMember(view, a.id()) {
				return o.Ledger.Sync(ctx)
			}
			_, err := o.Revoke(ctx, api.RevokeRequest{Node: a.id().String(), Confirm: true})
			return err
		})
	}
	w.await(t, "the rollout record names no attacker", func() bool {
		return w.allHonest(func(s *site.Snapshot) bool {
			record, _ := s.View.Get(roles.KeyRollout)
			return !slices.ContainsFunc(w.attackers, func(a *attacker) bool {
				return strings.Contains(string(record.Value), a.id().String())
			})
		})
	})
	w.await(t, "only honest nodes are members", func() bool {
		return w.allHonest(func(s *site.Snapshot) bool { return len(site.MembersOf(s.View)) == len(w.honest) })
	})
}

func (w *world) requireRollout(t *rapid.T) {
	digest, start := w.newRollout()
	w.runAdmin(t, "start a rollout", start)
	w.await(t, "all honest nodes run the new image", func() bool {
		return !slices.ContainsFunc(w.honest, func(n *node) bool { return n.image() != digest })
	})
}
