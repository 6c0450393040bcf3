package site

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// detectionTimeout covers a periodic pod network probe, its retry after a failure, and the report.
const detectionTimeout = 4 * time.Minute

// silentFault breaks pods while every Node stays Ready. repair is the fix that `why` suggests.
type silentFault struct {
	name           string
	inject, repair func(*testSite)
	node           string // the node that reports it
	code           condition.Code
	arg            string // a part of the condition's arguments
}

func runStep(node string, args ...string) func(*testSite) {
	return func(s *testSite) { s.run(node, args...) }
}

func kubectlStep(args ...string) func(*testSite) {
	return func(s *testSite) {
		_, err := s.kubectl(args...)
		require.NoError(s.t, err)
	}
}

// unreachableWebhook returns a step that installs an admission webhook without a backend for these resources.
func unreachableWebhook(name, group, resources string) func(*testSite) {
	return func(s *testSite) {
		require.NoError(s.t, s.apply(fmt.Sprintf(`
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: %[1]s}
webhooks:
- name: %[1]s.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {name: gone, namespace: default}}
  rules: [{apiGroups: [%[2]q], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [%[3]q]}]
`, name, group, resources)))
	}
}

// exhaustPodIPsScript uses up a node's pod IPs, like the leases that a power cut leaks (k3s#4682).
const exhaustPodIPsScript = `cd /var/lib/cni/networks/* && one=$(ls | grep -m1 ^10) &&
	for i in $(seq 2 254); do [ -e ${one%.*}.$i ] || echo gone >${one%.*}.$i; done`

func TestLongSilentFaults_AreReportedAndClearAfterRepair(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 3
	s := startSite(t, 3, config, withRealPods)
	s.waitReady(readyTimeout)
	s.waitPodConnectivity()
	master, workers := s.masters()[0], s.byRole()["worker"]
	one, two := workers[0], workers[1]
	assignments := s.assignments()
	hostname := assignments[two].Hostname
	const coreDNS = "deployment/coredns"
	kubectlStep("patch", "-n", "kube-system", coreDNS, "--patch", fmt.Sprintf(
		`{"spec": {"template": {"spec": {"nodeName": %q}}}}`, assignments[master].Hostname))(s) // its node always reaches it
	lan, err := s.NodeAddr(one)
	require.NoError(t, err)
	lossRule := []string{
		"POSTROUTING", "-o", "eth0", "-m", "length", "--length", "1000:65535", "-m", "statistic", "--mode", "nth", "--every", "10",
		"--packet", "0", "-j", "DROP",
	}

	// The faults of one round are active at the same time.
	for _, round := range [][]silentFault{{
		{
			"the firewall was flushed", runStep(one, "iptables", "-t", "nat", "-F"),
			runStep(one, "systemctl", "restart", "k3s-agent"), one,
			condition.KubeProxyRulesMissing, "",
		},
		{
			"the kernel forwards nothing", runStep(two, "sysctl", "-w", "net.ipv4.ip_forward=0"),
			runStep(two, "sysctl", "-w", "net.ipv4.ip_forward=1"), two,
			condition.IPForwardingDisabled, "",
		},
		{
			"a webhook keeps pods away", func(s *testSite) {
				unreachableWebhook("pods", "", "pods")(s)
				kubectlStep("create", "deployment", "late", "--image=muster.test/pod:1")(s)
			},
			kubectlStep("delete", "validatingwebhookconfiguration", "pods"), master,
			condition.PodAdmissionFailed, "default",
		},
	}, {
		{
			"the routes of pods are gone", runStep(one, "ip", "route", "flush", "dev", "flannel.1"),
			runStep(one, "systemctl", "restart", "k3s-agent"), one,
			condition.PodNetworkUnreachable, "k3s-agent",
		},
		{
			"a node is cordoned", kubectlStep("cordon", hostname), kubectlStep("uncordon", hostname), two,
			condition.KubeNodeCordoned, hostname,
		},
		{
			"a machine has no address left for pods", func(s *testSite) {
				s.run(two, "sh", "-c", exhaustPodIPsScript)
				kubectlStep("run", "late", "--image=muster.test/pod:1", "--overrides",
					fmt.Sprintf(`{"spec": {"nodeName": %q}}`, hostname), "--", "serve")(s)
			},
			func(s *testSite) { require.NoError(s.t, s.Restart(s.t.Context(), two)) }, master,
			condition.PodAddressesExhausted, hostname,
		},
	}, {
		{
			"CoreDNS does not run", kubectlStep("scale", "-n", "kube-system", coreDNS, "--replicas=0"),
			kubectlStep("scale", "-n", "kube-system", coreDNS, "--replicas=1"), one,
			condition.ClusterDNSNotReady, "kube-system/kube-dns",
		},
		{
			"a NIC drops every tenth large packet", func(s *testSite) {
				s.run(two, append([]string{"iptables", "-t", "mangle", "-A"}, lossRule...)...)
				s.startPing(two, assignments[one].Address, "-s", "1300")
			},
			runStep(two, append([]string{"iptables", "-t", "mangle", "-D"}, lossRule...)...), two,
			condition.PathPacketLoss, "",
		},
	}, {
		{
			"a webhook keeps all writes away", unreachableWebhook("all", "*", "*"),
			kubectlStep("delete", "validatingwebhookconfiguration", "all"), one,
			condition.AdmissionWebhookFailed, "all.example.com",
		},
	}, {
		{
			"K3s hangs", runStep(one, "sh", "-c", "kill -STOP $(cat /run/k3s-agent.service.pid)"),
			runStep(one, "systemctl", "restart", "k3s-agent"), one, condition.K3sUnresponsive, "k3s-agent",
		},
		{
			"two machines have one address", runStep(two, "ip", "address", "add", lan.String()+"/16", "dev", "eth0"),
			runStep(two, "ip", "address", "del", lan.String()+"/16", "dev", "eth0"), two,
			condition.DuplicateAddress, lan.String() + ",",
		},
	}} {
		for _, fault := range round {
			fault.inject(s)
		}
		for _, fault := range round {
			t.Logf("%s: %s", fault.name, s.waitCondition(detectionTimeout, fault.node, fault.code, fault.arg))
		}
		for _, fault := range round {
			fault.repair(s)
		}
		for _, fault := range round {
			s.waitNoCondition(detectionTimeout, fault.node, fault.code)
		}
		s.waitReady(readyTimeout)
		s.waitPodConnectivity()
	}
}
