package planner

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/roles"
)

// smallSite has the masters a, b and c in epoch 1, and the worker w.
func smallSite() roles.State {
	p := roles.DefaultPolicy()
	p.HA, p.AdditionalMasters, p.Range = true, 2, netip.MustParsePrefix("10.1.0.0/16")
	s := roles.State{Policy: p, FoundingMasters: []roles.NodeID{"a", "b", "c"}}
	for _, id := range []roles.NodeID{"a", "b", "c", "w"} {
		s.Members = append(s.Members, roles.Member{ID: id, Hostname: string(id), JoinIndex: 1})
	}
	in := roles.Input{State: s, Self: "a", Health: map[roles.NodeID]roles.Health{"w": {Alive: true}}}
	for _, d := range Next(in).Decisions {
		s = roles.Apply(s, d)
	}
	return s
}

func alive(ids ...roles.NodeID) map[roles.NodeID]roles.Health {
	health := make(map[roles.NodeID]roles.Health)
	for _, id := range ids {
		health[id] = roles.Health{Alive: true}
	}
	return health
}

func TestPlanner_ReportsConditionForEachRefusal(t *testing.T) {
	for name, test := range map[string]struct {
		prepare func(*roles.Input)
		id      roles.NodeID
		want    condition.Condition
	}{
		"no range": {
			func(in *roles.Input) { in.State.Policy.Range = netip.Prefix{} }, "",
			condition.PolicyInvalid.New("error", "no mesh range is set"),
		},
		"impossible policy": {
			func(in *roles.Input) { in.State.Policy.AdditionalMasters = 3 }, "",
			condition.PolicyInvalid.New("error", "ha.master_nodes is 3: it counts additional masters, so the total would be 4, which tolerates no more failures than 3; use 0, 1, 2 or 4"),
		},
		"range exhausted": {
			func(in *roles.Input) { in.State.NextAddress = 65535 }, "n",
			condition.AddressUnavailable.New("error", "address 65535 of 10.1.0.0/16: address range exhausted (65534 addresses, never reused)"),
		},
		"never heard": {
			func(in *roles.Input) { delete(in.Health, "n") },
			"n", condition.FactsPending.New(),
		},
		"facts not come yet": {
			func(in *roles.Input) { in.Health["n"] = roles.Health{Alive: true, NoFacts: true} }, "n",
			condition.FactsPending.New(),
		},
		"key held twice": {
			func(in *roles.Input) { in.Health["n"] = roles.Health{Alive: true, Conflict: true} }, "n",
			condition.IdentityConflict.New(),
		},
		"its router has a master's mesh address": {
			func(in *roles.Input) { in.Health["n"] = roles.Health{Alive: true, Addresses: addrs("10.1.0.1")} }, "n",
			condition.AddressBlockedByOverlap.New("address", "10.1.0.1", "range", "10.1.0.0/16"),
		},
		"another cluster": {
			func(in *roles.Input) {
				in.State.Epoch.CAHash = "c0ffee"
				in.Health["b"] = roles.Health{Alive: true, K8sReady: true, CAHash: "badbad"}
			}, "b",
			condition.ClusterCAMismatch.New(),
		},
		"a master never heard": {
			func(in *roles.Input) { in.State.Epoch.CAHash = "c0ffee"; delete(in.Health, "b") }, "b",
			condition.FactsPending.New(),
		},
		"a master's key held twice": {
			func(in *roles.Input) {
				in.State.Epoch.CAHash = "c0ffee"
				in.Health["b"] = roles.Health{Alive: true, Conflict: true}
			}, "b",
			condition.IdentityConflict.New(),
		},
		"everybody who could take over is dead": {
			func(in *roles.Input) {
				in.Self = "b"
				in.State.FoundingMasters = []roles.NodeID{"a"}
				in.State.Members[1].Removed, in.State.Members[2].Removed = true, true
				in.Health["a"] = roles.Health{DeadFor: time.Hour}
			}, "a",
			condition.InitMasterLost.New(),
		},
		"the sole master dead before its first commit": {
			func(in *roles.Input) {
				in.Self = "w"
				in.State.Policy.HA, in.State.Policy.AdditionalMasters = false, 0
				in.Health["a"] = roles.Health{DeadFor: time.Hour}
			}, "a",
			condition.OnlyMasterLost.New(),
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := roles.Input{State: smallSite(), Health: alive("a", "b", "c", "w", "n"), Self: "a", ObservedFor: time.Hour}
			in.State.Members = append(in.State.Members, roles.Member{ID: "n", Hostname: "n", JoinIndex: 2})
			test.prepare(&in)
			plan := Next(in)
			require.True(t, conditiontest.Has(plan.Waiting, test.want.About(string(test.id))), plan.Waiting)
			if in.State.CAHash() != "" {
				require.True(t, conditiontest.Has(plan.Waiting, condition.TypeSiteForming.Pending("is forming", "ready", 0, "total", 3)))
			}
			if test.id != "" {
				require.True(t, conditiontest.Has(Explain(in, test.id), test.want))
			}
		})
	}
}

