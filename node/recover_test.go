package node

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// haLoopbackConfig is like loopbackConfig, with three masters.
func haLoopbackConfig(token, bootstrap string, minimum int) string {
	return loopbackConfig(token, bootstrap, minimum) + "  auto: {ha: {enable: true, master_nodes: 2}}\n"
}

// startLoopbackSite starts a site on loopback, with the first agent as the bootstrap peer, and waits until all are
// running.
func startLoopbackSite(t *testing.T, nodes int, text func(token, bootstrap string, minimum int) string) []*testAgent {
	t.Helper()
	token := testToken(t)
	all := []*testAgent{newTestAgent(t, "n1", text(token, "", nodes))}
	all[0].start()
	bootstrap := all[0].bootstrap()
	for i := 2; i <= nodes; i++ {
		a := newTestAgent(t, fmt.Sprintf("n%d", i), text(token, bootstrap, nodes))
		all = append(all, a)
		a.start()
	}
	for _, a := range all {
		a.waitUntil("running", func() bool {
			return a.phase().Phase == api.PhaseRunning && a.status().Members == nodes && len(a.waitingFor()) == 0
		})
	}
	return all
}

// splitByRole separates masters from workers.
func splitByRole(all []*testAgent) (masters, workers []*testAgent) {
	for _, a := range all {
		if a.status().Role.IsMaster() {
			masters = append(masters, a)
		} else {
			workers = append(workers, a)
		}
	}
	return masters, workers
}

// requireReachableMastersRejoin checks what a recovery would write if Kubernetes is enabled and all masters are
// reachable: the others wipe and get a new role generation, and a pending replacement is cancelled.
func requireReachableMastersRejoin(t *testing.T, a *testAgent) {
	t.Helper()
	m := a.member.Load()
	in := recovery.Input{
		Self: a.identity.ID(), Status: m.ledger.Status(), Survey: m.ledger.Survey(t.Context()), Own: m.ledger.View(),
		Name: a.nameOf,
	}
	var err error
	in.From, err = m.ledger.Snapshot()
	require.NoError(t, err)
	in.State, err = roles.ReadState(in.From.View())
	require.NoError(t, err)
	in.State.Policy.Kubernetes = true
	in.State.Replacement = &roles.Replacement{Old: m.self(), Step: roles.StepRemove}
	plan := in.Plan()
	require.Empty(t, plan.LostMasters)
	require.True(t, containsAny(plan.LostData, "the pending replacement or removal of"), plan.LostData)
	order, err := in.Order(plan)
	require.NoError(t, err)
	var fresh []string
	for _, change := range order.Changes {
		if change.Delete {
			fresh = append(fresh, change.Key)
			continue
		}
		if !strings.HasPrefix(change.Key, roles.PrefixRole) {
			continue
		}
		var role roles.RoleRecord
		require.NoError(t, json.Unmarshal(change.Value, &role))
		require.True(t, role.Role.IsMaster())
		require.Equal(t, 1, role.RoleGeneration)
		require.Zero(t, role.Cleared)
		fresh = append(fresh, change.Key)
	}
	require.Len(t, fresh, 3, "%v: the two others, and the replacement", fresh)
	require.NotContains(t, fresh, roles.RoleKey(site.NodeID(in.Self)))
	require.Contains(t, fresh, roles.KeyReplacement)

	// A master without data: either another reachable master has it, or the plan warns that Kubernetes starts empty.
	other := ledger.Masters(in.Own)[0]
	if other == in.Self {
		other = ledger.Masters(in.Own)[1]
	}
	in.State.Epoch = &roles.Epoch{N: 1, CAHash: "c0ffee"}
	in.Facts = map[peer.ID]site.Facts{other: {Kubernetes: site.KubernetesFacts{CAHash: "c0ffee"}}}
	blocker, _ := in.Plan().Blockers.Find(condition.DatastoreElsewhere)
	require.Equal(t, other.String(), blocker.Args["master"], in.Plan().Blockers)
	in.Facts = nil
	require.False(t, in.Plan().Blockers.Has(condition.DatastoreElsewhere))
	require.Contains(t, in.Plan().Kubernetes, "EMPTY")
	order, err = in.Order(in.Plan())
	require.NoError(t, err)
	require.Empty(t, order.Record.Kept)
	in.KnownCA = "c0ffee"
	require.Contains(t, in.Plan().Kubernetes, "EMPTY", "the CA without any data")
	in.HasDatastore = true
	require.NotContains(t, in.Plan().Kubernetes, "EMPTY")
	in.KnownCA = ""
	require.NotContains(t, in.Plan().Kubernetes, "EMPTY", "a power cut has emptied the CA file")
	in.KnownCA = "another"
	require.Contains(t, in.Plan().Kubernetes, "EMPTY")
	in.KnownCA = "c0ffee"
	in.State.RoleGenerations[m.self()] = roles.RoleGeneration{N: 1}
	require.Contains(t, in.Plan().Kubernetes, "EMPTY", "the master is about to wipe its data")
}

