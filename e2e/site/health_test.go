package site

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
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

	set := func(value string) {
		s.run("n1", "sh", "-c", "echo "+value+" >/proc/sys/net/bridge/bridge-nf-call-iptables")
		kubectlStep("scale", "-n", "shop", "deployment/web", "--replicas="+value)(site)
	}
	set("0")
	health = s.waitFailedChecks("n1", api.CheckPodNetwork, api.CheckApplication)
	require.Contains(t, health.Workloads, api.Workload{Kind: "Deployment", Namespace: "shop", Name: "web", Wanted: 1})
	t.Log(s.why("n1"))
	set("1")
	s.waitFailedChecks("n1")
}
