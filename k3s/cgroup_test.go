package k3s

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDriver_AllowsCgroupV1OnlyWhereTheHostUsesIt(t *testing.T) {
	const dropIns = "/var/lib/rancher/k3s/agent/etc/kubelet.conf.d/"
	m := newMachine(t)
	dropIn, unified := m.path(dropIns+"05-muster-cgroup-v1.conf"), "/sys/fs/cgroup/cgroup.controllers"
	m.write(dropIns+"50-user.conf", "")
	m.write("/sys/fs/cgroup/memory/tasks", "")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	text, err := os.ReadFile(dropIn)
	require.NoError(t, err)
	require.YAMLEq(t, "{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, failCgroupV1: false}", string(text))

	m.write(unified, "memory\n")
	require.NoError(t, d.Apply(t.Context(), worker()))
	require.NoFileExists(t, dropIn, "the host has moved to cgroup v2")

	require.NoError(t, os.Remove(m.path(unified)))
	require.NoError(t, d.Apply(t.Context(), worker()))
	require.FileExists(t, dropIn)
	m.waitStarts(1)
	_, err = d.Wipe(t.Context(), false)
	require.NoError(t, err)
	require.NoFileExists(t, dropIn, "the node has left")
	require.FileExists(t, m.path(dropIns+"50-user.conf"))
}