func TestRecovery_RestoresQuorumFromSurvivingMaster(t *testing.T) {
	systemtest.Slow(t)
	t.Parallel()
	all := startLoopbackSite(t, 4, haLoopbackConfig)
	masters, workers := splitByRole(all)
	require.Len(t, masters, 3)
	survivor, worker, lost := masters[0], workers[0], masters[1:]
	addresses := summarizeNodes(t, survivor)

	// While there is a quorum there is nothing to recover.
	plan, err := api.Call(t.Context(), survivor.client(), api.RecoverLedger, api.RecoveryRequest{Confirm: true})
	require.NoError(t, err)
	require.NotEmpty(t, plan.Blockers)
	require.False(t, plan.Done)
	require.Zero(t, survivor.status().Generation)

	requireReachableMastersRejoin(t, survivor)
	for _, a := range lost {
		a.stop()
	}
	for _, a := range []*testAgent{survivor, worker} {
		a.waitUntil("it says who is missing", func() bool {
			s := a.status()
			quorum, isLost := s.Conditions.Find(condition.QuorumLost)
			namesAll := strings.Contains(quorum.Message, lost[0].opts.Hostname) &&
				strings.Contains(quorum.Message, lost[1].opts.Hostname)
			return !s.Quorum && isLost && namesAll && s.Conditions.Has(condition.NodeUnreachable)
		})
	}
	require.Error(t, setDNS(survivor.client(), "nobody", []string{"192.0.2.1"}), "nothing is decided")

	// A worker refers the user to the surviving master.
	plan, err = api.Call(t.Context(), worker.client(), api.RecoverLedger, api.RecoveryRequest{})
	require.NoError(t, err)
	require.True(t, containsAny(plan.Blockers.Strings(), survivor.opts.Hostname), plan.Blockers)

	// A dry run changes nothing.
	plan, err = api.Call(t.Context(), survivor.client(), api.RecoverLedger, api.RecoveryRequest{})
	require.NoError(t, err)
	require.Empty(t, plan.Blockers)
	require.ElementsMatch(t, []string{lost[0].opts.Hostname, lost[1].opts.Hostname}, plan.LostMasters)
	require.Len(t, plan.Copies, 2)
	require.False(t, plan.Done)
	require.Zero(t, survivor.status().Generation)

	plan, err = api.Call(t.Context(), survivor.client(), api.RecoverLedger, api.RecoveryRequest{Confirm: true})
	require.NoError(t, err)
	require.True(t, plan.Done)
	for _, a := range []*testAgent{survivor, worker} {
		a.waitUntil("generation 1 decides", func() bool { s := a.status(); return s.Generation == 1 && s.Quorum })
	}
	for id, before := range addresses {
		require.Equal(t, before.address, summarizeNodes(t, survivor)[id].address, "everybody keeps its address")
	}
	require.NoError(t, setDNS(survivor.client(), "after", []string{"192.0.2.1"}))
	summary, err := api.Call(t.Context(), survivor.client(), api.GetSummary, nil)
	require.NoError(t, err)
	file, err := api.Call(t.Context(), survivor.client(), api.GetSite, nil)
	require.NoError(t, err)
	require.Equal(t, file.Generation, summary.Generation, "laptops compare the two")

	// Both lost masters return at once, and form a majority of the old generation.
	for _, a := range lost {
		a.start()
	}
	for _, a := range lost {
		a.waitUntil("the node switches to the new generation", func() bool { s := a.status(); return s.Generation == 1 && s.Quorum })
		records, err := api.Call(t.Context(), a.client(), api.GetDNS, nil)
		require.NoError(t, err)
		require.Len(t, records, 1, "it has what generation 1 decided")
	}
	survivor.waitUntil("three nodes are masters again", func() bool { return len(survivor.status().Voters) == 3 })
}

