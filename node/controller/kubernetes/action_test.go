package kubernetes

import (
	"cmp"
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
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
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
	running := func(c *dataState) { ran(c); c.k3s.Running, c.hasRunPods = true, true }
	lost := func(r roles.Replacement) func(*dataState) {
		r.Reason = "unreachable for 15m"
		return func(c *dataState) { c.state.Replacement = &r }
	}
	restore := func(on roles.NodeID, step roles.RestoreStep) func(*dataState) {
		return func(c *dataState) {
			c.state.Restore = &roles.Restore{N: 7, Node: on, Snapshot: "20261221-130000", Reason: "requested", Step: step}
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
		{"the master starts after a power cut", all(ran)},
		{"K3s is already running", all(running)},
		{"a Kubernetes network overlaps the node's address", all(func(c *dataState) {
			c.networkConflict = condition.KubernetesRangeConflict.New(
				"address", "10.42.0.11", "range", "10.42.0.0/16", "flag", "--cluster-cidr")
		})},
		{"the node's role is not confirmed yet", all(ran, func(c *dataState) { c.blockedReason = condition.TypeNodeStarting.Pending("Unconfirmed.") })},
		{"the node has no K3s token yet", all(func(c *dataState) { c.specPending = tokenPending })},

		{"the init master's first start", all(func(c *dataState) { c.clusterInit, c.state.Epoch.Init = true, self; c.state.Epoch.CAHash = "" }, func(c *dataState) { c.state.Roles[self] = roles.MasterInit })},
		{
			"the init master's K3s stopped before it was Ready",
			all(func(c *dataState) {
				c.clusterInit, c.initTimedOut, c.state.Epoch.Init, c.state.Epoch.CAHash = true, true, self, ""
				c.state.Roles[self], c.marker = roles.MasterInit, DataMarker{Epoch: 1, Server: true}
			}),
		},
		{"the node was the init master of a superseded epoch", all(running, func(c *dataState) { c.state.Epoch.N = 2 })},
		{"the master was replaced while offline, and is now a worker", all(ran, func(c *dataState) {
			c.state.Roles[self], c.state.RoleGenerations = roles.Worker, map[roles.NodeID]roles.RoleGeneration{self: {N: 1, Cleared: 1}}
		})},
		{"an incomplete spec does not delay a wipe", all(ran, func(c *dataState) {
			c.state.Epoch.N, c.specPending = 2, tokenPending
		})},
		{"the master returns with another address", all(ran, func(c *dataState) { c.marker.Address = netip.MustParseAddr("192.168.1.5") })},

		{"the master is removed on request", all(running, lost(roles.Replacement{Old: self, Request: roles.RequestReplace, Step: roles.StepRemove}))},
		{"the master returns while it is being replaced", all(running, lost(roles.Replacement{Old: self, Step: roles.StepRemove}))},
		{"the master returns after its removal from etcd has begun", all(running, lost(roles.Replacement{Old: self, Step: roles.StepRemove, Started: true}))},
		{"a working worker succeeds a lost master", all(running, func(c *dataState) {
			c.marker.Server, c.state.RoleGenerations = false, map[roles.NodeID]roles.RoleGeneration{self: {N: 1}}
		})},
		{"a working worker restores the lost master's snapshot", all(running, restore(self, roles.RestoreStarted), func(c *dataState) {
			c.marker.Server, c.state.RoleGenerations = false, map[roles.NodeID]roles.RoleGeneration{self: {N: 1}}
		})},
		{"the node was removed", all(running, func(c *dataState) { c.removed = true; c.state.Members[1].Removed = true })},
		{"the node was revoked", all(running, func(c *dataState) { c.revoked = true })},

		{"the site was recovered with this master's datastore", all(running, recovered(self))},
		{"the site was recovered without this master", all(running, recovered("init"))},
		{"the site was recovered, and the node is a worker", all(recovered("init"), func(c *dataState) {
			c.state.Roles[self], c.marker, c.k3s.Running = roles.Worker, DataMarker{Epoch: 1}, true
		})},
		{"the only master migrated to etcd, and the node is a worker", all(func(c *dataState) {
			c.state.Roles[self], c.marker, c.k3s.Running = roles.Worker, DataMarker{Epoch: 1}, true
		})},
		{"the only other etcd member is lost", all(running, etcd(false), lost(roles.Replacement{Old: "init", Survivor: self, EtcdMember: "b1", Step: roles.StepRemove}))},
		{"the only other etcd member is leaving, and still runs", all(running, etcd(false), lost(roles.Replacement{Old: "init", Survivor: self, EtcdMember: "b1", Step: roles.StepRemove}), func(c *dataState) { c.runningMasters = []roles.NodeID{"init"} })},
		{"the only other etcd member is lost, but etcd has a leader", all(running, etcd(true), lost(roles.Replacement{Old: "init", Survivor: self, EtcdMember: "b1", Step: roles.StepRemove}))},

		{"a restore starts on this master while another master still runs", all(running, restore(self, roles.RestoreStarted), func(c *dataState) { c.runningMasters = []roles.NodeID{"init"} })},
		{"a restore starts on this master", all(running, restore(self, roles.RestoreStarted))},
		{"the master loses power after restoring the snapshot", all(ran, restore(self, roles.RestoreStarted), func(c *dataState) { c.marker.Restored = 7 })},
		{"a restore starts on another master", all(running, restore("init", roles.RestoreStarted))},
		{"a restore has completed on another master", all(running, restore("init", roles.RestoreDone))},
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
			fmt.Fprintf(&lines, "confirms %q with a quorum\n", f.confirmKey)
		}
		line := strings.Trim(string(f.kind)+": "+f.reason, ": ")
		if f.drains {
			line = "drain and " + line
		}
		switch f.kind {
		case actionNone:
			line = strings.TrimSuffix("waits: "+cmp.Or(f.waiting.Template, string(f.waiting.Code)), ": ")
			for _, name := range slices.Sorted(maps.Keys(f.waiting.Args)) {
				line += fmt.Sprintf(" %s=%q", name, f.waiting.Args[name])
			}
		case actionStart, actionReinitialize:
			line = fmt.Sprintf("%s, with data of epoch %d, role generation %d, ledger generation %d, restore %d", f.kind, f.marker.Epoch,
				f.marker.RoleGeneration, f.marker.Generation>>32, f.marker.Restored)
		}
		lines.WriteString(line + "\n")
		if f.kind == actionNone || f.kind == actionStart || f.kind == actionReinitialize {
			return lines.String()
		}
		c.marker, c.k3s.Running = f.marker, false
		c.stopped = f.kind == actionStop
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
