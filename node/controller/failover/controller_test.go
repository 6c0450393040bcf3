package failover

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeNode is a machine and its Node.
type fakeNode struct {
	admin.NodeStatus
	answers, renews, outOfService bool
	hasReadyPods                  bool // although the Node is unreachable
	clockSkew                     time.Duration
	stateful                      []string
}

// fakeCluster has kubelets that renew their Leases every ten seconds, and a controller manager that reacts at once.
type fakeCluster struct {
	nodes             map[string]*fakeNode
	readErr, writeErr error
	requests          int
	writes            []string
}

func (f *fakeCluster) NodeStatus(_ context.Context, name string) (admin.NodeStatus, error) {
	f.requests++
	n := f.nodes[name]
	if n.renews && f.readErr == nil {
		n.NodeStatus = admin.NodeStatus{RenewedAt: time.Now().Truncate(10 * time.Second).Add(n.clockSkew)}
	}
	return n.NodeStatus, f.readErr
}

func (f *fakeCluster) write(what string) error {
	if f.writeErr == nil {
		f.writes = append(f.writes, what)
	}
	return f.writeErr
}

func (f *fakeCluster) MarkLost(_ context.Context, name string) error {
	n := f.nodes[name]
	if n.Unreachable && !n.hasReadyPods {
		return nil
	}
	if f.writeErr == nil {
		n.Unreachable, n.MarkedLost, n.Tainted, n.hasReadyPods = true, true, true, false
	}
	return f.write("mark " + name)
}

func (f *fakeCluster) EvictStateless(_ context.Context, name string) ([]string, error) {
	return []string{"default/web"}, f.write("evict " + name)
}

func (f *fakeCluster) StrandedPods(_ context.Context, name string) ([]string, error) {
	return f.nodes[name].stateful, nil
}

func (f *fakeCluster) SetOutOfService(_ context.Context, name string) error {
	f.nodes[name].outOfService = true
	return f.write("taint " + name)
}

func (f *fakeCluster) ReturnToService(context.Context) (returned, remaining []string, err error) {
	if f.requests++; f.readErr != nil {
		return nil, nil, f.readErr
	}
	for name, n := range f.nodes {
		switch {
		case n.outOfService && n.renews:
			n.outOfService, returned = false, append(returned, name)
		case n.outOfService:
			remaining = append(remaining, name)
		}
	}
	return returned, remaining, nil
}

// rig runs the controller on m1, the coordinator. Gossip has lost m2 and w1, but their kubelets are healthy.
type rig struct {
	*fakeCluster
	t          *testing.T
	controller *Controller
	snapshot   site.Snapshot
	ids        map[string]roles.NodeID
}

func runRig(t *testing.T, test func(*testing.T, *rig), prepare ...func(*controllertest.LANSite)) {
	lan := controllertest.NewLANSite(t)
	ids := map[string]roles.NodeID{"m1": lan.ID("m1"), "m2": lan.ID("m2"), "w1": lan.Join("w1", roles.Worker)}
	names := map[netip.Addr]string{}
	for name, address := range map[string]string{"m2": "192.0.2.2", "w1": "192.0.2.3"} {
		lan.Publish(name, site.Facts{Hostname: name, VPN: controllertest.Underlay(address)})
		names[netip.MustParseAddr(address)] = name
	}
	for _, change := range prepare {
		change(lan)
	}
	snapshot := *lan.SnapshotOf("m1")
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, snapshot: snapshot, ids: ids, fakeCluster: &fakeCluster{nodes: map[string]*fakeNode{}}}
		for _, name := range names {
			r.nodes[name] = &fakeNode{answers: true, renews: true, NodeStatus: admin.NodeStatus{RenewedAt: time.Now()}}
		}
		r.snapshot.LeaderSince = time.Now()
		r.controller = &Controller{
			Env: controllertest.Env(nil), K3s: &controllertest.K3s{Running: true}, Cluster: r.fakeCluster,
			Probe:     func(_ context.Context, address netip.Addr) bool { return r.nodes[names[address]].answers },
			wasOnline: map[roles.NodeID]bool{ids["m2"]: true, ids["w1"]: true}, suspects: map[roles.NodeID]*suspect{},
		}
		test(t, r)
	})
}

func (r *rig) cutPower(name string) {
	n := r.nodes[name]
	n.answers, n.renews, n.RenewedAt = false, false, time.Now()
}

// run reconciles for d, and returns the codes of the last conditions.
func (r *rig) run(d time.Duration) (codes []condition.Code) {
	var last condition.List
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(controller.PollInterval) {
		var err error
		last, err = r.controller.Reconcile(r.t.Context(), &r.snapshot)
		require.NoError(r.t, err)
	}
	for _, c := range last {
		codes = append(codes, c.Code)
	}
	return codes
}

