package site

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

// Three masters follow docs/guides/k3s.md, with the real Flux and MetalLB, and without a bundle. After the installation
// of Flux, the site is changed only by commits. It needs the whole host, because it reports the requests that
// fail.
func TestReleaseHomelab_UpgradesFromGitAndSurvivesPowerCuts(t *testing.T) {
	h := startHomelab(t)
	h.writeFiles("Flux", "If a worker may be stolen", "MetalLB")
	h.write("apps/web/kustomization.yaml", "namespace: default\nresources: [web.yaml]\n")
	h.write("apps/web/web.yaml", serverManifest("web", 2, 30080)+volumeUserManifest("notes")+classlessService)
	h.commit()
	h.runCommands("Flux", "If a worker may be stolen")
	require.False(t, t.Failed(), "all later steps need Flux")
	h.runCommands("The kubeconfig and `k3s.yaml`", "`tls-san`", "The K3s version", "Longhorn")
	assert.Contains(t, h.runCommands("Flags"), " 200\n")
	storage := h.startLonghorn(15*time.Second, "notes")
	h.waitInstalled(2*shortTimeout, "flux-system")
	h.waitInstalled(readyTimeout, "metallb-system")
	h.waitApplied("apps")
	h.waitServing()
	assert.Contains(t, h.runCommands("MetalLB"), " "+metalLBAddress+" ")
	assert.NotContains(t, h.run("n1", "k3s", "kubectl", "get", "daemonsets", "-A"), "svclb-web-lan")
	storage.waitHealthy()

	h.countRequests("a rolling OS upgrade", func() {
		h.writeFiles("Upgrade the OS from Git")
		h.commit()
		h.waitTarget("n1", "v2")
		h.waitRolloutWithoutHalt()
		_, versions := h.waitRollout("n1", rollout.PhaseDone)
		assert.Equal(t, map[string]string{"n1": "v2", "n2": "v2", "n3": "v2"}, versions)
	})
	h.runCommands("Upgrade the OS from Git")
	report := storage.currentReport()
	assert.Equal(t, 3, report.Reboots)
	assert.Empty(t, report.LostEngines)
	assert.Empty(t, report.DegradedReboots)
	assert.Empty(t, report.DegradedDrains)

	h.waitReplicas("metallb-system", "component=speaker", 3)
	h.countRequests("a power cut of MetalLB's node", func() { h.cutPower(h.announcer()) })
	h.countRequests("a power cut of all nodes", func() { require.NoError(t, h.Restart(t.Context())) })

	h.write("apps/web/web.yaml", serverManifest("web", 3, 30080)+volumeUserManifest("notes")+classlessService)
	h.commit()
	h.waitApplied("apps")
	h.waitReplicas("default", "app=web", 3)
	storage.waitHealthy()
	h.waitFailedChecks("n1")
}

// classlessService is handled by ServiceLB. It has the same port as the guide's Service for MetalLB.
const classlessService = `---
apiVersion: v1
kind: Service
metadata: {name: web-vip}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

// startClients requests the web application from the LAN through each load balancer, until ctx is done.
func (h *homelab) startClients(ctx context.Context) map[string]*requestProbe {
	return map[string]*requestProbe{
		"MetalLB":   h.probeFromLAN(ctx, metalLBAddress, 80, "/"),
		"ServiceLB": h.probeFromLAN(ctx, labVIP, 80, "/"),
	}
}

// waitServing waits until both load balancers answer a series of new requests.
func (h *homelab) waitServing() {
	h.t.Helper()
	ctx, stop := context.WithCancel(h.t.Context())
	defer stop()
	for balancer, client := range h.startClients(ctx) {
		h.eventually(readyTimeout, balancer+" responds", func() error { return client.checkStreak(50) })
	}
}

// countRequests logs the requests that fail from the start of a disruption until the application serves again.
func (h *homelab) countRequests(disruption string, disrupt func()) {
	h.t.Helper()
	ctx, stop := context.WithCancel(h.t.Context())
	defer stop()
	clients := h.startClients(ctx)
	for balancer, client := range clients {
		h.eventually(shortTimeout, balancer+" responds", func() error { return client.checkStreak(1) })
	}
	start := time.Now()
	disrupt()
	h.waitServing()
	h.t.Logf("%s began at %s and took %s", disruption, start.Format(time.TimeOnly), time.Since(start).Round(time.Second))
	for balancer, client := range clients {
		requests, failures := client.results()
		var times []string
		for _, f := range failures {
			times = append(times, f.Start.Format(time.TimeOnly))
		}
		h.t.Logf("%s: %d of %d requests failed, for at most %s in a row, at %s", balancer, len(failures), requests,
			client.longestOutage().Round(100*time.Millisecond), slices.Compact(times))
	}
}

// announcer returns the node that answers for MetalLB's address, according to the client's ARP cache.
func (h *homelab) announcer() string {
	h.t.Helper()
	neighbour := h.runOnSwitch("ip", "neighbour", "show", metalLBAddress)
	for _, node := range h.names() {
		const macField = 2
		if strings.Contains(neighbour, strings.Fields(h.run(node, "ip", "-brief", "link", "show", "eth0"))[macField]) {
			return node
		}
	}
	require.FailNow(h.t, "no node has MetalLB's address", neighbour)
	return ""
}

// waitInstalled waits until a namespace has pods, and all of them are ready.
func (h *homelab) waitInstalled(timeout time.Duration, namespace string) {
	h.t.Helper()
	var pods []replica
	h.eventually(shortTimeout, namespace+" has pods", func() (err error) {
		if pods, err = h.replicas(namespace, ""); err == nil && len(pods) == 0 {
			return errors.New("it has none")
		}
		return err
	})
	h.eventually(timeout, "the pods in "+namespace+" are ready", func() (err error) {
		h.requireNoBrokenPods()
		pods, err = h.replicas(namespace, "")
		if slices.ContainsFunc(pods, func(p replica) bool { return !p.Ready }) {
			return fmt.Errorf("pods: %+v", pods)
		}
		return err
	})
	h.t.Logf("%s the pods in %s are ready", time.Now().Format(time.TimeOnly), namespace)
}

// waitRolloutWithoutHalt waits until the rollout is done. A halt ends the test at once, because it needs a person.
func (h *homelab) waitRolloutWithoutHalt() {
	h.t.Helper()
	h.eventually(2*readyTimeout, "the rollout is done", func() error {
		now, err := h.rollout("n1")
		require.NotEqual(h.t, rollout.PhaseHalted, now.State, "%+v", now)
		if err == nil && now.State != rollout.PhaseDone {
			return fmt.Errorf("it is %+v", now)
		}
		return err
	})
}

// waitApplied waits until one of Flux's Kustomizations has applied the latest commit.
func (h *homelab) waitApplied(kustomization string) {
	h.t.Helper()
	const kustomizations = "/apis/kustomize.toolkit.fluxcd.io/v1/namespaces/flux-system/kustomizations/"
	revision := "main@sha1:" + h.git("rev-parse", "HEAD")
	h.eventually(readyTimeout, "Flux has applied "+kustomization, func() error {
		var object struct{ Status map[string]any }
		err := h.kubeGet(kustomizations+kustomization, &object)
		if err == nil && object.Status["lastAppliedRevision"] != revision {
			err = fmt.Errorf("its status is %v", object.Status)
		}
		return err
	})
}
