package site

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// Neither fault raises an error in Kubernetes or in any controller.
func TestHealth_NoticesPodsWithoutDNSAndAWorkloadAtZero(t *testing.T) {
	t.Parallel()
	config, dir := newConfig(t), t.TempDir()
	config.MinimumNodes = 1
	config.KubeVIP = map[string]any{"eip": labVIP}
	site := startSite(t, 1, config, withRealPods, withHelm(t), func(o *siteOptions) { o.Binds = map[string]string{dir: dir} })
	site.waitReady(readyTimeout)
	s := shopSite{testSite: site, dir: dir, master: "n1"}
	s.run("n1", s.start(s.bundle("v1", "", "", ""), "--wait")...)
	health := s.waitFailedChecks("n1")
	for _, name := range []api.CheckName{api.CheckAddons, api.CheckPodNetwork, api.CheckApplication, api.CheckVIP} {
		require.Equal(t, api.CheckPassing, health.Check(name).State, name)
	}

	// The host's own queries are not forwarded, so they still get answers.
	set := func(ruleAction, replicas string) {
		for _, protocol := range []string{"udp", "tcp"} {
			s.run("n1", "iptables", "--wait", "-t", "mangle", ruleAction, "FORWARD", "-p", protocol, "--dport", "53", "-j", "DROP")
		}
		kubectlStep("scale", "-n", "shop", "deployment/web", "--replicas="+replicas)(site)
	}
	set("-I", "0")
	injected := time.Now()
	s.waitCondition(detectionTimeout, "n1", condition.PodTrafficDropped, "shop/")
	t.Logf("pod-network failed after %s", time.Since(injected).Round(time.Second))
	health = s.waitFailedChecks("n1", api.CheckPodNetwork, api.CheckApplication)
	require.Contains(t, health.Workloads, api.Workload{Kind: "Deployment", Namespace: "shop", Name: "web", Wanted: 1})
	t.Log(s.why("n1"))
	require.Contains(t, s.run("n1", "iptables-save"), "--dport 53 -j DROP", "the remedy shows the rule")

	// The fake K3s does not enforce this policy, so the rules stand in for it.
	require.NoError(t, s.apply(`apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all, namespace: shop}
spec: {podSelector: {}, policyTypes: [Egress]}
`))
	s.waitFailedChecks("n1", api.CheckApplication)
	set("-D", "1")
	s.waitFailedChecks("n1")
}
