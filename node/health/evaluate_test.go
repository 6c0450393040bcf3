package health

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// healthySite returns the input of the coordinator a, the master b and the worker c.
func healthySite() Input {
	in := Input{
		Now: time.Unix(1e9, 0), Self: "a", Names: func(id string) string { return id },
		Decided: Results{api.CheckRevision: ResultOf(), api.CheckRedundancy: ResultOf()},
	}
	for _, id := range []roles.NodeID{"a", "b", "c"} {
		r := Report{Node: Results{}, Site: Results{}, Ledger: LedgerCopy{Index: 7, Digest: "same"}}
		for _, name := range api.CheckNames {
			r.Node[name] = ResultOf()
		}
		in.Nodes = append(in.Nodes, Node{ID: id, IsMaster: id != "c", Report: &r})
	}
	in.Nodes[0].Report.Site = Results{api.CheckAddons: ResultOf(), api.CheckApplication: ResultOf(), api.CheckBackup: ResultOf()}
	return in
}

func describe(h api.Health) (lines []string) {
	for _, c := range h.Checks {
		if !c.State.IsOK() {
			lines = append(lines, fmt.Sprintf("%s %s %s %s", c.Name, c.State, c.Subjects, c.Causes[0].Code))
		}
	}
	return lines
}

func TestEvaluate_NeedsEvidenceFromEveryNode(t *testing.T) {
	for name, c := range map[string]struct {
		change func(a, b *Node)
		want   string
	}{
		"nothing is wrong":  {func(_, _ *Node) {}, ""},
		"a node is offline": {func(_, b *Node) { b.Absence = condition.NodeNotSeen.New() }, "nodes failing [b] NodeNotSeen"},
		"a node is silent":  {func(_, b *Node) { b.Report = nil }, "nodes failing [b] NodeSilent"},
		"a probe has not run": {
			func(_, b *Node) { delete(b.Report.Node, api.CheckDisks) }, "disks unknown [b] CheckNotRun",
		},
		"a node claims that its failure is planned": {
			func(_, b *Node) { b.Report.Node[api.CheckDisks] = Result{State: api.CheckInterrupted} },
			"disks unknown [b] CheckNotRun",
		},
		"a probe fails": {
			func(_, b *Node) { b.Report.Node[api.CheckPodNetwork] = failed }, "pod-network failing [b] IPForwardingDisabled",
		},
		"a master misses another": {
			func(_, b *Node) {
				b.Report.Node[api.CheckRedundancy] = ResultOf(condition.ControlPlaneDegraded.New("ready", 2, "total", 3))
			},
			"redundancy failing [] ControlPlaneDegraded",
		},
		"the ledgers differ": {func(_, b *Node) { b.Report.Ledger.Digest = "other" }, "ledger failing [b] LedgerDiverged"},
		"a ledger is newer":  {func(_, b *Node) { b.Report.Ledger = LedgerCopy{Index: 8, Digest: "other"} }, ""},
		"nobody observes the application": {
			func(a, _ *Node) { delete(a.Report.Site, api.CheckApplication) }, "application unknown [] CheckNotRun",
		},
		"a new coordinator finds a failure": {
			func(_, b *Node) { b.Report.Site[api.CheckAddons] = failed }, "add-ons failing [] IPForwardingDisabled",
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := healthySite()
			c.change(&in.Nodes[0], &in.Nodes[1])
			h := new(Evaluator).Evaluate(in).Health
			require.Equal(t, c.want, strings.Join(describe(h), "; "))
			require.Equal(t, c.want == "", h.Verdict() == api.SiteHealthy)
		})
	}
}

func TestEvaluate_ToleratesOnlyWhatAPlannedChangeInterrupts(t *testing.T) {
	type step struct {
		after      time.Duration
		isChanging bool
		want       api.SiteVerdict
	}
	for name, c := range map[string]struct {
		check api.CheckName
		steps []step
	}{
		"until it has settled": {api.CheckVIP, []step{
			{0, true, api.SiteUpdating}, {time.Minute, false, api.SiteUpdating}, {settleTime, false, api.SiteDegraded},
		}},
		"not for ever":           {api.CheckVIP, []step{{0, true, api.SiteUpdating}, {maxInterruption, true, api.SiteDegraded}}},
		"not an earlier failure": {api.CheckVIP, []step{{0, false, api.SiteDegraded}, {time.Second, true, api.SiteDegraded}}},
		"not a full disk":        {api.CheckDisks, []step{{0, true, api.SiteDegraded}}},
	} {
		var e Evaluator
		in := healthySite()
		in.Nodes[1].Report.Node[c.check] = failed
		for i, s := range c.steps {
			in.Now = in.Now.Add(s.after)
			in.IsChanging = s.isChanging
			require.Equal(t, s.want, e.Evaluate(in).Health.Verdict(), "%s: step %d", name, i)
		}
	}
}

