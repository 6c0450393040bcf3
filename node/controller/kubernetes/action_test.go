package kubernetes

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// TestNextAction_MatchesGoldenTranscripts records the actions for each scenario, until K3s starts or waits, and compares them with
// testdata/actions.txt. After an intended change, run:
//
//	go test ./node/controller/kubernetes -run TestNextAction_MatchesGoldenTranscripts -update
func TestNextAction_MatchesGoldenTranscripts(t *testing.T) {
	const self = "ha1"
	gen := func(n uint64) uint64 { return n << 32 }
	ran := func(c *dataState) { // it ran as a server, and is down
		c.marker, c.hasDatastore = DataMarker{Epoch: 1, Server: true, Address: c.nodeIP}, true
	}
	running := func(c *dataState) { ran(c); c.k3s.Running = true }
	lost := func(r roles.Replacement) func(*dataState) {
		r.Reason = "it is lost"
		return func(c *dataState) { c.state.Replacement = &r }
	}
	restore := func(on roles.NodeID, step roles.RestoreStep) func(*dataState) {
		return func(c *dataState) {
			c.state.Restore = &roles.Restore{N: 7, Node: on, Snapshot: "20261221-130000", Reason: "asked", Step: step}
		}
	}
	recovered := func(kept ...string) func(*dataState) {
		return func(c *dataState) {
			c.generation, c.recoveries = gen(1), []ledger.Recovery{{Generation: gen(1), Kept: kept}}
		}
	}
	etcd := func(reachable bool) func(*dataState) {
		return func(c *dataState) {
			c.etcd = []site.EtcdFacts{{ID: "a1", Reachable: reachable}, {ID: "b1", Reachable: reachable}}
		}
	}
	tokenPending := condition.K3sTokenPending.New("token", "agent", "coordinator", "init")
	all := func(changes ...func(*dataState)) []func(*dataState) { return changes }

	var out strings.Builder
	for _, tc := range []struct {
		name    string
		changes []func(*dataState)
	}{
		{"a master joins the cluster", nil},
		{"it starts again after a power cut", all(ran)},
		{"its K3s runs, and is looked at again", all(running)},
		{"a network of Kubernetes would cut it off", all(func(c *dataState) {
			c.networkConflict = condition.KubernetesRangeConflict.New(
				"address", "10.42.0.11", "range", "10.42.0.0/16", "flag", "--cluster-cidr")
		})},
		{"it has not heard yet whether it is still what it was", all(ran, func(c *dataState) { c.blockedReason = condition.Condition{Code: condition.RoleUnconfirmed} })},
		{"no token is sealed to it yet", all(func(c *dataState) { c.specPending = tokenPending })},

		{"the init master's first start", all(func(c *dataState) { c.clusterInit, c.state.Epoch.Init = true, self; c.state.Epoch.CAHash = "" }, func(c *dataState) { c.state.Roles[self] = roles.MasterInit })},
		{
			"the init master's K3s went down before it was Ready, and stays down",
			all(func(c *dataState) {
				c.clusterInit, c.initTimedOut, c.state.Epoch.Init, c.state.Epoch.CAHash = true, true, self, ""
				c.state.Roles[self], c.marker = roles.MasterInit, DataMarker{Epoch: 1, Server: true}
			}),
		},
		{"S4: it was the init master of an epoch that was given up", all(running, func(c *dataState) { c.state.Epoch.N = 2 })},
		{"S12: it was replaced while it was off, and is a worker now", all(ran, func(c *dataState) {
			c.state.Roles[self], c.state.RoleGenerations = roles.Worker, map[roles.NodeID]roles.RoleGeneration{self: {N: 1, Cleared: 1}}
		})},
		{"what is missing of its spec holds up no wipe", all(ran, func(c *dataState) {
			c.state.Epoch.N, c.specPending = 2, tokenPending
		})},
		{"S19: it comes back with another address", all(ran, func(c *dataState) { c.marker.Address = netip.MustParseAddr("192.168.1.5") })},

		{"it leaves its place, as somebody asked", all(running, lost(roles.Replacement{Old: self, Request: roles.RequestReplace, Step: roles.StepRemove}))},
		{"it was given up, and is there", all(running, lost(roles.Replacement{Old: self, Step: roles.StepRemove}))},
		{"it was removed", all(running, func(c *dataState) { c.removed = true; c.state.Members[1].Removed = true })},
		{"it was revoked", all(running, func(c *dataState) { c.revoked = true })},

		{"S7: the site was recovered, and its datastore is kept", all(running, recovered(self))},
		{"S7: the site was recovered without it", all(running, recovered("init"))},
		{"S7: the site was recovered, and it is a worker", all(recovered("init"), func(c *dataState) {
			c.state.Roles[self], c.marker, c.k3s.Running = roles.Worker, DataMarker{Epoch: 1}, true
		})},
		{"the only master's SQLite became etcd, and this is a worker", all(func(c *dataState) {
			c.state.Roles[self], c.marker, c.k3s.Running = roles.Worker, DataMarker{Epoch: 1}, true
		})},
		{"S16: the other half of its etcd is lost", all(running, etcd(false), lost(roles.Replacement{Old: "init", Survivor: self, EtcdMember: "b1", Step: roles.StepRemove}))},
		{"S16: but its etcd has a leader", all(running, etcd(true), lost(roles.Replacement{Old: "init", Survivor: self, EtcdMember: "b1", Step: roles.StepRemove}))},

		{"the cluster goes back to a snapshot that it has, and another master still runs", all(running, restore(self, roles.RestoreStarted), func(c *dataState) { c.runningMasters = []roles.NodeID{"init"} })},
		{"the cluster goes back to a snapshot that it has", all(running, restore(self, roles.RestoreStarted))},
		{"S25: it has done that, and loses its power", all(ran, restore(self, roles.RestoreStarted), func(c *dataState) { c.marker.Restored = 7 })},
		{"the cluster goes back to a snapshot of another master", all(running, restore("init", roles.RestoreStarted))},
		{"the cluster went back to a snapshot of another master", all(running, restore("init", roles.RestoreDone))},
	} {
		c := dataState{
			self: self, state: siteOfThree(testCAHash), meshReady: true, nodeIP: netip.MustParseAddr("10.1.0.2"),
		}
		for _, change := range tc.changes {
			change(&c)
		}
		fmt.Fprintf(&out, "%s\n----\n%s\n", tc.name, c.transcript(t))
	}
	const file = "testdata/actions.txt"
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(out.String()), 0o644))
		return
	}
	recorded, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(recorded), out.String())
}

