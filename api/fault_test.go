package api_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
)

// parseConditions parses words of the form Code[@node][,argument=value].
func parseConditions(t *testing.T, text string) (all condition.List) {
	for word := range strings.FieldsSeq(text) {
		word, arg, _ := strings.Cut(word, ",")
		code, node, _ := strings.Cut(word, "@")
		c := condition.Condition{Code: condition.Code(code), Node: node}
		require.True(t, c.Code.IsDefined(), code)
		if name, value, found := strings.Cut(arg, "="); found {
			c.Args = map[string]string{name: value}
		}
		all = append(all, c)
	}
	return all
}

type causes map[api.CheckName]string

// statusOf returns the status of the node a.
func statusOf(t *testing.T, failed causes, conditions string) api.Status {
	var checks []api.Check
	for name, text := range failed {
		checks = append(checks, apitest.Failing(name, parseConditions(t, text)...))
	}
	return api.Status{
		ID: "a", Hostname: "a", Health: apitest.Health(checks...), Conditions: parseConditions(t, conditions).Explain(nil),
	}
}

func TestFaults_GroupConsequencesByRootCause(t *testing.T) {
	for name, c := range map[string]struct {
		failed     causes
		conditions string
		want       []string // each a root cause, followed by its consequences
	}{
		"healthy": {},
		"a dead node, and unrelated problems": {
			causes{
				"nodes": "NodeUnreachable@b,duration=1m", "hardware": "DiskFailing@c", "pod-network": "CheckNotRun@a",
				"application": "ApplicationUnhealthy", "virtual-ip": "VIPNotAnswering@a VIPInUse@a",
			},
			"NodeUnreachable@b,duration=2m QuorumLost VolumesUnavailable@b ReplacementBlocked@b ClockSkew",
			[]string{
				"NodeUnreachable@b CheckNotRun@a ApplicationUnhealthy VIPNotAnswering QuorumLost VolumesUnavailable@b " +
					"ReplacementBlocked@b",
				"DiskFailing@c", "VIPInUse@a", "ClockSkew@a",
			},
		},
		"two dead nodes": {
			causes{"nodes": "NodeUnreachable@b NodeUnreachable@c"},
			"WorkloadsFailedOver@c ReplacementScheduled@b",
			[]string{"NodeUnreachable@b ReplacementScheduled@b", "NodeUnreachable@c WorkloadsFailedOver@c"},
		},
		"a dead node, and K3s is down on another": {
			causes{"nodes": "NodeUnreachable@b", "kubernetes": "K3sCrashLooping@c"},
			"",
			[]string{"NodeUnreachable@b", "K3sCrashLooping@c"},
		},
		"the responding node is unplugged": {
			causes{"nodes": "NodeUnreachable@b", "ledger": "LedgerNotConfirmed@a"},
			"LinkDown",
			[]string{"LinkDown LedgerNotConfirmed@a"},
		},
		"a full disk": {
			causes{"disks": "DiskFilling@a", "kubernetes": "K3sCrashLooping@a", "add-ons": "AddonUnhealthy"},
			"DiskFull K3sCrashLooping,count=6",
			[]string{"DiskFull@a DiskFilling@a K3sCrashLooping@a AddonUnhealthy"},
		},
		"a filling disk explains nothing": {
			causes{"disks": "DiskFilling@a", "application": "ApplicationUnhealthy"},
			"",
			[]string{"DiskFilling@a", "ApplicationUnhealthy"},
		},
		"a hung disk": {
			causes{"nodes": "NodeSilent@b", "disks": "DiskUnresponsive@b", "ledger": "CheckTimedOut@b"},
			"",
			[]string{"DiskUnresponsive@b NodeSilent@b CheckTimedOut@b"},
		},
		"a silent node": {
			causes{"nodes": "NodeSilent@b", "disks": "CheckNotRun@b"}, "", []string{"NodeSilent@b CheckNotRun@b"},
		},
		"K3s is down": {
			causes{"kubernetes": "APIServerUnreachable@a", "application": "CheckNotRun"},
			"K3sExited",
			[]string{"K3sExited@a APIServerUnreachable@a CheckNotRun"},
		},
		"an add-on is down": {
			causes{"add-ons": "AddonUnhealthy@a AddonUnhealthy@b", "pod-network": "ServiceUnreachable@b"},
			"",
			[]string{"AddonUnhealthy ServiceUnreachable@b"},
		},
		"the pod network is down": {
			causes{"pod-network": "ServiceUnreachable@a ServiceUnreachable@b", "application": "ApplicationUnhealthy"},
			"",
			[]string{"ServiceUnreachable@a ServiceUnreachable@b ApplicationUnhealthy"},
		},
		"the application is down": {
			causes{
				"application": "ApplicationUnhealthy ServiceUnreachable@a",
				"virtual-ip":  "VIPNotAnswering@a,error=refused VIPNotAnswering@b,error=timeout",
			},
			"",
			[]string{"ApplicationUnhealthy ServiceUnreachable@a VIPNotAnswering"},
		},
		"an unreachable database explains failed requests": {
			causes{"application": "ServiceFailing@a ServiceUnreachable@a"},
			"",
			[]string{"ServiceUnreachable@a ServiceFailing"},
		},
		"a pod explains failed requests": {
			causes{"application": "ApplicationUnhealthy ServiceFailing@a", "virtual-ip": "ServiceFailing@a ServiceFailing@b"},
			"",
			[]string{"ApplicationUnhealthy ServiceFailing"},
		},
		"a missing result explains no failure": {
			causes{"kubernetes": "CheckNotRun,check=k", "add-ons": "CheckNotRun,check=a", "virtual-ip": "VIPNotAnswering"},
			"",
			[]string{"CheckNotRun CheckNotRun", "VIPNotAnswering"},
		},
		"a trial explains a missing result": {
			causes{"application": "CheckNotRun,check=a", "pod-network": "CheckNotRun@a,check=p"},
			"ImageOnTrial",
			[]string{"ImageOnTrial@a CheckNotRun@a CheckNotRun"},
		},
		"a missing master is one fault": {
			causes{"redundancy": "MasterSlotsOpen"},
			"ControlPlaneDegraded MasterSlotsRequireNodes MasterSlotUnfilled",
			[]string{"MasterSlotsRequireNodes ControlPlaneDegraded@a MasterSlotUnfilled@a"},
		},
		"only duplicates are dropped": {
			causes{"redundancy": "MasterSlotsOpen"},
			"MasterSlotsOpen ConfigWarning,warning=x ConfigWarning,warning=y",
			[]string{"MasterSlotsOpen", "ConfigWarning@a", "ConfigWarning@a"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			for _, f := range statusOf(t, c.failed, c.conditions).Faults() {
				var words []string
				for _, r := range append(condition.Reports{f.Report}, f.Consequences...) {
					words = append(words, strings.TrimSuffix(string(r.Code)+"@"+r.Hostname, "@"))
				}
				got = append(got, strings.Join(words, " "))
			}
			require.Equal(t, c.want, got)
		})
	}
}

