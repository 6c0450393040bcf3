package site

import (
	_ "embed"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/roles/rollout"
)

//go:embed testdata/cni.yaml
var cniManifest string

// withoutFlannel returns config with the flags that users of another CNI commonly set.
func withoutFlannel(config cloudConfig) cloudConfig {
	config.K3s = map[string]any{
		"args":         []string{"--flannel-backend=none", "--disable-network-policy", "--disable-cloud-controller"},
		"pod_security": "baseline",
	}
	return config
}

// waitFormedWithoutCNI waits until the control plane has formed, and each node says what it lacks.
func (s *testSite) waitFormedWithoutCNI() {
	s.t.Helper()
	for _, name := range s.names() {
		s.waitCondition(readyTimeout, name, condition.CNIMissing)
	}
	s.waitFormed(2*shortTimeout, "n1")
	for name, row := range s.rows() {
		assert.False(s.t, row.Ready, name)
	}
	s.t.Log(s.requireExit(1, "n1", "muster", "why"))
}

// waitHealthyWithCNI waits until pods reach each other, and the site's checks pass.
func (s *testSite) waitHealthyWithCNI() {
	s.t.Helper()
	s.waitReady(shortTimeout)
	s.waitPodConnectivity()
	s.eventually(shortTimeout, "the site is healthy", func() error {
		status, err := s.status("n1")
		if err == nil && status.Health.Verdict() != api.SiteHealthy {
			return fmt.Errorf("its health is %+v", status.Health)
		}
		return err
	})
}

// A site's first bundle restarts K3s on one master after another, before its charts are installed.
func TestLongCNI_ComesFromBundle(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, withoutFlannel(haConfig(t, 3)), withRealPods, withHelm(t))
	s.logClusterOnFailure()
	s.waitFormedWithoutCNI()
	s.startRollout("n1", s.copyBundle("n1", bundletest.Build(t, bundletest.Spec{Charts: []bundletest.Chart{
		{Name: "cni", Namespace: "kube-system", Files: map[string]string{"templates/all.yaml": cniManifest}},
		{Name: "web", Files: map[string]string{"templates/all.yaml": workloadChart}, Values: "{kind: Deployment, version: v1}"},
	}})))
	s.eventually(readyTimeout, "the CNI runs", func() error {
		s.requireNoBrokenPods()
		pods, err := s.pods("kube-system", "app=cni")
		if err == nil && !slices.ContainsFunc(pods, isPodReady) {
			return fmt.Errorf("none of its %d pods is ready", len(pods))
		}
		return err
	})
	s.waitApplication("n1", "v1")
	s.waitHealthyWithCNI()
	assert.Equal(t, "1420\n", s.run("n1", "cat", "/sys/class/net/muster0/mtu"), "the guide states it")
}

func TestLongCNI_ComesFromConfiguration(t *testing.T) {
	t.Parallel()
	config := withoutFlannel(newConfig(t))
	config.MinimumNodes = 1
	s := startSite(t, 1, config, withRealPods, withImage(buildImage(t, "v1", nil))) // write_files needs an OS image
	s.logClusterOnFailure()
	s.waitFormedWithoutCNI()
	config.Extra = map[string]any{
		"write_files": []map[string]any{{"path": upstream.ManifestsDir + "/cni.yaml", "content": cniManifest}},
	}
	out, err := s.applyConfig("n1", config.yaml(t))
	require.NoError(t, err, out)
	s.waitHealthyWithCNI()
	s.waitConfigApplied("n1", "n1")
}

// The new image may be the one with the modules that the CNI needs.
func TestLongCNI_ComesFromKubectlAfterOSUpgrade(t *testing.T) {
	t.Parallel()
	config := withoutFlannel(newConfig(t))
	config.MinimumNodes = 1
	s := startSite(t, 1, config, withRealPods, withImage(buildImage(t, "v1", nil)))
	s.logClusterOnFailure()
	s.waitFormedWithoutCNI()
	s.startRollout("n1", buildImage(t, "v2", nil))
	_, versions := s.waitRollout("n1", rollout.PhaseDone)
	assert.Equal(t, "v2", versions["n1"])

	require.NoError(t, s.apply(cniManifest))
	s.waitKubectl("get", "pods", "--all-namespaces") // the remedy
	s.waitHealthyWithCNI()
}