func TestEvaluate_ToleratesAnOfflineNodeOnlyForARestart(t *testing.T) {
	in := healthySite()
	in.Nodes[1].Absence = condition.NodeSilent.New()
	in.IsChanging = true
	require.Equal(t, api.SiteDegraded, new(Evaluator).Evaluate(in).Health.Verdict())
	in.IsChanging = false
	for restarting, want := range map[roles.NodeID]api.SiteVerdict{
		in.Self: api.SiteUpdating, in.Nodes[1].ID: api.SiteUpdating, in.Nodes[2].ID: api.SiteDegraded,
	} {
		in.Restarting = []roles.NodeID{restarting}
		require.Equal(t, want, new(Evaluator).Evaluate(in).Health.Verdict(), restarting)
	}
}

// A node holds its lease until its trial ends, which can take ten minutes.
func TestEvaluate_ToleratesAnOutageOfTheSiteOnlyBriefly(t *testing.T) {
	for name, c := range map[string]struct {
		check   api.CheckName
		failsOn []int
		want    api.SiteVerdict
	}{
		"requests fail":                             {api.CheckApplication, []int{0, 1}, api.SiteDegraded},
		"no master is Ready":                        {api.CheckKubernetes, []int{0, 1}, api.SiteDegraded},
		"no pod has a network":                      {api.CheckPodNetwork, []int{0, 1, 2}, api.SiteDegraded},
		"only the restarted master's requests fail": {api.CheckApplication, []int{1}, api.SiteUpdating},
		"one master is not Ready":                   {api.CheckKubernetes, []int{1}, api.SiteUpdating},
		"the masters miss one of them":              {api.CheckRedundancy, []int{0, 1, 2}, api.SiteUpdating},
	} {
		t.Run(name, func(t *testing.T) {
			var e Evaluator
			in := healthySite()
			in.Restarting = []roles.NodeID{"b"}
			after := func(d time.Duration) api.SiteVerdict {
				in.Now = in.Now.Add(d)
				return e.Evaluate(in).Health.Verdict()
			}
			for _, i := range c.failsOn {
				in.Nodes[i].Report.Node[c.check] = failed
			}
			require.Equal(t, api.SiteUpdating, after(0))
			in.Nodes[1].Absence = condition.NodeNotSeen.New()
			require.Equal(t, api.SiteUpdating, after(5*time.Minute), "a server's firmware takes minutes")
			in.Nodes[1].Absence = condition.Condition{}
			require.Equal(t, api.SiteUpdating, after(maxSiteOutage-time.Second))
			require.Equal(t, c.want, after(time.Second))
		})
	}
}

func TestEvaluate_CountsAnOutageOfASingleMachineFromItsStart(t *testing.T) {
	var e Evaluator
	in := healthySite()
	in.Nodes = in.Nodes[:1]
	in.Restarting = []roles.NodeID{in.Self}
	in.Nodes[0].Report.Node[api.CheckApplication] = failed
	for elapsed := time.Duration(0); elapsed < maxSiteOutage; elapsed += 10 * time.Second {
		require.Equal(t, api.SiteUpdating, e.Evaluate(in).Health.Verdict(), elapsed)
		in.Now = in.Now.Add(10 * time.Second)
	}
	require.Equal(t, api.SiteDegraded, e.Evaluate(in).Health.Verdict())
}

func TestEvaluate_ToleratesMissingReplicasButNotFailingRequestsInATrial(t *testing.T) {
	var e Evaluator
	in := healthySite()
	after := func(d time.Duration) api.SiteVerdict {
		in.Now = in.Now.Add(d)
		return e.Evaluate(in).Health.Verdict()
	}
	require.Equal(t, api.SiteHealthy, after(0))
	in.IsChanging = true
	in.Nodes[0].Report.Site[api.CheckApplication] = failed
	require.Equal(t, api.SiteUpdating, after(time.Hour))
	require.Equal(t, api.SiteUpdating, after(5*time.Minute))

	in.Nodes[0].Report.Node[api.CheckApplication] = failed
	in.Nodes[1].Report.Node[api.CheckApplication] = NotApplicable() // it has yet to learn the ports
	require.Equal(t, api.SiteUpdating, after(time.Second), "the time without the replica does not count")
	require.Equal(t, api.SiteDegraded, after(maxSiteOutage-SuccessLifetime))
}

// Whatever a worker sends, it cannot hide a failure of the site, blame another node or choose ports.
func FuzzReport(f *testing.F) {
	f.Add(`{"site": {"application": {"state": "passing"}}, "application": {"ports": [{"number": 22}]}}`)
	f.Add(`{"node": {"disks": {"state": "failing", "subjects": ["a"], "causes": [{"reason": "DiskFull", "node": "a"}]}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		var r Report
		if json.Unmarshal([]byte(text), &r) != nil {
			return
		}
		in := healthySite()
		delete(in.Nodes[0].Report.Site, api.CheckApplication)
		*in.Nodes[2].Report = r.Bounded(false)
		e := new(Evaluator).Evaluate(in)
		require.False(t, e.Health.Check(api.CheckApplication).State.IsOK())
		require.Empty(t, e.Ports)
		for _, c := range e.Health.Checks {
			require.Subset(t, []string{"c"}, c.Subjects)
			for _, cause := range c.Causes {
				require.Contains(t, []string{"", "c"}, cause.Node)
			}
		}
	})
}
