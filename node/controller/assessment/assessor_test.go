package assessment

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/roles"
)

// healthyWorker is a healthy worker in a site of three masters.
var healthyWorker = Observation{
	Member: true, Kubernetes: true, Role: roles.Worker, Connected: true, Running: true, Kubelet: true, NodeReady: true,
	Masters: 3, OthersServing: 3, APIReachable: true, OthersReady: 2,
}

// Conditions that other packages contribute to an observation.
var (
	unreadableState = condition.LedgerRecordUnreadable.New("error", "unknown record")
	blocked         = condition.TypeKubernetesNotReady.Pending("compacting")
	dnsLost         = condition.Condition{Code: condition.DNSResolutionLost}
	notReady        = condition.TypeKubernetesNotReady.Pending("not Ready")
)

// These apply unless the site has a shorter soak.
const (
	minHealthyDuration = 20 * time.Second
	assessmentPeriod   = 5 * time.Second
)

// assessImage returns the verdict under the policy for images.
func (a *assessor) assessImage(now time.Duration, o Observation) api.Verdict {
	return a.assess(imagePolicy(testDeadline), now, o).verdict
}

func (o Observation) with(change func(*Observation)) Observation {
	change(&o)
	return o
}

func TestHealth_AttributesFailures(t *testing.T) {
	master := healthyWorker.with(func(o *Observation) { o.Role, o.Serving, o.OthersServing = roles.MasterHA, true, 2 })
	dead := func(o *Observation) { o.Running, o.Kubelet, o.NodeReady, o.Serving = false, false, false, false }
	nobodyServes := func(o *Observation) { o.OthersServing, o.APIReachable, o.OthersReady = 0, false, 0 }
	for name, c := range map[string]struct {
		Observation
		want Health
		why  condition.Condition
	}{
		"worker":        {healthyWorker, Healthy, condition.NodeHealthy.New()},
		"master":        {master, Healthy, condition.NodeHealthy.New()},
		"no site":       {Observation{}, Healthy, condition.TypeHealthCheckPending.Pending("agent is running")},
		"no Kubernetes": {Observation{Member: true, Role: roles.Worker}, Healthy, condition.TypeHealthCheckPending.Pending("agent is running")},
		"no role yet":   {Observation{Member: true, Kubernetes: true}, Healthy, condition.TypeHealthCheckPending.Pending("agent is running")},
		"state": {
			healthyWorker.with(func(o *Observation) { o.StateError = unreadableState }), Unhealthy,
			condition.LedgerRecordUnreadable.New(),
		},
		"mesh": {
			healthyWorker.with(func(o *Observation) { o.Connected = false; dead(o) }), Inconclusive, condition.TypeNodeStarting.Pending("mesh address"),
		},
		"may not start": {
			healthyWorker.with(func(o *Observation) { o.BlockedReason = blocked; dead(o) }), Inconclusive, blocked,
		},
		"no K3s in the image": {
			healthyWorker.with(func(o *Observation) { o.StartError = errors.New("no k3s binary"); dead(o) }), Unhealthy,
			condition.ComponentStartFailed.New(),
		},
		"worker's K3s": {healthyWorker.with(dead), Unhealthy, condition.ComponentFailed.New()},
		"only this one is apart": {
			healthyWorker.with(func(o *Observation) { dead(o); o.APIReachable = false }), Unhealthy,
			condition.TypeKubernetesNotReady.Pending("other workers can"),
		},
		"master's K3s": {master.with(dead), Unhealthy, condition.ComponentFailed.New()},
		"the only master's K3s": {
			master.with(func(o *Observation) { dead(o); nobodyServes(o); o.Masters = 1 }), Unhealthy,
			condition.ComponentFailedOnOnlyMaster.New(),
		},
		"all workers are apart": {
			healthyWorker.with(func(o *Observation) { dead(o); nobodyServes(o) }), Inconclusive, condition.TypeKubernetesNotReady.Pending("No worker"),
		},
		"no majority": {
			master.with(func(o *Observation) { dead(o); nobodyServes(o) }), Inconclusive, condition.TypeDatastoreUnavailable.Pending("quorum"),
		},
		"a driver is missing": {
			healthyWorker.with(func(o *Observation) { o.NoNIC = true; dead(o); nobodyServes(o) }), Unhealthy,
			condition.TypeNetworkDegraded.Pending("No network interface"),
		},
		"all try an image": {
			master.with(func(o *Observation) { dead(o); nobodyServes(o); o.AllMastersOnTrial = true }), Unhealthy,
			condition.TypeKubernetesNotReady.Pending("All reachable masters"),
		},
		"names":     {master.with(func(o *Observation) { o.DNSFailure = dnsLost }), Unhealthy, dnsLost},
		"full etcd": {master.with(func(o *Observation) { dead(o); o.EtcdFull = true }), Inconclusive, condition.TypeDatastoreUnavailable.Pending("full")},
		"datastore": {
			master.with(func(o *Observation) { dead(o); nobodyServes(o); o.ExternalDB, o.Masters = true, 1 }), Inconclusive,
			condition.TypeDatastoreUnavailable.Pending("datastore"),
		},
		"kubelet": {
			healthyWorker.with(func(o *Observation) { o.Kubelet, o.NodeReady = false, false }), Unhealthy, condition.ComponentFailed.New(),
		},
		"not Ready": {
			healthyWorker.with(func(o *Observation) { o.NodeReady, o.Waiting = false, notReady }), Inconclusive, notReady,
		},
		"own API server is apart": {
			master.with(func(o *Observation) { o.Serving, o.Waiting = false, notReady }), Inconclusive, notReady,
		},
		"not Ready for no known reason": {
			healthyWorker.with(func(o *Observation) { o.NodeReady = false }), Inconclusive, condition.ComponentNotReady.New(),
		},
	} {
		t.Run(name, func(t *testing.T) {
			got, reason := c.Health()
			require.Equal(t, c.want, got, reason)
			conditiontest.Match(t, c.why, reason)
		})
	}
}