func containsAny(msgs []string, part string) bool {
	for _, s := range msgs {
		if strings.Contains(s, part) {
			return true
		}
	}
	return false
}

func TestRecovery_PromotesWorkerAfterLossOfOnlyMaster(t *testing.T) {
	t.Parallel()
	all := startLoopbackSite(t, 3, loopbackConfig)
	masters, workers := splitByRole(all)
	require.Len(t, masters, 1)
	admin := identitytest.FromSeed(t, 1)
	require.NoError(t, do(masters[0].client(), api.AddUser,
		api.UserRequest{ID: admin.ID().String(), Name: "ada", Role: roles.LevelAdmin}))
	for _, a := range workers {
		a.waitUntil("it knows the admin", func() bool { _, known := a.LookupUser(site.NodeID(admin.ID())); return known })
	}
	masters[0].stop()
	for _, a := range workers {
		a.waitUntil("no quorum", func() bool { return !a.status().Quorum })
	}
	// The new user ends the merge grace period, and the master may have stopped before both workers had that change.
	// A recovery does not take it from another worker.
	heir, other := workers[0], workers[1]
	if other.status().Index > heir.status().Index {
		heir, other = other, heir
	}
	requireClusterPreserved(t, heir, masters[0])

	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := heir.recoverLedger(interrupted, api.RecoveryRequest{Confirm: true})
	require.ErrorIs(t, err, context.Canceled, "an interrupted command has not heard who answers")
	require.Zero(t, heir.status().Generation)

	plan, err := api.Call(t.Context(), heir.client(), api.RecoverLedger, api.RecoveryRequest{Confirm: true})
	require.NoError(t, err)
	require.Empty(t, plan.Blockers)
	require.True(t, plan.Done)
	require.True(t, plan.NeedsConfirmation)
	heir.waitUntil("a master", func() bool { return heir.status().Role == roles.Master && heir.status().Quorum })
	require.NoError(t, setDNS(heir.client(), "after", []string{"192.0.2.1"}))
	requireWaiting := func(a *testAgent) {
		a.waitUntil("it waits for a confirmation", func() bool { return a.status().Conditions.Has(condition.RecoveryUnconfirmed) })
		require.Zero(t, a.status().Generation)
	}
	follows := func(a *testAgent) {
		a.waitUntil("it follows", func() bool { s := a.status(); return s.Generation == 1 && s.Role == roles.Worker })
	}
	requireWaiting(other)
	heir.waitUntil("it prints the text to sign", func() bool { return containsAny(heir.waitingFor(), plan.Statement) })

	var exit *api.ExitError
	require.ErrorAs(t, do(other.client(), api.FollowRecovery, api.FollowRequest{Node: masters[0].identity.ID().String()}), &exit)
	require.Equal(t, api.ExitRefused, exit.Code)
	require.Error(t, do(other.client(), api.FollowRecovery, api.FollowRequest{Node: heir.opts.Hostname}), "nodes choose their names")
	require.NoError(t, do(other.client(), api.FollowRecovery, api.FollowRequest{Node: plan.NodeID}))
	follows(other)
	masters[0].start()
	requireWaiting(masters[0])

	recovery, err := api.Call(t.Context(), heir.client(), api.GetRecovery, nil)
	require.NoError(t, err)
	signature, err := generations.Statement{
		Site: ledger.Site{ID: recovery.Site, Generation: recovery.Generation}, Node: recovery.Node,
	}.Sign(admin.Ed25519())
	require.NoError(t, err)
	require.NoError(t, do(heir.client(), api.ConfirmRecovery, api.Confirmation{Signature: signature}))
	follows(masters[0])
}