// transcript applies successive actions to a simulated disk, and returns their descriptions.
func (c dataState) transcript(t *testing.T) string {
	var lines strings.Builder
	for range 5 {
		f := nextAction(c)
		if f.confirmKey != "" {
			fmt.Fprintf(&lines, "asks a majority whether %q still counts\n", f.confirmKey)
		}
		line := strings.Trim(string(f.kind)+": "+f.reason, ": ")
		switch f.kind {
		case actionNone:
			line = strings.TrimSuffix("waits: "+string(f.waiting.Code), ": ")
			for _, name := range slices.Sorted(maps.Keys(f.waiting.Args)) {
				line += fmt.Sprintf(" %s=%q", name, f.waiting.Args[name])
			}
		case actionStart, actionReinitialize:
			line = fmt.Sprintf("%s, with data of epoch %d, tenure %d, generation %d, restore %d", f.kind, f.marker.Epoch,
				f.marker.RoleGeneration, f.marker.Generation>>32, f.marker.Restored)
		}
		lines.WriteString(line + "\n")
		if f.kind == actionNone || f.kind == actionStart || f.kind == actionReinitialize {
			return lines.String()
		}
		c.marker, c.k3s.Running = f.marker, false
		c.stopped = f.kind == actionStop || f.kind == actionDrainAndStop
		if f.kind == actionWipe {
			c.hasDatastore = false
		}
		if r := c.state.Replacement; r != nil && f.kind == actionResetEtcd {
			c.resetWithout = r.EtcdMember
		}
	}
	t.Fatalf("it never comes to an end:\n%s", lines.String())
	return ""
}

func TestDataManager_UpdatesMarkerOnlyAfterActionSucceeds(t *testing.T) {
	for _, do := range []actionKind{actionWipe, actionResetEtcd, actionRestore, actionRestart} {
		broken := &fakeK3s{fails: errors.New("power cut")}
		d := &DataManager{Env: controllertest.Env(nil), StateDir: t.TempDir(), Distro: broken}
		before, after := DataMarker{Epoch: 1, Server: true}, DataMarker{Epoch: 2, Restored: 3}
		require.NoError(t, WriteDataMarker(d.markerPath(), before))
		f := action{kind: do, marker: after}
		require.ErrorIs(t, d.apply(t.Context(), &site.Snapshot{}, f, k3s.Spec{}), broken.fails, do)
		marker, err := ReadDataMarker(d.markerPath())
		require.NoError(t, err)
		require.Equal(t, before, marker, do)

		broken.fails = nil
		require.NoError(t, d.apply(t.Context(), &site.Snapshot{}, f, k3s.Spec{}), do)
		marker, err = ReadDataMarker(d.markerPath())
		require.NoError(t, err)
		require.Equal(t, after, marker, do)
	}
}

func TestActionAfterRecovery_KeepsServerDataOnlyOnKeptNode(t *testing.T) {
	gen := func(n uint64) uint64 { return n << 32 }
	recovery := func(n uint64, kept ...string) ledger.Recovery {
		return ledger.Recovery{From: gen(n - 1), Generation: gen(n), Kept: kept}
	}
	for name, c := range map[string]struct {
		note       DataMarker
		recoveries []ledger.Recovery
		want       actionKind
	}{
		"never ran":   {DataMarker{}, []ledger.Recovery{recovery(1)}, actionNone},
		"no recovery": {DataMarker{Epoch: 1, Server: true}, nil, actionNone},
		"a server that was kept": {
			DataMarker{Epoch: 1, Server: true}, []ledger.Recovery{recovery(1, "me")}, actionResetEtcd,
		},
		"a server that was given up": {
			DataMarker{Epoch: 1, Server: true}, []ledger.Recovery{recovery(1, "you")}, actionWipe,
		},
		"an agent": {
			DataMarker{Epoch: 1}, []ledger.Recovery{recovery(1, "you")}, actionRestart,
		},
		"an agent that began later": {
			DataMarker{Epoch: 1, Generation: gen(1)}, []ledger.Recovery{recovery(1, "you")}, actionNone,
		},
		"a server that began later": {
			DataMarker{Epoch: 1, Generation: gen(1), Server: true}, []ledger.Recovery{recovery(1, "you")}, actionNone,
		},
		"kept by one and not by the other": {
			DataMarker{Epoch: 1, Server: true}, []ledger.Recovery{recovery(1, "me"), recovery(2, "you")}, actionWipe,
		},
		"all masters were lost": {DataMarker{Epoch: 1, Server: true}, []ledger.Recovery{recovery(1)}, actionWipe},
	} {
		t.Run(name, func(t *testing.T) {
			got, reason := actionAfterRecovery(c.note, c.recoveries, "me")
			require.Equal(t, c.want, got)
			require.Equal(t, c.want == actionWipe, reason != "")
		})
	}
}