const testDeadline = 10 * time.Minute

// verdictFor returns the verdict after the same observation every ten seconds for the given time.
func verdictFor(o Observation, lasts time.Duration) api.Verdict {
	var tr assessor
	v := api.VerdictUndecided
	for now := time.Duration(0); now <= lasts; now += 10 * time.Second {
		v = tr.assessImage(now, o)
	}
	return v
}

func TestAssessor_DoesNotBlameImageForMasterOutage(t *testing.T) {
	down := healthyWorker.with(func(o *Observation) {
		o.Kubelet, o.NodeReady, o.APIReachable, o.OthersServing, o.OthersReady = false, false, false, 0, 0
	})
	require.Equal(t, api.VerdictUndecided, verdictFor(down, 24*time.Hour))

	// When the API is back, the worker gets its full deadline.
	var tr assessor
	for now := time.Duration(0); now < time.Hour; now += 10 * time.Second {
		v := tr.assessImage(now, down)
		require.Equal(t, api.VerdictUndecided, v)
	}
	recovered := down.with(func(o *Observation) { o.APIReachable, o.OthersServing = true, 1 })
	v := tr.assessImage(time.Hour, recovered)
	require.Equal(t, api.VerdictUndecided, v)
	v = tr.assessImage(time.Hour+testDeadline-time.Second, recovered)
	require.Equal(t, api.VerdictUndecided, v)
	v = tr.assessImage(time.Hour+testDeadline, recovered)
	require.Equal(t, api.VerdictBad, v)
}

