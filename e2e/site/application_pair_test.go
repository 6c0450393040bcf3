package site

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/roles/rollout"
)

// pairShop is a site of one node, whose only chart has a till and a label printer. Their pods share dir with the test.
type pairShop struct {
	*testSite

	config       cloudConfig
	dir, busybox string
}

// pod returns a pod's spec. Its script has the Secret till in its environment if hasKey is set.
func (s *pairShop) pod(script string, hasKey bool, extra string) string {
	if hasKey {
		extra += ", envFrom: [{secretRef: {name: till}}]"
	}
	return fmt.Sprintf(`terminationGracePeriodSeconds: 0, volumes: [{name: data, hostPath: {path: %q}}],
  containers: [{name: app, image: "busybox:1.37", command: [sh, -ec, %q], workingDir: /data,
    volumeMounts: [{name: data, mountPath: /data}] %s}]`, s.dir, script, extra)
}

// workload returns a Deployment that becomes ready if a script succeeds, and crashes otherwise.
func (s *pairShop) workload(name, script string) string {
	const probe = ", readinessProbe: {exec: {command: [test, -f, /tmp/ready]}, periodSeconds: 1, timeoutSeconds: 10}"
	return fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: %s}, spec: {strategy: {type: Recreate},
  selector: {matchLabels: {app: %[1]s}}, template: {metadata: {labels: {app: %[1]s}}, spec: {%s}}}}`,
		name, s.pod(script+"; touch /tmp/ready; exec sleep 1d", name == "till", probe))
}

func (s *pairShop) migration(script string) string {
	return `{apiVersion: batch/v1, kind: Job, metadata: {name: migrate, annotations: {helm.sh/hook: pre-upgrade}},
  spec: {template: {spec: {restartPolicy: OnFailure, ` + s.pod(script, false, "") + `}}}}`
}

// release returns a bundle whose till runs a script, and takes its key from the value that is named like the version.
func (s *pairShop) release(version, script string, objects ...string) string {
	objects = append(objects, secretOf("till", `KEY: "{{ .Values.`+version+` }}"`),
		s.workload("till", `test "$KEY" != typo; `+script+`; echo -n "$KEY" >key`), s.workload("labels", "test ! -f unplugged"))
	path := filepath.Join(s.dir, version+".tar")
	bundletest.Build(s.t, bundletest.Spec{
		Version: version, Images: []bundletest.Image{{Name: "busybox:1.37", From: "ocifile:" + s.busybox}},
		Charts: []bundletest.Chart{{Name: "shop", Files: map[string]string{"templates/all.yaml": strings.Join(objects, "\n---\n")}}},
	}).WriteArchive(s.t, path)
	return "ocifile:" + path
}

// file returns the site's configuration with a release and one value.
func (s *pairShop) file(release, name, key string) []byte {
	s.config.Extra["upgrade.release"] = release
	s.config.Extra["applications"] = map[string]any{"values": map[string]any{"shop": map[string]string{name: key}}}
	return s.config.yaml(s.t)
}

// change applies that file, and returns the output as one line.
func (s *pairShop) change(exit int, release, name, key string) string {
	s.t.Helper()
	out, err := s.applyConfig("n1", s.file(release, name, key))
	s.t.Log(out)
	require.Equal(s.t, exit != 0, err != nil, "%v", err)
	return strings.Join(strings.Fields(out), " ")
}

func (s *pairShop) kube(args ...string) string {
	s.t.Helper()
	out, err := s.kubectl(args...)
	require.NoError(s.t, err)
	return out
}

func (s *pairShop) podsOf(app string) string {
	return s.kube("get", "pods", "-l", "app="+app, "-o", "name")
}

// requireKey checks the key of the till that started last, and the one that the next would get.
func (s *pairShop) requireKey(want string) {
	s.t.Helper()
	key, err := os.ReadFile(filepath.Join(s.dir, "key"))
	require.NoError(s.t, err)
	require.Equal(s.t, want, string(key))
	require.Equal(s.t, want, s.kube("get", "secret", "till", "-o", "go-template={{.data.KEY | base64decode}}"))
}

func (s *pairShop) touch(file string) {
	require.NoError(s.t, os.WriteFile(filepath.Join(s.dir, file), nil, 0o600))
}

func startPairShop(t *testing.T, healthDeadline string) *pairShop {
	busybox, err := layout.Write(t.TempDir(), empty.Index)
	require.NoError(t, err)
	require.NoError(t, busybox.AppendImage(busyboxImage(t)))
	s := &pairShop{config: newConfig(t), dir: t.TempDir(), busybox: string(busybox)}
	s.config.MinimumNodes, s.config.Extra = 1, map[string]any{"upgrade.health_deadline": healthDeadline}
	s.config.Soak = 2 * time.Second
	s.testSite = startSite(t, 1, s.config, withRealPods, withHelm(t), func(o *siteOptions) {
		o.Binds = map[string]string{s.dir: s.dir}
	})
	s.waitReady(readyTimeout)
	return s
}

func TestLongApplication_IsTriedWithItsValues(t *testing.T) {
	t.Parallel()
	s := startPairShop(t, "90s") // after the power cut, this must also cover the start of the kubelet
	v1 := s.release("v1", "true", dataClaim)
	start := []string{"muster", "rollout", "start", "--wait", v1}
	s.run("n1", start...)
	labels := s.podsOf("labels")

	t.Log("new values reach the pods that use them, and a typo fails (vault-helm#228)")
	s.change(0, v1, "v1", "live-1")
	s.requireKey("live-1")
	require.Contains(t, s.change(1, v1, "v1", "typo"), "uses its previous values")
	s.requireKey("live-1")

	t.Log("a release that renames a value fails, because it enlarges a local claim (local-path-provisioner#190)")
	v2 := s.release("v2", "true", strings.Replace(dataClaim, "1Mi", "2Mi", 1))
	require.Contains(t, s.change(1, v2, "v2", "live-2"), "runs application v1 again")
	s.requireKey("live-1")

	t.Log("neither a release whose registry is down nor an unchanged pair restarts anything")
	till := s.podsOf("till")
	s.change(1, "127.0.0.1:1/shop:v3", "v3", "live-3")
	s.requireKey("live-1")
	s.change(0, v1, "v1", "live-1")
	require.Equal(t, labels, s.podsOf("labels"))

	t.Log("applying the release again restores a deleted workload")
	s.kube("delete", "deployment", "labels")
	s.run("n1", start...)
	require.NotEmpty(t, s.podsOf("labels"))
	require.Equal(t, till, s.podsOf("till"))

	t.Log("a power cut interrupts a migration (harvester#3616)")
	v4 := s.release("v4", "test ! -f migrated", s.migration("echo begun >log; until test -f powered; do sleep 1; done"))
	var applying sync.WaitGroup
	t.Cleanup(applying.Wait)
	file := s.file(v4, "v4", "live-4")
	applying.Go(func() { _, _ = s.applyConfig("n1", file) }) // the power cut ends it
	s.waitOutput(readyTimeout, "begun", "n1", "cat", filepath.Join(s.dir, "log"))
	require.NoError(t, s.Kill(t.Context(), "n1"))
	s.touch("powered")
	require.NoError(t, s.Start(t.Context(), "n1"))
	s.waitRollout("n1", rollout.PhaseDone)
	s.requireKey("live-4")

	t.Log("the previous version cannot read migrated data (meho#1607)")
	v5 := s.release("v5", "false", s.migration("touch migrated"))
	require.Contains(t, s.change(1, v5, "v5", "live-5"), "The rollback has not restored")

	t.Log("the fix passes, although the printer is unplugged (kubernetes#60164)")
	s.touch("unplugged")
	s.kube("delete", "pods", "-l", "app=labels")
	s.change(0, s.release("v6", "true", workloadOf("Deployment", "unbundled", "v6", "")), "v6", "live-6")
	s.requireKey("live-6")
	t.Log(s.waitCondition(readyTimeout, "n1", condition.ApplicationUnhealthy, "labels"))
	t.Log(s.waitCondition(readyTimeout, "n1", condition.ImagesNotInBundle, "muster.test/pod:1"))
}
