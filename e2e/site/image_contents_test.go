package site

import (
	"archive/zip"
	"fmt"
	"io/fs"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/roles/rollout"
)

// The lab has no initramfs and no systemd. Its nodes see the image's stages and manifests where a machine does, and the
// agent copies the manifests, as it does on a machine whose stage initramfs has failed to.

// applianceImage builds an image whose check runs a command, and whose manifest has ConfigMaps that hold its version.
func applianceImage(t *testing.T, version, check string, configMaps ...string) string {
	var manifest strings.Builder
	for _, name := range configMaps {
		fmt.Fprintf(&manifest, "---\napiVersion: v1\nkind: ConfigMap\ndata: {release: %s}\n"+
			"metadata: {name: %s, namespace: default, labels: {app: appliance}}\n", version, name)
	}
	return buildImage(t, version, map[string]string{
		upstream.ManifestsDir + "/appliance.yaml": manifest.String(),
		"system/oem/50_appliance.yaml": `#cloud-config
stages:
  kairos-agent.bootstrap: [{commands: ["echo ` + version + ` >/run/release"]}]
  muster.check: [{name: the broker runs, commands: ["` + check + `"]}]
`,
	})
}

// waitConfigMaps waits until the ConfigMaps of [applianceImage] are exactly these, each as NAME=VERSION.
func (s *testSite) waitConfigMaps(want string) {
	s.t.Helper()
	s.eventually(readyTimeout, "the ConfigMaps are "+want, func() error {
		got, err := s.kubectl("get", "configmaps", "-n", "default", "-l", "app=appliance",
			"-o", "jsonpath={range .items[*]}{.metadata.name}={.data.release} {end}")
		if err == nil && strings.TrimSpace(got) != want {
			err = fmt.Errorf("they are %q", got)
		}
		return err
	})
}

// The cluster's objects follow the master's image through an upgrade and an automatic rollback.
func TestLongImage_BringsItsManifests(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 1
	config.Extra = map[string]any{"upgrade": map[string]any{"health_deadline": "2m"}}
	s := startSite(t, 1, config, withImage(applianceImage(t, "v1", "true", "dropped", "kept")))
	s.waitReady(readyTimeout)
	s.waitConfigMaps("dropped=v1 kept=v1")

	s.startRollout("n1", applianceImage(t, "v2", "true", "added", "kept"))
	s.waitTarget("n1", "v2")
	s.waitRollout("n1", rollout.PhaseDone)
	s.waitConfigMaps("added=v2 kept=v2")

	s.startRollout("n1", applianceImage(t, "v3", "false", "kept", "new"))
	s.waitConfigMaps("kept=v3 new=v3")
	s.waitRollout("n1", rollout.PhaseHalted)
	s.waitBooted("n1", "v2 from passive")
	s.waitConfigMaps("added=v2 kept=v2")
}

// The site's configuration has no check. The first machine to try the image rolls back, and no other tries it.
func TestLongImage_IsRolledBackByItsOwnCheck(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	config.Extra = map[string]any{"upgrade": map[string]any{"health_deadline": "20s"}}
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]

	s.startRollout(master, applianceImage(t, "v2", "test -e /run/broker"))
	halted, versions := s.waitRollout(master, rollout.PhaseHalted)
	require.Equal(t, map[string]string{master: "v1", worker: "v1"}, versions)
	require.Len(t, s.bootedSlots(master), 1)
	reason := s.waitBooted(worker, "v1 from passive").FallbackReason
	require.Contains(t, reason.String(), "the broker runs")
	_, found := halted.Conditions.Find(condition.NodeRolledBack)
	require.True(t, found, halted.Conditions)

	s.startRollout(master, applianceImage(t, "v3", "grep v3 /run/release"))
	s.waitTarget(master, "v3")
	_, versions = s.waitRollout(master, rollout.PhaseDone)
	require.Equal(t, map[string]string{master: "v3", worker: "v3"}, versions)

	t.Log("a node names its failed unit")
	s.run(worker, "sed", "-i", `1a [ "$1" != list-units ] || exec echo broker.service loaded failed failed Broker`,
		"/usr/local/sbin/systemctl")
	s.waitWhy(shortTimeout, worker, string(condition.UnitFailed), "broker.service")
	require.Contains(t, s.run(worker, "sh", "-c", "muster support --journal --out /run/support.zip 2>&1"), "may contain secrets")
	text := s.run(worker, "cat", "/run/support.zip")
	bundle, err := zip.NewReader(strings.NewReader(text), int64(len(text)))
	require.NoError(t, err)
	why, err := fs.ReadFile(bundle, s.rows()[worker].Hostname+"/why.txt")
	require.NoError(t, err)
	require.Contains(t, string(why), "broker.service")
}
