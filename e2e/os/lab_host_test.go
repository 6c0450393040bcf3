package os_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// startContainer imitates `docker run --privileged --init`. The container's root cgroup has processes, and delegates no
// controller.
const startContainer = `set -e
echo +cpu +cpuset +memory +pids +io +hugetlb >/sys/fs/cgroup/cgroup.subtree_control
mkdir /sys/fs/cgroup/container
echo 0 >/sys/fs/cgroup/container/cgroup.procs
setsid unshare --cgroup --mount --pid --fork sh -ec '
	read -r pid rest </proc/self/stat
	mount -t proc proc /proc
	umount /sys/fs/cgroup
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	echo $pid >/run/container.pid
	while :; do sleep 60; done' </dev/null >/dev/console 2>&1 &
until [ -s /run/container.pid ]; do sleep 1; done
echo $! >/sys/fs/cgroup/cgroup.procs`

// enterContainer is a prefix for a command. Like `docker exec`, it joins the cgroup and the namespaces of the
// container's PID 1. The outer nsenter must stay out of that cgroup: nothing in the container could move it.
const enterContainer = `nsenter --target $(cat /run/container.pid) --mount --pid sh -ec '
	echo 0 >/sys/fs/cgroup$(sed s,^0::/container,, /proc/1/cgroup)/cgroup.procs
	exec nsenter --target 1 --cgroup "$@"' sh `

const limitedPod = `apiVersion: apps/v1
kind: Deployment
metadata: {name: limited}
spec:
  selector: {matchLabels: {app: limited}}
  template:
    metadata: {labels: {app: limited}}
    spec:
      containers:
        - name: server
          image: muster.test/pod:1
          args: [serve]
          resources: {requests: {cpu: 10m}, limits: {cpu: 900m, memory: 96Mi}}
          readinessProbe: {httpGet: {path: /, port: 8080}, timeoutSeconds: 5}
`

// labHost is a place in a VM where labs run.
type labHost struct {
	vm     *machine
	enter  string // the prefix of each command
	cgroup string // its root cgroup, as the VM sees it
}

// lab runs `muster lab ARGS`, which must succeed.
func (h labHost) lab(t *testing.T, args string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), readyTimeout)
	defer cancel()
	start := time.Now()
	out, err := h.vm.Run(ctx, h.enter+"muster lab --dir /lab "+args)
	if err != nil {
		logs, _ := h.vm.try("tail -n 60 /lab/log/* /lab/nodes/n1/var-log/k3s.log") // some may not exist
		require.NoError(t, err, logs)
	}
	t.Logf("muster lab %s (%s)\n%s", args, time.Since(start).Round(time.Second), out)
	return out
}

func (h labHost) down(t *testing.T) {
	t.Helper()
	h.lab(t, "down")
	assert.Empty(t, h.vm.withT(t).sh("find /sys/fs/cgroup -name 'muster-lab-*'"))
}

// testDelegation checks for the controllers that K3s (Validate in pkg/cgroups) and the kubelet require. K3s delegates
// them itself only if it is PID 1 (EvacuateCgroup2 in pkg/cli/cmds), which it never is in a node.
func (h labHost) testDelegation(t *testing.T) {
	h.lab(t, "up --config /run/without-k3s.yaml")
	controllers := h.lab(t, "exec n1 -- cat /sys/fs/cgroup/cgroup.subtree_control")
	assert.Subset(t, strings.Fields(controllers), []string{"cpu", "cpuset", "memory", "pids"})
	h.down(t)
}

func (h labHost) testPod(t *testing.T) {
	m := h.vm.withT(t)
	h.lab(t, "up --config /run/with-k3s.yaml --k3s /root/k3s --until ready --timeout 14m")
	h.lab(t, "kubectl apply --validate=false --filename - </run/pod.yaml")
	h.lab(t, "kubectl rollout status deployment/limited --timeout 5m")
	containers := h.cgroup + "/muster-lab-*-n1/kubepods/burstable/pod*/*/"
	assert.Contains(t, m.sh("cat "+containers+"memory.max"), fmt.Sprint(96<<20))
	assert.Contains(t, m.sh("cat "+containers+"cpu.max"), "90000 100000")
	h.down(t)
}

// The other lab tests use whichever kernel and cgroup version their host has. Emulated, each pod takes eight minutes.
func TestLongLab_RunsPodOnCgroupV2(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	m := startLabHost(t)
	t.Log(m.sh("uname -rv"))
	require.Equal(t, "0::/", m.sh("cat /proc/self/cgroup"), "the machine has only cgroup v2")

	host := labHost{vm: m, cgroup: "/sys/fs/cgroup"}
	container := labHost{vm: m, enter: enterContainer, cgroup: "/sys/fs/cgroup/container"}
	require.True(t, t.Run("host delegates", host.testDelegation))
	m.sh(startContainer)
	require.True(t, t.Run("container delegates", container.testDelegation))
	require.True(t, t.Run("container runs pod", container.testPod))
	t.Run("host runs pod", host.testPod)
}

func startLabHost(t *testing.T) *machine {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	// The VM can pull no images, and the fake contains the pod's.
	build := exec.CommandContext(t.Context(), repoRoot+"/e2e/k3slab/build")
	build.Stderr = os.Stderr
	k3s, err := build.Output()
	require.NoError(t, err)
	dir, err := os.MkdirTemp(workDir, "lab-host-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	runCommand(t, "./lab-host", dir, muster, strings.TrimSpace(string(k3s)))

	m := startMachine(t, vm.Options{
		Disk:      newOverlay(t, filepath.Join(dir, "disk.raw")),
		Kernel:    filepath.Join(dir, "vmlinuz"),
		Initrd:    filepath.Join(dir, "initrd"),
		Append:    "root=/dev/vda rw console=ttyS0 quiet " + emulatedCmdline,
		MemoryMiB: 3072,
	})
	config := "#cloud-config\np2p: {network_token: " + newToken(t) + ", minimum_nodes: 1, disable_dht: true}\n"
	for name, content := range map[string]string{
		"without-k3s.yaml": config + "k3s: {enabled: false}\n",
		"with-k3s.yaml":    config + "k3s: {enabled: true}\n",
		"pod.yaml":         limitedPod,
	} {
		m.sh("cat >/run/" + name + " <<'END'\n" + content + "END")
	}
	return m
}