var failedOver = []string{"mark w1", "evict w1"}

func TestController_MarksAndThenEvictsOnce(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].stateful = []string{"default/db-0"}
		r.cutPower("w1")
		r.run(12 * time.Second)
		require.Empty(t, r.writes)
		r.run(10 * time.Second)
		require.Equal(t, []string{"mark w1"}, r.writes)
		r.run(time.Second)
		require.Equal(t, failedOver, r.writes)
		require.Equal(t, []condition.Code{condition.StatefulPodsStranded, condition.WorkloadsFailedOver}, r.run(time.Hour))
		require.Equal(t, failedOver, r.writes)

		r.nodes["w1"].answers = true
		require.Empty(t, r.run(time.Minute))
		r.nodes["w1"].NodeStatus = admin.NodeStatus{}
		r.cutPower("w1")
		r.run(time.Minute)
		require.Equal(t, slices.Repeat(failedOver, 2), r.writes)
	})
}

func TestController_LeavesNodeAlone(t *testing.T) {
	for name, fault := range map[string]func(*rig){
		"agent stopped":           func(*rig) {},
		"K3s stopped too":         func(r *rig) { r.nodes["w1"].renews = false },
		"only this master is cut": func(r *rig) { r.nodes["w1"].answers = false },
		"off":                     func(r *rig) { r.cutPower("w1"); r.snapshot.State.Policy.FailoverAfter = 0 },
		"not the coordinator":     func(r *rig) { r.cutPower("w1"); r.snapshot.LeaderSince = time.Time{} },
		"no quorum":               func(r *rig) { r.cutPower("w1"); r.readErr = errors.New("no leader") },
		"cold start":              func(r *rig) { r.cutPower("w1"); clear(r.controller.wasOnline) },
	} {
		t.Run(name, func(t *testing.T) {
			runRig(t, func(t *testing.T, r *rig) {
				fault(r)
				require.Empty(t, r.run(10*time.Minute))
				require.Empty(t, r.writes)
			})
		})
	}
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
		clear(r.controller.wasOnline)
		r.cutPower("w1")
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
		r.run(time.Minute)
		require.Equal(t, slices.Repeat(failedOver, 2), r.writes)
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

func TestController_NeverEvictsBecauseOfClockSkew(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].answers, r.nodes["w1"].clockSkew = false, -time.Hour
		r.run(10 * time.Second)
		require.NotContains(t, r.writes, "evict w1")
		r.writes = nil
		r.run(10 * time.Minute)
		require.Empty(t, r.writes, "an observed renewal overrides the timestamp")
	})
}

func TestController_HoldsBackOnlyForSimultaneousLosses(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.cutPower("w1")
		r.run(5 * time.Second)
		r.cutPower("m2")
		require.Equal(t, []condition.Code{condition.FailoverSuspended}, r.run(time.Hour))
		require.Empty(t, r.writes)

		r.nodes["m2"].answers = true
		r.run(5 * time.Minute)
		r.cutPower("m2")
		r.run(time.Minute)
		require.Equal(t, []string{"mark w1", "evict w1", "mark m2", "evict m2"}, r.writes)
	})
}

func TestController_NewCoordinatorUsesEarlierObservations(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.snapshot.LeaderSince = time.Time{}
		r.cutPower("w1")
		r.run(25 * time.Second)
		r.snapshot.LeaderSince = time.Now()
		r.run(2 * time.Second)
		require.Equal(t, failedOver, r.writes)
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
				r.run(5 * time.Second)
				outage(r)
				r.run(10 * time.Second)
				require.Equal(t, []string{"mark w1"}, r.writes)
				r.run(15 * time.Second)
				require.Equal(t, failedOver, r.writes)
			})
		})
	}
}

func TestController_ReportsAndRetriesFailedWrite(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.cutPower("w1")
		r.writeErr = errors.New("denied")
		require.Equal(t, []condition.Code{condition.FailoverFailed}, r.run(time.Minute))
		r.writeErr = nil
		r.run(2 * time.Second)
		require.Equal(t, failedOver, r.writes)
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
		require.False(t, r.controller.IsPolling())
	})
}

func TestFencer_RefusesNodeWithSignOfLife(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		fencer := Fencer{Cluster: r.fakeCluster, Probe: r.controller.Probe}
		requireRefusal := func(name string) {
			_, err := fencer.Fence(t.Context(), &r.snapshot, r.ids[name])
			require.ErrorIs(t, err, ErrNodeAlive)
		}
		w1 := r.nodes["w1"]
		requireRefusal("m1") // online
		w1.renews, w1.Unreachable = false, true
		requireRefusal("w1") // answers
		w1.answers, w1.Unreachable = false, false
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