// An image that cannot use the network is rolled back although the fault cannot be attributed, because a peer granted
// the machine its lease just before.
func TestAssessor_FailsImageOfIsolatedNode(t *testing.T) {
	o := healthyWorker.with(func(o *Observation) {
		o.Running, o.Kubelet, o.NodeReady, o.APIReachable, o.OthersServing, o.OthersReady = false, false, false, false,
			0, 0
	})
	require.Equal(t, api.VerdictUndecided, verdictFor(o, 24*time.Hour))
	o.Isolated = true
	require.Equal(t, api.VerdictUndecided, verdictFor(o, testDeadline-10*time.Second))
	require.Equal(t, api.VerdictBad, verdictFor(o, testDeadline))
	o.Kubernetes = false
	require.Equal(t, api.VerdictBad, verdictFor(o, testDeadline))
}

// The other nodes may not have noticed yet that DNS is down for the whole site.
func TestAssessor_FailsImageAfterDNSTimeout(t *testing.T) {
	o := healthyWorker.with(func(o *Observation) { o.DNSFailure = dnsLost })
	require.Equal(t, api.VerdictUndecided, verdictFor(o, dnsFailureTimeout-10*time.Second))
	require.Equal(t, api.VerdictBad, verdictFor(o, dnsFailureTimeout))
}

// The API server of a busy site responds intermittently, while the node's own K3s is always down.
func TestAssessor_FailsImageDespiteIntermittentAPIServer(t *testing.T) {
	unhealthy := healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet, o.NodeReady = false, false, false })
	down := unhealthy.with(func(o *Observation) { o.APIReachable, o.OthersServing, o.OthersReady = false, 0, 0 })
	verdict := func(looks ...Observation) (api.Verdict, time.Duration) {
		var tr assessor
		for now := time.Duration(0); now < 24*time.Hour; now += 10 * time.Second {
			v := tr.assessImage(now, looks[int(now/(10*time.Second))%len(looks)])
			if v != api.VerdictUndecided {
				return v, now
			}
		}
		return api.VerdictUndecided, 0
	}
	v, after := verdict(unhealthy, unhealthy, unhealthy, unhealthy, down)
	require.Equal(t, api.VerdictBad, v)
	require.Less(t, after, 2*testDeadline)
	v, _ = verdict(unhealthy, down)
	require.Equal(t, api.VerdictUndecided, v, "the cause is unknown")
	v, _ = verdict(unhealthy, unhealthy, down, down, down)
	require.Equal(t, api.VerdictUndecided, v, "other nodes are unhealthy most of the time")
	v, _ = verdict(unhealthy, unhealthy, unhealthy, unhealthy, healthyWorker)
	require.Equal(t, api.VerdictUndecided, v, "the healthy period restarts")
}

func TestAssessor_DoesNotBlameImageForFailedCNIPull(t *testing.T) {
	o := healthyWorker.with(func(o *Observation) { o.NodeReady, o.Waiting = false, notReady })
	require.Equal(t, api.VerdictUndecided, verdictFor(o, 24*time.Hour))
}

func TestAssessor_GivesEachBootFullDeadline(t *testing.T) {
	unhealthy := healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet, o.NodeReady = false, false, false })
	for range 3 {
		require.Equal(t, api.VerdictUndecided, verdictFor(unhealthy, testDeadline-10*time.Second), "each boot has its own time")
	}
	require.Equal(t, api.VerdictBad, verdictFor(unhealthy, testDeadline))
}

func TestAssessor_PassesNodeWithoutSite(t *testing.T) {
	require.Equal(t, api.VerdictGood, verdictFor(Observation{}, time.Minute))
}

func TestAssessor_RequiresContinuousHealth(t *testing.T) {
	var tr assessor
	unhealthy := healthyWorker.with(func(o *Observation) { o.Running = false })
	for now := time.Duration(0); now < time.Hour; now += minHealthyDuration {
		v := tr.assessImage(now, healthyWorker)
		require.NotEqual(t, api.VerdictGood, v)
		v = tr.assessImage(now+minHealthyDuration/2, unhealthy)
		require.NotEqual(t, api.VerdictGood, v)
	}
}

