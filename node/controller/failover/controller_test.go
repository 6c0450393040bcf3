package failover

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

var failedOver = []string{"withdraw w1", "mark w1", "evict w1"}

func TestController_FailsOverOncePerLoss(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].stateful = []string{"default/db-0"}
		r.cutPower("w1")
		require.Equal(t, []condition.Code{condition.StatefulPodsStranded, condition.WorkloadsFailedOver}, r.run(time.Hour))
		require.Equal(t, failedOver, r.writes)

		r.setReachable("w1", true)
		require.Empty(t, r.run(time.Minute))
		r.cutPower("w1")
		r.run(time.Minute)
		require.Equal(t, slices.Repeat(failedOver, 2), r.writes)
	})
}

func TestController_LeavesNodeAlone(t *testing.T) {
	s := newTestSite(t, 3)
	for name, fault := range map[string]func(*rig, *fakeNode){
		"agent stopped":    func(_ *rig, w1 *fakeNode) { w1.hasAgent = false },
		"K3s stopped too":  func(_ *rig, w1 *fakeNode) { w1.hasAgent, w1.renews = false, false },
		"forged suspicion": func(_ *rig, w1 *fakeNode) { w1.isAccused = true },
		"port blocked":     func(_ *rig, w1 *fakeNode) { w1.answers = false },
		"agent stopped, and later the port blocked": func(r *rig, w1 *fakeNode) {
			w1.hasAgent = false
			r.run(time.Minute)
			w1.answers = false
		},
		"agent stopped, and only this master is cut off": func(r *rig, w1 *fakeNode) {
			w1.hasAgent, w1.answers, r.answeringM2 = false, false, []roles.NodeID{r.ids["w1"]}
		},
		"off":                 func(r *rig, _ *fakeNode) { r.cutPower("w1"); r.snapshot.State.Policy.FailoverAfter = 0 },
		"not the coordinator": func(r *rig, _ *fakeNode) { r.cutPower("w1"); r.snapshot.LeaderSince = time.Time{} },
		"no quorum":           func(r *rig, _ *fakeNode) { r.cutPower("w1"); r.readErr = errors.New("no leader") },
		"cold start":          func(r *rig, _ *fakeNode) { r.loseBeforeAgentStart("w1") },
	} {
		t.Run(name, func(t *testing.T) {
			s.run(t, func(t *testing.T, r *rig) {
				fault(r, r.nodes["w1"])
				require.Empty(t, r.run(10*time.Minute))
				require.Empty(t, r.writes)
			})
		})
	}
}

func (r *rig) loseBeforeAgentStart(name string) {
	r.cutPower(name)
	r.nodes[name].isSuspect = true
	clear(r.controller.wasOnline)
}

func TestController_LetsRenewalVetoWithdrawal(t *testing.T) {
	for _, watchLags := range []bool{false, true} {
		runRig(t, func(t *testing.T, r *rig) {
			r.run(minRenewInterval - 2*time.Second)
			w1 := r.nodes["w1"]
			w1.answers, w1.isAccused, w1.clockSkew, r.watchLags = false, true, -time.Hour, watchLags
			r.run(10 * time.Minute)
			require.Empty(t, r.writes)
		})
	}
}

func TestController_FailsOverNodeWhoseAgentHadStopped(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].hasAgent = false
		r.run(time.Minute)
		r.cutPower("w1")
		r.run(15 * time.Second)
		require.Contains(t, r.writes, "evict w1")
	})
}

func TestController_FailsOverNodeThatAnswersOnlyOnLAN(t *testing.T) {
	newTestSite(t, 2).run(t, func(t *testing.T, r *rig) {
		r.useMesh()
		r.cutPower("m2")
		r.nodes["m2"].answers, r.meshDown = true, true
		r.run(intenseProbing)
		require.Empty(t, r.writes)
		r.run(20 * time.Second)
		require.Contains(t, r.writes, "evict m2")
	})
}

func TestController_IgnoresAnswersToSuspectedMaster(t *testing.T) {
	newTestSite(t, 5).run(t, func(t *testing.T, r *rig) {
		r.answeringM2, r.nodes["m2"].isAccused = []roles.NodeID{r.ids["w1"]}, true
		r.cutPower("w1")
		r.run(15 * time.Second)
		require.Equal(t, failedOver, r.writes)
	})
}

func TestController_ProbesOnlySubjectOfForgedSuspicion(t *testing.T) {
	newTestSite(t, 10).run(t, func(t *testing.T, r *rig) {
		r.run(time.Minute)
		require.Zero(t, r.probes.Load())
		r.nodes["w1"].isAccused = true
		r.run(10 * answeringInterval)
		require.LessOrEqual(t, r.probes.Load(), int64(10))
	})
}

func TestController_IgnoresPlannedReboot(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].stateful = []string{"default/db-0"}
		r.cutPower("w1")
		require.Empty(t, r.run(4*time.Minute))
		require.Equal(t, []condition.Code{condition.StatefulPodsStranded}, r.run(6*time.Minute), "it never returns")
		require.Empty(t, r.writes)
	}, withRebootLease(true))
}

func withRebootLease(started bool) func(*controllertest.LANSite) {
	return func(lan *controllertest.LANSite) {
		lease := rollout.Lease{Fence: 1, Subject: rollout.Reboot(""), Started: started}
		lan.Put(roles.KeyRollout, rollout.State{Leases: map[string]rollout.Lease{string(lan.ID("w1")): lease}})
	}
}

func TestController_FailsOverNodeThatWasStillDraining(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.cutPower("w1")
		r.run(25 * time.Second)
		require.Equal(t, failedOver, r.writes)
	}, withRebootLease(false))
}

