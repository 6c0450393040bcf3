package site

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

// Every node reboots into a new image, while clients use a Deployment whose two replicas start on the worker, have
// no PodDisruptionBudget and exit at once on SIGTERM.
func TestReleaseRollout_DropsNoRequests(t *testing.T) {
	const nodePort = 30080
	config := haConfig(t, 4)
	config.KubeVIP = map[string]any{"eip": labVIP}
	s := startSite(t, 4, config, withRealPods, withImage(buildImage(t, "v1", nil)))
	next := buildImage(t, "v2", nil)
	s.waitReady(readyTimeout)
	s.waitDNSOnTwoNodes()

	rows, master := s.rows(), s.masters()[0]
	setSchedulable := func(verb string) {
		for _, name := range s.masters() {
			s.run(master, "k3s", "kubectl", verb, rows[name].Hostname)
		}
	}
	setSchedulable("cordon")
	require.NoError(t, s.apply(serverManifest("web", 2, nodePort)))
	s.waitReplicas("default", "app=web", 2)
	setSchedulable("uncordon")

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	probes := map[string]*requestProbe{
		"virtual IP": s.probeFromLAN(ctx, labVIP, nodePort, "/"),
		// The replica that receives this request resolves its Service's name, and calls it.
		"Service by name": s.probeFromLAN(ctx, labVIP, nodePort, "/reach?name=web"),
	}
	for path, p := range probes {
		s.eventually(shortTimeout, path+" responds", func() error { return p.checkStreak(20) })
	}

	watch := s.watchAddress(labVIP)
	start := time.Now()
	s.startRollout(master, next)
	s.waitRollout(master, rollout.PhaseDone)
	s.waitDNSOnTwoNodes()
	stop()
	watch.requireExclusive()
	t.Logf("the rollout began at %s and took %s", start.Format(time.TimeOnly), time.Since(start).Round(time.Second))

	for path, p := range probes {
		requests, failures := p.results()
		var failed []string
		for _, f := range failures {
			if f.Start.After(start) {
				failed = append(failed, fmt.Sprintf("%s %v", f.Start.Format("15:04:05.000"), f.Err))
			}
		}
		t.Logf("%s: %d of %d requests failed", path, len(failed), requests)
		assert.Empty(t, failed, path)
	}
}

// waitDNSOnTwoNodes waits until CoreDNS has two ready pods on different nodes.
func (s *testSite) waitDNSOnTwoNodes() {
	s.t.Helper()
	s.eventually(readyTimeout, "CoreDNS runs on two nodes", func() error {
		if pods := s.waitReplicas("kube-system", "k8s-app=kube-dns", 2); pods[0].Node == pods[1].Node {
			return errors.New("both pods are on " + pods[0].Node)
		}
		return nil
	})
}