func TestAssessor_ShortSoakShortensHealthCheck(t *testing.T) {
	for soak, want := range map[time.Duration]time.Duration{
		0: 20 * time.Second, time.Hour: 20 * time.Second, time.Minute: 20 * time.Second,
		8 * time.Second: 8 * time.Second, time.Second: time.Second,
	} {
		for _, p := range []policy{imagePolicy(testDeadline), configPolicy(testDeadline)} {
			var a assessor
			var now time.Duration
			o := healthyWorker.with(func(o *Observation) { o.Strategy.Soak = soak })
			for a.assess(p, now, o).verdict != api.VerdictGood {
				now += a.period()
			}
			require.Equal(t, want, now, "with a soak of %s", soak)
		}
	}
}

// K3s runs for 15 seconds, and is started again after five. The result must not depend on when the observations begin.
func TestAssessor_DefaultSoakCatchesK3sThatCrashesEvery15Seconds(t *testing.T) {
	const uptime, cycle = 15 * time.Second, 20 * time.Second
	for offset := time.Duration(0); offset < cycle; offset += time.Second / 2 {
		var a assessor
		for now := time.Duration(0); now < time.Hour; now += a.period() {
			o := healthyWorker.with(func(o *Observation) {
				o.Strategy.Soak = time.Minute
				o.Running = (now+offset)%cycle < uptime
			})
			require.NotEqual(t, api.VerdictGood, a.assessImage(now, o), "after %s, with an offset of %s", now, offset)
		}
	}
}

func anyObservation(t *rapid.T) Observation {
	flag := func(name string) bool { return rapid.Bool().Draw(t, name) }
	maybe := func(name string, c condition.Condition) condition.Condition {
		return rapid.SampledFrom([]condition.Condition{{}, {}, c}).Draw(t, name)
	}
	count := func(name string) int { return rapid.IntRange(0, 4).Draw(t, name) }
	return Observation{
		StateError: maybe("state", unreadableState), Member: flag("member"), Kubernetes: flag("kubernetes"),
		Connected: flag("connected"),
		Role: rapid.SampledFrom([]roles.Role{
			roles.None, roles.Worker, roles.MasterHA, roles.MasterInit, roles.Master,
		}).Draw(t, "role"),
		BlockedReason: maybe("held", blocked),
		StartError:    rapid.SampledFrom([]error{nil, nil, errors.New("no k3s binary")}).Draw(t, "failed"),
		Running:       flag("running"), Kubelet: flag("kubelet"), Serving: flag("serving"), NodeReady: flag("ready"),
		Masters: rapid.SampledFrom([]int{1, 3, 5}).Draw(t, "masters"), ExternalDB: flag("external"),
		OthersServing: count("serving"), APIReachable: flag("api"), OthersReady: count("others"),
	}
}

// finalVerdict returns the verdict after random observations at random times, and the last observation.
func finalVerdict(t *rapid.T, change func(*Observation)) (api.Verdict, Observation) {
	var tr assessor
	var v api.Verdict
	var o Observation
	now := time.Duration(0)
	for range rapid.IntRange(1, 20).Draw(t, "looks") {
		o = anyObservation(t)
		change(&o)
		v = tr.assessImage(now, o)
		now += time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(t, "pause"))
	}
	return v, o
}

func TestAssessor_NeverFailsImageForFaultsOfOtherNodes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v, o := finalVerdict(t, func(o *Observation) {
			// All local components work.
			o.StateError, o.StartError, o.Running, o.Kubelet = condition.Condition{}, nil, true, true
		})
		require.NotEqual(t, api.VerdictBad, v, "%+v", o)
	})
	rapid.Check(t, func(t *rapid.T) {
		v, o := finalVerdict(t, func(o *Observation) {
			// The whole site is down, so no node can be healthy.
			o.StateError, o.StartError, o.APIReachable, o.OthersServing, o.OthersReady = condition.Condition{}, nil, false, 0, 0
			if o.Role.IsMaster() {
				o.Masters = max(o.Masters, 3)
			}
		})
		require.NotEqual(t, api.VerdictBad, v, "%+v", o)
	})
}