func TestFaults_KeepOnlyRemediesThatAddSomething(t *testing.T) {
	s := statusOf(t, causes{"nodes": "NodeUnreachable@b"}, "WorkloadsFailedOver@b VIPNotAnswering VolumesUnavailable@b")
	consequences := s.Faults()[0].Consequences
	require.Empty(t, consequences[0].Remedy)
	require.Empty(t, consequences[1].Remedy)
	require.NotEmpty(t, consequences[2].Remedy)

	s = statusOf(t, causes{"ledger": "QuorumLost"}, "LinkDown")
	require.Empty(t, s.Faults()[0].Consequences, "an unplugged node must not advise a recovery")
}

func TestFaults_PutFailedChecksBeforeInterruptedOnes(t *testing.T) {
	s := statusOf(t, causes{"nodes": "NodeUnreachable@b", "hardware": "DiskFailing@a"}, "")
	s.Health.Checks[0].State = api.CheckInterrupted
	require.Equal(t, api.CheckHardware, s.Faults()[0].Check)
}

func TestFaults_ShowEachCauseOnce(t *testing.T) {
	definitions := rapid.SampledFrom(condition.Definitions())
	rapid.Check(t, func(t *rapid.T) {
		s := api.Status{Health: apitest.Health()}
		var all condition.List
		for i, d := range rapid.SliceOfN(definitions, 0, 60).Draw(t, "causes") {
			c := condition.Condition{Code: d.Code, Node: fmt.Sprint(i % 2), Args: map[string]string{"n": fmt.Sprint(i)}}
			check := &s.Health.Checks[i%len(api.CheckNames)]
			check.Causes = append(check.Causes, c.Report(nil))
			if c.Code.IsSiteWide() {
				c.Node = ""
			}
			all = append(all, c)
		}
		shown := map[string]int{}
		for _, f := range s.Faults() {
			for _, r := range append(f.Consequences, f.Report) {
				shown[r.Args["n"]]++
			}
		}
		for _, c := range all {
			count := shown[c.Args["n"]]
			isReplacedByCause := count == 0 && slices.ContainsFunc(all, c.IsCausedBy)
			require.True(t, count == 1 || isReplacedByCause, "%s is shown %d times", c.Code, count)
		}
	})
}
