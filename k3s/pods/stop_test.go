package pods

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/muster-edge/muster/k3s/upstream"
)

// startContainer runs a shell with a trap as the only container of a pod, below another shell that poses as its shim.
func startContainer(t *testing.T, m Machine, namespace, trap, metadata string) {
	t.Helper()
	task := m.Root + upstream.ContainerdTaskDir + "/" + namespace
	shim := m.Root + m.BinariesDir + "/containerd-shim-" + namespace
	require.NoError(t, exec.Command("install", "-D", "/bin/sh", shim).Run())
	require.NoError(t, os.MkdirAll(task, 0o700))
	require.NoError(t, os.WriteFile(task+"/config.json", containerSpec(namespace, "pod", ""), 0o600))
	cmd := exec.Command(shim, "-c", `sh -c "$0" "$1"; :`, trap+`; printf $$ >pid; mv pid "$0"; while sleep 0.05; do :; done`, task+"/init.pid")
	cmd.Dir = m.Root
	cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = unix.Kill(-cmd.Process.Pid, unix.SIGKILL)
		_ = cmd.Wait()
	})
	require.Eventually(t, func() bool { return unix.Access(task+"/init.pid", unix.F_OK) == nil }, time.Minute, 10*time.Millisecond)

	require.NoError(t, os.MkdirAll(filepath.Dir(m.Root+upstream.ContainerdMetadata), 0o700))
	db, err := bbolt.Open(m.Root+upstream.ContainerdMetadata, 0o600, nil)
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
		bucket, err := tx.CreateBucketIfNotExists([]byte("v1"))
		require.NoError(t, err)
		for _, name := range []string{"k8s.io", "containers", namespace, "extensions"} {
			bucket, err = bucket.CreateBucketIfNotExists([]byte(name))
			require.NoError(t, err)
		}
		value, err := proto.Marshal(&anypb.Any{Value: []byte(`{"Metadata": {` + metadata + `}}`)})
		require.NoError(t, err)
		return bucket.Put([]byte("io.cri-containerd.container.metadata"), value)
	}))
}

func containerSpec(namespace, pod, more string) []byte {
	return fmt.Appendf(nil, `{%s "annotations": {"io.kubernetes.cri.container-type": "container",
		"io.kubernetes.cri.sandbox-namespace": %q, "io.kubernetes.cri.sandbox-name": %q}}`, more, namespace, pod)
}

func TestStop_SendsEachGroupItsStopSignal(t *testing.T) {
	m := Machine{Root: t.TempDir(), BinariesDir: "/bin"}
	startContainer(t, m, "shop", `trap 'touch shop; exit' USR1`, `"StopSignal": "usr1"`)
	startContainer(t, m, "kube-system", `trap 'touch system; exit' TERM`, "")
	require.NoError(t, m.Stop(t.Context(), Applications))
	require.FileExists(t, m.Root+"/shop")
	require.NoFileExists(t, m.Root+"/system")
	require.NoError(t, m.Stop(t.Context(), All))
	require.FileExists(t, m.Root+"/system")
}

func TestStop_KillsAndNamesPodAtDeadline(t *testing.T) {
	m := Machine{Root: t.TempDir(), BinariesDir: "/bin"}
	startContainer(t, m, "shop", `trap '' TERM`, `"Config": {"annotations": {"io.kubernetes.pod.terminationGracePeriod": "1800"}}`)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.ErrorContains(t, m.Stop(ctx, Applications), "shop/pod")
	require.NoError(t, m.Stop(t.Context(), All))
}

func TestStop_DiscardsOutputOfPreStopHook(t *testing.T) {
	m := Machine{Root: t.TempDir(), BinariesDir: "/bin"}
	runc := m.Root + "/bin/current/bin/runc"
	require.NoError(t, os.MkdirAll(filepath.Dir(runc), 0o700))
	require.NoError(t, os.WriteFile(runc, []byte(`#!/bin/sh
		outputs=$(readlink /proc/$$/fd/1 /proc/$$/fd/2); echo $5 $outputs >"$0.log"`), 0o700))
	startContainer(t, m, "shop", ":",
		`"Config": {"annotations": {"io.kubernetes.container.preStopHandler": "{\"exec\": {\"command\": [\"yes\"]}}"}}`)
	require.NoError(t, m.Stop(t.Context(), All))
	log, err := os.ReadFile(runc + ".log")
	require.NoError(t, err)
	require.Equal(t, "yes /dev/null /dev/null\n", string(log))
}

func TestApplications_ExcludeProvidersOfStorageAndNetwork(t *testing.T) {
	const privileged = `"process": {"capabilities": {"bounding": ["CAP_SYS_ADMIN"]}},`
	var all []*container
	for _, spec := range [][]byte{
		containerSpec("shop", "till", ""),
		containerSpec("kube-system", "coredns", ""),
		containerSpec("ceph", "csi", privileged+`"mounts": [{"source": "/var/lib/kubelet/pods"}],`),
		containerSpec("ceph", "monitor", ""),
		containerSpec("home", "zigbee", privileged+`"mounts": [{"source": "/var/lib/kubelet/pods/1/volumes/kubernetes.io~csi/v/mount"}],`),
	} {
		var c container
		require.NoError(t, json.Unmarshal(spec, &c))
		all = append(all, &c)
	}
	var names []string
	for _, c := range applications(all) {
		names = append(names, c.pod())
	}
	require.Equal(t, []string{"shop/till", "home/zigbee"}, names)
}