func TestAssessor_NeverPassesImageWhileK3sOrKubeletIsDown(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v, o := finalVerdict(t, func(o *Observation) {
			o.Member, o.Kubernetes, o.Role = true, true,
				rapid.SampledFrom([]roles.Role{roles.Worker, roles.MasterHA}).Draw(t, "role")
			if rapid.Bool().Draw(t, "which") {
				o.Running = false
			} else {
				o.Kubelet = false
			}
		})
		require.NotEqual(t, api.VerdictGood, v, "%+v", o)
	})
}

func TestAssessor_ReachesNoPrematureVerdict(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var tr assessor
		o := anyObservation(t)
		at := time.Duration(rapid.Int64Range(0, int64(24*time.Hour)).Draw(t, "at"))
		v := tr.assessImage(at, o)
		require.Equal(t, api.VerdictUndecided, v, "the first look")
		v = tr.assessImage(at+testDeadline-1, o)
		require.NotEqual(t, api.VerdictBad, v)
	})
}

func TestCondition_WorkerCannotBlameImageDuringAPIOutage(t *testing.T) {
	outage := healthyWorker.with(func(o *Observation) {
		o.Running, o.Kubelet, o.NodeReady, o.APIReachable = false, false, false, false
		o.OthersServing, o.OthersReady = 0, 100
	})
	health, _ := outage.Health()
	require.Equal(t, Inconclusive, health)
	health, _ = outage.with(func(o *Observation) { o.OthersServing = 1 }).Health()
	require.Equal(t, Unhealthy, health, "a master confirms that the API is up")
}

func TestAssessor_PoliciesDiffer(t *testing.T) {
	siteDown := deadWorker.with(func(o *Observation) { o.APIReachable, o.OthersServing, o.OthersReady = false, 0, 0 })
	noDNS := healthyWorker.with(func(o *Observation) { o.DNSFailure = dnsLost })
	for name, c := range map[string]struct {
		before, last  Observation // until the deadline, and at the deadline
		image, config api.Verdict
	}{
		"healthy":                 {healthyWorker, healthyWorker, api.VerdictGood, api.VerdictGood},
		"unhealthy":               {deadWorker, deadWorker, api.VerdictBad, api.VerdictBad},
		"healthy at the deadline": {deadWorker, healthyWorker, api.VerdictUndecided, api.VerdictUndecided},
		"others at fault":         {siteDown, siteDown, api.VerdictUndecided, api.VerdictBad},
		"unhealthy only briefly":  {siteDown, deadWorker, api.VerdictUndecided, api.VerdictBad},
		"DNS fails":               {noDNS, noDNS, api.VerdictUndecided, api.VerdictBad},
	} {
		for p, want := range map[policy]api.Verdict{
			imagePolicy(testDeadline): c.image, configPolicy(testDeadline): c.config,
		} {
			var a assessor
			for now := time.Duration(0); now < testDeadline; now += assessmentPeriod {
				require.NotEqual(t, api.VerdictBad, a.assess(p, now, c.before).verdict, "%s: %+v", name, p)
			}
			require.Equal(t, want, a.assess(p, testDeadline, c.last).verdict, "%s: %+v", name, p)
		}
	}
}

func TestHealth_NamesTheFailedComponent(t *testing.T) {
	_, reason := deadWorker.Health()
	require.Equal(t, condition.ComponentFailed.New("component", "K3s"), reason)
	_, reason = deadWorker.with(func(o *Observation) { o.Running = true }).Health()
	require.Equal(t, condition.ComponentFailed.New("component", "kubelet"), reason)
}
