package site

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/roles/rollout"
)

// growFile enlarges a file on a node until only a percentage of its disk is available.
func (s *testSite) growFile(node, path string, freePercent int) {
	s.t.Helper()
	require.NoError(s.t, s.CheckDataDisks(), "it would fill the host's disk")
	s.run(node, "sh", "-ec", `mkdir -p "${0%/*}"; touch "$0"; set -- $1 $(df -B1 --output=size,avail "$0" | tail -1)
		fallocate -l $(($(stat -c %s "$0") + $3 - $2 * $1 / 100)) "$0"`, path, fmt.Sprint(freePercent))
}

func TestLongApplication_ReturnsAfterAVolumeHasFilledTheDisk(t *testing.T) {
	t.Parallel()
	const journal = upstream.DataDir + "/storage/pvc-1_default_journal/data"
	s := startPairShop(t, "30s")
	// This shortens the kubelet's waits of minutes. The first bundle restarts it.
	s.run("n1", "sh", "-ec", `echo "$1" >"$0"`, upstream.KubeletDropInDir+"/50-test.conf",
		"apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n"+
			"evictionPressureTransitionPeriod: 5s\nimageMinimumGCAge: 1s")
	s.change(0, s.release("v1", "true"), "v1", "live-1")
	waitImage := func(want bool) {
		s.eventually(readyTimeout, fmt.Sprint("the node has the image: ", want), func() error {
			images, err := s.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.images}")
			if err == nil && strings.Contains(images, "library/busybox") != want {
				err = fmt.Errorf("it has %s", images)
			}
			return err
		})
	}

	t.Log("a warning names the volume before anything is evicted (local-path-provisioner#471)")
	till := s.podsOf("till")
	s.growFile("n1", journal, 8)
	t.Log(s.waitCondition(readyTimeout, "n1", condition.DiskFilling, "journal"))
	require.Equal(t, till, s.podsOf("till"))
	waitImage(true)

	t.Log("the kubelet evicts the pods and deletes their image, but the site accepts a release")
	s.growFile("n1", journal, 3)
	s.waitCondition(readyTimeout, "n1", condition.KubeNodePressure)
	s.run("n1", "muster", "rollout", "start", s.release("v2", "KEY=fixed"))
	waitImage(false)
	t.Log(s.why("n1"))

	t.Log("with space, the pods start without a registry (k3s#10209)")
	s.run("n1", "rm", journal)
	s.waitOutput(readyTimeout, "fixed", "n1", "cat", filepath.Join(s.dir, "key"))
	s.waitRollout("n1", rollout.PhaseDone)
}

// zarf#1214
func TestLongBundle_NeedsLessMemoryThanItsLargestLayer(t *testing.T) {
	t.Parallel()
	const layerKiB = 400 << 10
	limited := fmt.Sprintf(`ulimit -d %d; GOMAXPROCS=2 exec "$0" "$@"`, layerKiB*3/4)
	config, dir := newConfig(t), t.TempDir()
	config.NoK3s = true
	config.MinimumNodes = 2
	s := startSite(t, 2, config, withDir(dir))
	layout := bundletest.ImageLayout(t, []string{"linux/" + runtime.GOARCH}, strings.Repeat("x", layerKiB<<10))
	spec, archive := filepath.Join(dir, "bundle.yaml"), filepath.Join(dir, "v1.tar")
	require.NoError(t, os.WriteFile(spec, fmt.Appendf(nil,
		"version: v1\nplatforms: [linux/%s]\nimages: [{name: 'registry.example/model:1', from: 'ocifile:%s'}]\n",
		runtime.GOARCH, layout), 0o600))
	pack := exec.CommandContext(t.Context(), "sh", "-ec", limited, binaries.muster, "bundle", "pack", spec, "--out", archive)
	out, err := pack.CombinedOutput()
	require.NoError(t, err, "%s", out)

	s.waitReady(readyTimeout)
	master := s.byRole()["master"][0]
	start := []string{"sh", "-ec", limited, "muster", "rollout", "start", "--wait", "ocifile:" + archive}
	s.growFile(master, "/usr/local/stray", 10)
	refusal, err := s.Exec(t.Context(), master, start...)
	require.ErrorContains(t, err, "MiB free", "%s", refusal)
	t.Log(err)
	s.run(master, "rm", "/usr/local/stray")
	s.run(master, start...)
	for name, pid := range s.agentPIDs() {
		require.NotEmpty(t, s.run(name, "find", bundleStoreDir, "-size", fmt.Sprintf("+%dk", layerKiB)))
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		require.NoError(t, err)
		require.Contains(t, string(status), "muster")
		_, peak, _ := strings.Cut(string(status), "VmHWM:")
		var peakKiB int
		_, err = fmt.Sscan(peak, &peakKiB)
		require.NoError(t, err)
		t.Logf("the agent of %s has used at most %d MiB", name, peakKiB>>10)
		require.Less(t, peakKiB, layerKiB/2)
	}
}