// requireClusterPreserved checks what a recovery would write on a worker that has a snapshot of its lost master. The
// cluster stays the same, so no other node wipes, and the worker becomes its master.
func requireClusterPreserved(t *testing.T, heir, lost *testAgent) {
	t.Helper()
	m := heir.member.Load()
	in := recovery.Input{
		Self: heir.identity.ID(), Status: m.ledger.Status(), Survey: m.ledger.Survey(t.Context()), Own: m.ledger.View(),
		Name: heir.nameOf, Backup: &recovery.Backup{
			Snapshot: "20261221-031500", Kind: "sqlite", CAHash: "c0ffee", ServerToken: "secret", Key: "key",
			Now: time.Unix(1e9, 0),
		},
	}
	var err error
	in.From, err = m.ledger.Snapshot()
	require.NoError(t, err)
	in.State, err = roles.ReadState(in.From.View())
	require.NoError(t, err)
	in.State.Policy.Kubernetes, in.State.Policy.HA = true, true // it was about to have more masters
	in.State.Epoch = &roles.Epoch{N: 3, Init: site.NodeID(lost.identity.ID()), CAHash: "another"}
	require.True(t, in.Plan().Blockers.Has(condition.SnapshotOfOtherCluster))
	in.State.Epoch.CAHash = "c0ffee"
	plan := in.Plan()
	require.Empty(t, plan.Blockers)
	order, err := in.Order(plan)
	require.NoError(t, err)
	written := map[string][]byte{}
	for _, change := range order.Changes {
		written[change.Key] = change.Value
	}
	var restore roles.Restore
	require.NoError(t, json.Unmarshal(written[roles.KeyRestore], &restore))
	require.Equal(t, roles.Restore{
		N: 1e9, Node: m.self(), Snapshot: "20261221-031500", Reason: "all masters were lost", Step: roles.RestoreStarted,
	}, restore)
	var epoch roles.Epoch
	require.NoError(t, json.Unmarshal(written[roles.KeyEpoch], &epoch))
	require.Equal(t, roles.Epoch{N: 3, Init: m.self(), CAHash: "c0ffee"}, epoch)
	var role roles.RoleRecord
	require.NoError(t, json.Unmarshal(written[roles.RoleKey(m.self())], &role))
	require.Equal(t, roles.Master, role.Role, "nobody can join SQLite")
	require.Equal(t, 1, role.RoleGeneration, "what it has as a worker goes")
	require.Contains(t, written, roles.SecretKey(roles.SecretServerToken))
	require.True(t, plan.NeedsConfirmation, "the snapshot key confirms nothing")
	sealed, err := secrets.ParseSealed(written[roles.SecretKey(roles.SecretSnapshotKey)])
	require.NoError(t, err)
	key, err := sealed.Open(secrets.LabelOf(m.ledger.View(), roles.SecretSnapshotKey), heir.identity)
	require.NoError(t, err)
	require.Equal(t, []string{"key"}, strings.Fields(string(key))[1:], "a former admin may know the key of the backup")
	require.JSONEq(t, `{"version": 1, "admins": null, "unsaved": true}`, string(written[roles.KeySnapshotKey]))
	require.NotContains(t, string(written[roles.SecretKey(roles.SecretServerToken)]), "secret\"")

	in.Backup = nil
	in.Facts = map[peer.ID]site.Facts{lost.identity.ID(): {
		Kubernetes: site.KubernetesFacts{Backup: site.BackupFacts{Node: m.self(), CreatedAt: time.Unix(1e9, 0)}},
	}}
	require.Contains(t, in.Plan().Kubernetes, heir.opts.Hostname+" has a backup of the Kubernetes datastore")
}

// The coordinator never replaces a lost majority of the virtual IP's voters, so a recovery must.
func TestRecovery_ResetsVotersOfVirtualIP(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1)+"kubevip: {eip: 192.0.2.100}\n")
	a.start()
	a.waitUntil("the voters are recorded", func() bool {
		m := a.member.Load()
		return m != nil && m.ledger.View().IndexOf(roles.KeyVIP) > 0
	})
	from, err := a.member.Load().ledger.Snapshot()
	require.NoError(t, err)
	state, err := roles.ReadState(from.View())
	require.NoError(t, err)
	order, err := recovery.Input{Self: a.identity.ID(), From: from, State: state}.Order(api.RecoveryPlan{})
	require.NoError(t, err)
	require.Contains(t, order.Changes, decisions.Op{Key: roles.KeyVIP, Delete: true})
}