func TestEpoch_DoesNotStartWhileAllMastersConflict(t *testing.T) {
	s := smallSite()
	s.Epoch, s.Roles = nil, nil
	health := alive("w")
	for _, id := range s.FoundingMasters {
		health[id] = roles.Health{Alive: true, Conflict: true}
	}
	plan := Next(roles.Input{State: s, Health: health, Self: "a"})
	require.Equal(t, []roles.Decision{
		roles.AssignRole{ID: "w", Role: roles.Worker, Reason: "no master vacancy"},
	},
		plan.Decisions)
	require.Equal(t, condition.InitMasterUnavailable.New("masters", "a, b, c").List(), plan.waitingOf(""))
}

// A ledger that was recovered from an old replica may hold addresses that its counter has not reached.
func TestAddresses_AreNotReusedWithStaleCounter(t *testing.T) {
	s := smallSite()
	s.NextAddress = 2
	s.Members = append(s.Members, roles.Member{ID: "n", Hostname: "n", JoinIndex: 2})
	plan := Next(roles.Input{State: s, Health: alive("n"), Self: "a"})
	require.Equal(t, roles.AssignAddress{ID: "n", Addr: netip.MustParseAddr("10.1.0.5"), Counter: 6}, plan.Decisions[0])
}

func TestPlanner_IgnoresDowntimeBeforeItsLeadership(t *testing.T) {
	in := roles.Input{State: smallSite(), Health: alive("b", "c", "w"), Self: "b", ObservedFor: FormationGracePeriod - time.Second}
	in.Health["a"] = roles.Health{DeadFor: time.Hour}
	require.Empty(t, Next(in).Decisions)
	in.ObservedFor = FormationGracePeriod
	require.Equal(t, roles.StartEpoch{N: 2, Init: "b", Supersedes: 1}, Next(in).Decisions[0])
}

func TestEpoch_SupersedesRemovedInitMasterImmediately(t *testing.T) {
	s := smallSite()
	s.Members[0].Removed = true
	plan := Next(roles.Input{State: s, Health: alive("b", "c", "w"), Self: "c"})
	require.Equal(t, []roles.Decision{
		roles.StartEpoch{N: 2, Init: "b", Supersedes: 1},
		roles.AssignRole{ID: "b", From: roles.MasterHA, Role: roles.MasterInit, Reason: "initialises the cluster"},
	}, plan.Decisions)
}

// The number of masters was lowered before the init master got its role, so it will never get one.
func TestEpoch_SupersedesSurplusInitMasterImmediately(t *testing.T) {
	s := smallSite()
	delete(s.Roles, "a")
	s.Policy.AdditionalMasters = 0
	plan := Next(roles.Input{State: s, Health: alive("a", "b", "c", "w"), Self: "c"})
	require.Contains(t, plan.Decisions, roles.StartEpoch{N: 2, Init: "b", Supersedes: 1})
}

func TestEpoch_IsTakenOverOnlyByLiveMaster(t *testing.T) {
	in := roles.Input{State: smallSite(), Health: alive("c", "w"), Self: "c", ObservedFor: time.Hour}
	in.Health["a"], in.Health["b"] = roles.Health{DeadFor: time.Hour}, roles.Health{DeadFor: time.Second}
	require.Equal(t, roles.StartEpoch{N: 2, Init: "c", Supersedes: 1}, Next(in).Decisions[0])
}

// It votes in the ledger already, so its preference has to wait.
func TestFoundingMaster_GetsItsRoleAlthoughItPrefersWorker(t *testing.T) {
	s := smallSite()
	s.Epoch, s.Roles = nil, nil
	s.Members[0].StaticRole = roles.Worker
	plan := Next(roles.Input{State: s, Health: alive("a", "b", "c", "w"), Self: "a"})
	require.Equal(t, roles.MasterInit, roles.Apply(s, plan.Decisions...).Roles["a"])
}

