package site

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

// tillObjects has a workload, a hook, and a ConfigMap with the version.
const tillObjects = `apiVersion: v1
kind: ConfigMap
metadata: {name: till}
data: {version: %s}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: hook, annotations: {helm.sh/hook: pre-install}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: till}
spec:
  selector: {matchLabels: {app: till}}
  template:
    metadata: {labels: {app: till}}
    spec: {containers: [{name: till, image: till}]}
`

const tillVolume = `apiVersion: v1
kind: PersistentVolume
metadata: {name: sales}
spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], hostPath: {path: /var/sales}}
`

// tillRejected renders, but the API server rejects it.
const tillRejected = `apiVersion: v1
kind: Service
metadata: {name: till}
spec: {ports: [{port: 70000}]}
`

// Two sites without A/B slots start the bundles of their cloud-configs while they are isolated. The larger site would
// absorb the smaller one, but that has a volume, so the larger one merges instead. The result takes further bundles.
func TestLongInitialBundle_StartsWithoutOperatorAndOnlyVolumesPreventMerge(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	system, _ := imagetest.Packed(t, "os8")
	build := func(version, system, extra string) string {
		files := map[string]string{"templates/till.yaml": fmt.Sprintf(tillObjects, version), "templates/extra.yaml": extra}
		path := filepath.Join(dir, version+".tar")
		bundletest.Build(t, bundletest.Spec{
			Version: version, System: system, Charts: []bundletest.Chart{{Name: "till", Namespace: "shop", Files: files}},
		}).WriteArchive(t, path)
		return "ocifile:" + path
	}
	large := newConfig(t)
	small := large
	large.MinimumNodes, large.Extra = 2, map[string]any{"upgrade": map[string]any{"release": build("v0", "", "")}}
	small.MinimumNodes, small.Extra = 1, map[string]any{"upgrade": map[string]any{"release": build("v1", "", tillVolume)}}
	s := startSite(t, 1, small, withK3sServers(2), withHelm(t), func(o *siteOptions) { o.Binds = map[string]string{dir: dir} })
	s.waitApplication("n1", "v1")
	kept := s.siteID("n1")
	require.NoError(t, s.Kill(t.Context(), "n1"))

	require.NoError(t, os.WriteFile(filepath.Join(s.Dir(), "config.yaml"), large.yaml(t), 0o600))
	others, err := s.Add(t.Context(), 2)
	require.NoError(t, err)
	s.waitApplication(others[0], "v0")
	require.NoError(t, s.Start(t.Context(), "n1"))
	s.eventually(readyTimeout, "one site", func() error { return s.checkMembership(kept, s.names()) })
	s.waitReady(readyTimeout)
	_, err = s.kubectlOn("n1", "get", "persistentvolume", "sales")
	require.NoError(t, err)
	s.requireExit(4, "n1", "muster", "rollout", "undo")

	start := []string{"muster", "rollout", "start", "--wait"}
	t.Log(s.run("n1", append(start, build("v2", "ocifile:"+system, tillVolume))...))
	s.requireTillVersion("v2")
	t.Log(s.requireExit(1, "n1", append(start, build("v3", "", tillRejected))...))
	s.requireTillVersion("v2")
	s.waitCondition(shortTimeout, others[0], condition.ApplicationTrialFailed, "v3", "till")
	t.Log(s.why(others[0]))

	s.run("n1", append(start, build("v4", "", tillVolume))...)
	t.Log(s.run("n1", "muster", "rollout", "undo"))
	s.waitApplication("n1", "v2")
	s.requireTillVersion("v2")
}

// waitApplication waits until a node reports that an application has passed its trial, or has been rolled back to.
func (s *testSite) waitApplication(via, version string) {
	s.t.Helper()
	s.eventually(readyTimeout, "application "+version, func() error {
		now, err := s.rollout(via)
		if a := now.Application; a != nil && a.State == rollout.ModeInstalled && a.Version == version {
			return nil
		}
		return fmt.Errorf("the rollout is %+v (error: %w)", now, err)
	})
}

func (s *testSite) requireTillVersion(want string) {
	s.t.Helper()
	got, err := s.kubectlOn("n1", "get", "-n", "shop", "configmap", "till", "-o", "jsonpath={.data.version}")
	require.NoError(s.t, err)
	require.Equal(s.t, want, got)
}
