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
				"NodeUnreachable@b CheckNotRun@a ApplicationUnhealthy VIPNotAnswering",
				"DiskFailing@c", "VIPInUse@a", "ReplacementBlocked@b", "ClockSkew@a", "QuorumLost", "VolumesUnavailable@b",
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
		"an unplugged node is not Ready, and has unrelated problems": {
			causes{"nodes": "ReadinessPending@a"},
			"LinkDown DiskFilling KubeletUnresponsive",
			[]string{"LinkDown", "DiskFilling@a", "KubeletUnresponsive@a"},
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
			causes{"pod-network": "KubeProxyRulesMissing@a KubeProxyRulesMissing@b", "application": "ApplicationUnhealthy"},
			"",
			[]string{"KubeProxyRulesMissing@a ApplicationUnhealthy"},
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
			[]string{"CheckNotRun", "VIPNotAnswering"},
		},
		"a trial explains a missing result": {
			causes{"application": "CheckNotRun,check=a", "pod-network": "CheckNotRun@a,check=p"},
			"ImageOnTrial",
			[]string{"ImageOnTrial@a CheckNotRun@a"},
		},
		"a missing master is one fault": {
			causes{"redundancy": "MasterSlotsOpen"},
			"ControlPlaneDegraded MasterSlotsRequireNodes MasterSlotUnfilled",
			[]string{"MasterSlotsRequireNodes MasterSlotsOpen ControlPlaneDegraded@a MasterSlotUnfilled@a"},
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

func TestFaults_GiveConsequencesNoRemedy(t *testing.T) {
	s := statusOf(t, causes{"nodes": "NodeUnreachable@b"}, "WorkloadsFailedOver@b VIPNotAnswering VolumesUnavailable@b")
	consequences := s.Faults()[0].Consequences
	require.Empty(t, consequences[0].Remedy)
	require.Empty(t, consequences[1].Remedy)
	require.True(t, s.Faults()[1].CanDestroyData(), "only an admin can give up volumes")

	s = statusOf(t, causes{"ledger": "QuorumLost"}, "LinkDown")
	require.Empty(t, s.Faults()[0].Consequences, "an unplugged node must not advise a recovery")
}

func TestFaults_PutFailedChecksBeforeInterruptedOnes(t *testing.T) {
	s := statusOf(t, causes{"nodes": "NodeUnreachable@b", "hardware": "DiskFailing@a"}, "")
	s.Health.Checks[0].State = api.CheckInterrupted
	require.Equal(t, api.CheckHardware, s.Faults()[0].Check)
	require.Equal(t, condition.Pending, s.Faults()[1].Severity)
	require.Empty(t, s.Faults()[1].Remedy)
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
				if r.Type == condition.TypePodNetworkUnavailable || r.Code == condition.CheckNotRun {
					shown[string(r.Code)]++ // stands for all with its code
				}
			}
		}
		for _, c := range all {
			count := shown[c.Args["n"]]
			isReplacedByCause := count == 0 && (slices.ContainsFunc(all, c.IsHiddenBy) || shown[string(c.Code)] > 0)
			require.True(t, count == 1 || isReplacedByCause, "%s is shown %d times", c.Code, count)
		}
	})
}

func TestFaults_FindOneTrueCause(t *testing.T) {
	for name, c := range map[string]struct {
		failed     causes
		conditions string
		want       condition.Code
	}{
		"the nat table is flushed": {
			causes{"application": "ServiceNotForwarded ServiceUnreachable@a", "pod-network": "KubeProxyRulesMissing@a"},
			"", condition.KubeProxyRulesMissing,
		},
		"forwarding is off": {
			causes{"application": "PodsFailRequests ServiceUnreachable@a", "pod-network": "PodNetworkUnreachable@a IPForwardingDisabled@b"},
			"", condition.IPForwardingDisabled,
		},
		"large packets are lost": {
			causes{"application": "ServiceNotForwarded PodsFailRequests", "virtual-ip": "VIPNotAnswering"},
			"PathMTUTooLow", condition.PathMTUTooLow,
		},
		"the virtual IP is shared": {
			causes{"application": "ServiceNotForwarded", "virtual-ip": "VIPShared@a VIPShared@b"},
			"", condition.VIPShared,
		},
		"the virtual IP is taken": {
			causes{"application": "ServiceFailing", "virtual-ip": "VIPNotAnswering VIPInUse@a"},
			"", condition.VIPInUse,
		},
		"a certificate has expired": {
			causes{"application": "ServiceCertificateInvalid@a ServiceCertificateInvalid@b"},
			"", condition.ServiceCertificateInvalid,
		},
		"a webhook is dead": {
			causes{"application": "ApplicationUnhealthy PodsFailRequests ServiceUnreachable@a"},
			"PodAdmissionFailed", condition.PodAdmissionFailed,
		},
		"a pod crashes": {
			causes{"application": "PodsFailRequests ServiceUnreachable@a ServiceWithoutPods ApplicationUnhealthy"},
			"", condition.ApplicationUnhealthy,
		},
		"etcd is full": {
			causes{"application": "CheckNotRun", "nodes": "KubernetesWriteFailed@a EtcdFull@a EtcdFull@b"},
			"EtcdFull", condition.EtcdFull,
		},
		"one replica is bad": {
			causes{"application": "ServiceFailing PodsFailRequests@a PodsFailRequests@b"},
			"", condition.PodsFailRequests,
		},
		"DNS is silent": {
			causes{"application": "PodsFailRequests", "pod-network": "ClusterDNSUnresponsive@a ClusterDNSUnresponsive@b"},
			"", condition.ClusterDNSUnresponsive,
		},
		"VXLAN is dropped": {
			causes{
				"application": "PodsFailRequests ServiceUnreachable@a",
				"pod-network": "PodNetworkUnreachable@a,name=b PodNetworkUnreachable@b,name=a",
			},
			"", condition.PodNetworkUnreachable,
		},
		"a NetworkPolicy denies all": {
			causes{"application": "PodsFailRequests ServiceUnreachable@a ServiceUnreachable@b", "virtual-ip": "ClientsDropped@a"},
			"", condition.ServiceUnreachable,
		},
		"a volume fills the disk": {
			causes{"application": "PodsFailRequests", "disks": "DiskFilling@a"},
			"KubeNodePressure", condition.DiskFilling,
		},
		"a firewall drops clients": {
			causes{"application": "ServiceNotForwarded", "virtual-ip": "ClientsDropped@a"},
			"", condition.ClientsDropped,
		},
	} {
		faults := statusOf(t, c.failed, c.conditions).Faults()
		require.Len(t, faults, 1, name)
		require.Equal(t, c.want, faults[0].Code, name)
		require.NotEmpty(t, faults[0].Remedy.Text, name)
	}
}

func TestFaults_FindAPodNetworkThatBrokeJustAfterAChange(t *testing.T) {
	s := statusOf(t, causes{"pod-network": "KubeProxyRulesMissing@a", "application": "ServiceUnreachable@a"}, "")
	s.Health.Checks[slices.Index(api.CheckNames, api.CheckPodNetwork)].State = api.CheckInterrupted
	require.Equal(t, condition.KubeProxyRulesMissing, s.Faults()[0].Code)
	require.NotEmpty(t, s.Faults()[0].Commands)
}