func TestCanStart_ReportsMissingDecision(t *testing.T) {
	for name, test := range map[string]struct {
		prepare func(*roles.State)
		id      roles.NodeID
		want    condition.Condition
	}{
		"non-member": {nil, "x", condition.DecisionPending.New("decisions", "enrolment")},
		"removed":    {func(s *roles.State) { s.Members[3].Removed = true }, "w", condition.NodeRemoved.New()},
		"no address": {func(s *roles.State) { delete(s.Addresses, "w") }, "w", condition.DecisionPending.New("decisions", "address")},
		"no name":    {func(s *roles.State) { delete(s.Names, "w") }, "w", condition.DecisionPending.New("decisions", "name")},
		"no role":    {func(s *roles.State) { delete(s.Roles, "w") }, "w", condition.DecisionPending.New("decisions", "role")},
		"no epoch":   {func(s *roles.State) { s.Epoch = nil }, "a", condition.EpochPending.New()},
		"no Kubernetes": {
			func(s *roles.State) { s.Policy.Kubernetes = false }, "a",
			condition.TypeKubernetesNotReady.Warning("disabled"),
		},
		"no CA hash":  {nil, "w", condition.TypeSiteForming.Pending("CA hash", "master", "a", "epoch", 1)},
		"init master": {nil, "a", condition.Condition{}},
	} {
		t.Run(name, func(t *testing.T) {
			s := smallSite()
			if test.prepare != nil {
				test.prepare(&s)
			}
			may, reason := roles.CanStart(s, test.id)
			conditiontest.Match(t, test.want, reason)
			require.Equal(t, test.want.IsZero(), may)
			if !may && test.id == "x" {
				require.Equal(t, reason.List(), Explain(roles.Input{State: s, Self: "a"}, test.id))
			}
		})
	}
}

func TestMustWipe_WipesOnlySupersededEpoch(t *testing.T) {
	s := smallSite()
	s.Epoch.N = 2
	for epoch, wipes := range map[int]bool{0: false, 1: true, 2: false, 3: false} {
		must, reason := roles.MustWipe(s, "", roles.DataVersion{Epoch: epoch})
		require.Equal(t, wipes, must, "data of epoch %d", epoch)
		require.Equal(t, must, !reason.IsZero())
	}
	s.Epoch = nil
	must, _ := roles.MustWipe(s, "", roles.DataVersion{Epoch: 1})
	require.False(t, must)
}

// A K3s server whose settings differ always exits with "critical configuration value mismatch".
func TestSuccessor_SkipsMismatchedOrOutdatedWorker(t *testing.T) {
	in := roles.Input{State: smallSite(), Health: alive("a", "b", "c", "w"), Self: "a", ObservedFor: time.Hour}
	in.State.Epoch.CAHash = "c0ffee"
	for _, id := range []roles.NodeID{"a", "c"} {
		in.Health[id] = roles.Health{
			Alive: true, K8sReady: true, CAHash: "c0ffee", EtcdMember: string(id), EtcdServing: true, EtcdVoters: 2,
		}
	}
	in.Health["b"] = roles.Health{DeadFor: time.Hour}
	require.Equal(t, roles.NodeID("w"), Successor(in, "b", roles.RequestReplace))
	in.Health["w"] = roles.Health{Alive: true, SettingsMismatch: true}
	require.Empty(t, Successor(in, "b", roles.RequestReplace))
	blocked := condition.List{condition.ReplacementBlocked.New(), condition.NoSuccessor.New()}
	require.Subset(t, Explain(in, "b"), append(blocked, condition.PromotionRequiresSettings.New("nodes", "w")))
	in.Health["w"] = roles.Health{Alive: true, Outdated: true}
	require.Empty(t, Successor(in, "b", roles.RequestReplace))
	require.Subset(t, Explain(in, "b"), append(blocked, condition.PromotionRequiresUpgrade.New("nodes", "w")))

	in.State.Members = append(in.State.Members,
		roles.Member{ID: "n", Hostname: "n", JoinIndex: 2, StaticRole: roles.Master})
	in.State.Members[1].Removed = true
	in.Health["n"] = roles.Health{Alive: true, SettingsMismatch: true}
	require.Subset(t, Explain(in, "n"),
		condition.List{condition.MasterSlotUnfilled.New(), condition.PromotionRequiresSettings.New("nodes", "n")})
}