func TestController_FailsOverNodeThatWasLostBeforeAgentStarted(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.loseBeforeAgentStart("w1")
		r.nodes["w1"].Unreachable, r.nodes["w1"].Tainted = true, true
		r.run(bootGrace)
		require.Empty(t, r.writes)
		r.run(2 * time.Second)
		require.Equal(t, []string{"evict w1"}, r.writes)
	})
}

func TestController_MarksPodsAgainAfterBriefReturn(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.cutPower("w1")
		r.run(time.Minute)
		r.nodes["w1"].hasReadyPods, r.nodes["w1"].RenewedAt = true, time.Now()
		r.writes = nil
		r.run(time.Minute)
		require.Equal(t, []string{"mark w1", "evict w1"}, r.writes)
	})
}

func TestController_ReportsStrandedPodsWhileSuspended(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].stateful = []string{"default/db-0"}
		r.cutPower("w1")
		r.cutPower("m2")
		require.ElementsMatch(t,
			[]condition.Code{condition.FailoverSuspended, condition.StatefulPodsStranded}, r.run(2*time.Minute))
		require.Empty(t, r.writes)
	})
}

func TestController_HoldsBackOnlyForSimultaneousLosses(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.cutPower("w1")
		r.run(time.Second)
		r.cutPower("m2")
		require.Equal(t, []condition.Code{condition.FailoverSuspended}, slices.Compact(r.run(time.Hour)))
		require.Empty(t, r.writes)

		r.setReachable("m2", true)
		r.run(5 * time.Minute)
		r.cutPower("m2")
		r.run(time.Minute)
		require.Equal(t, []string{"mark w1", "evict w1", "withdraw m2", "mark m2", "evict m2"}, r.writes)
	})
}

func TestController_NewCoordinatorUsesEarlierObservations(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.snapshot.LeaderSince = time.Time{}
		r.cutPower("w1")
		r.run(13 * time.Second)
		r.snapshot.LeaderSince = time.Now()
		r.run(2 * probeInterval)
		require.Equal(t, []string{"mark w1", "evict w1"}, r.writes)
	})
}

func TestController_DoesNotCountTimeWithoutAPIServer(t *testing.T) {
	for name, outage := range map[string]func(*rig){
		"no quorum": func(r *rig) {
			r.readErr = errors.New("no leader")
			r.run(time.Minute)
			r.readErr = nil
		},
		"frozen": func(*rig) { time.Sleep(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			runRig(t, func(t *testing.T, r *rig) {
				r.cutPower("w1")
				r.run(4 * time.Second)
				outage(r)
				available := time.Now()
				r.run(15 * time.Second)
				r.requireWrite("mark w1", available, 0, time.Second)
				r.requireWrite("evict w1", available, 11*time.Second, 13*time.Second)
			})
		})
	}
}

func TestController_ReportsAndRetriesFailedWrite(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.cutPower("w1")
		r.writeErr = errors.New("denied")
		all := r.conditionsAfter(time.Minute)
		require.Len(t, all, 1)
		require.Equal(t, condition.TypeWorkloadFailover, all[0].Type)
		require.Equal(t, map[string]string{"error": "denied"}, all[0].Args)
		r.writeErr = nil
		r.run(2 * time.Second)
		require.Equal(t, []string{"mark w1", "evict w1"}, r.writes)
	})
}

func TestController_ReturnsNodeToServiceAndBecomesIdle(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.snapshot.State.Roles = map[roles.NodeID]roles.Role{r.ids["m1"]: roles.MasterInit} // nothing is suspect
		r.nodes["w1"].outOfService = true
		r.cutPower("w1")
		require.Equal(t, []condition.Code{condition.NodeOutOfService}, r.run(time.Hour))
		r.nodes["w1"].renews = true
		require.Empty(t, r.run(2*time.Minute))
		require.False(t, r.nodes["w1"].outOfService)

		r.requests = 0
		r.run(time.Hour)
		require.Zero(t, r.requests)
		require.Zero(t, r.next)
	})
}

func TestFencer_RefusesNodeWithSignOfLife(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		fencer := Fencer{Cluster: r.fakeCluster, Probe: r.probe}
		requireRefusal := func(name string) {
			_, err := fencer.Fence(t.Context(), &r.snapshot, r.ids[name])
			require.ErrorIs(t, err, ErrNodeAlive)
		}
		w1 := r.nodes["w1"]
		requireRefusal("m1") // online
		w1.renews, w1.Unreachable = false, true
		requireRefusal("w1") // answers
		w1.answers, w1.Unreachable = false, false
		r.simulate()
		requireRefusal("w1") // Ready

		w1.Unreachable, w1.stateful = true, []string{"default/db-0"}
		pods, err := fencer.Check(t.Context(), &r.snapshot, r.ids["w1"])
		require.NoError(t, err)
		require.Equal(t, w1.stateful, pods)
		require.Empty(t, r.writes)
		_, err = fencer.Fence(t.Context(), &r.snapshot, r.ids["w1"])
		require.NoError(t, err)
		require.Equal(t, []string{"taint w1"}, r.writes)
	})
}

func TestController_DoesNotCountJoiningNodeAsLost(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].answers, r.nodes["w1"].renews = false, false
		r.cutPower("m2")
		require.NotContains(t, r.run(time.Minute), condition.FailoverSuspended)
		require.Contains(t, r.writes, "evict m2")
	}, func(lan *controllertest.LANSite) {
		lan.Publish("w1", site.Facts{Hostname: "w1", Phase: api.PhaseInstalling, VPN: controllertest.Underlay("192.0.2.3")})
	})
}
