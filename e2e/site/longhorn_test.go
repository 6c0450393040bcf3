package site

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

// volumeUserManifest returns a Deployment whose pod uses the stand-in's volume of the same name.
func volumeUserManifest(name string) string {
	return fmt.Sprintf(`---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s, %[2]s: %[1]s}}
    spec: {containers: [{name: server, image: "muster.test/pod:1", args: [serve]}]}
`, name, longhornVolumeLabel)
}

// Two Deployments have a volume each. The budget of one never opens, so the drain has to override it, and then go on. A
// third has two replicas, which the second drain leaves on one node.
func TestLongRollout_DrainsLonghornInOrderAndSpreadsReplicas(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	config.Soak = time.Minute // the default
	config.Extra = map[string]any{"upgrade.wait_for": []any{map[string]any{
		"apiVersion": "longhorn.io/v1beta2", "kind": "Volume", "namespace": "longhorn-system",
		"for": "jsonpath={.status.robustness}=healthy|unknown",
	}}}
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	next := buildImage(t, "v2", nil)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	master := s.masters()[0]
	storage := s.startLonghorn(100*time.Second, "notes", "wiki")
	require.NoError(t, s.apply(volumeUserManifest("notes")+volumeUserManifest("wiki")+serverManifest("web", 2, 30080)))
	kubectlStep("create", "poddisruptionbudget", "wiki", "--selector=app=wiki", "--min-available=1")(s)
	storage.waitHealthy()
	s.waitReplicas("default", "app=web", 2)

	start := time.Now()
	s.startRollout(master, next)
	_, versions := s.waitRollout(master, rollout.PhaseDone)
	t.Logf("the rollout took %s", time.Since(start).Round(time.Second))
	require.Equal(t, map[string]string{"n1": "v2", "n2": "v2"}, versions)
	report := storage.currentReport()
	require.Equal(t, 2, report.Reboots)
	require.Empty(t, report.LostEngines)
	require.Empty(t, report.DegradedReboots)
	require.Empty(t, report.DegradedDrains)

	s.eventually(readyTimeout, "web runs on two nodes again", func() error {
		if pods := s.waitReplicas("default", "app=web", 2); pods[0].Node == pods[1].Node {
			return errors.New("both pods are on " + pods[0].Node)
		}
		return nil
	})
	t.Logf("web was spread after %s", time.Since(start).Round(time.Second))
	events := s.run(master, "muster", "logs", "events")
	require.Contains(t, events, "no other node has a replica of default/wiki-")
	require.NotContains(t, events, "instance-manager")
}
