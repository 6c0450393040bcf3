package pods

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemoveCgroups_RemovesOnlyPodCgroups(t *testing.T) {
	root := t.TempDir()
	for _, group := range []string{
		"/kubepods/burstable/pod1/container", "/memory/kubepods/pod1", "/system.slice/docker.service",
	} {
		require.NoError(t, os.MkdirAll(root+cgroupRoot+group, 0o755))
	}
	for range 2 { // idempotent
		require.NoError(t, removeCgroups(t.Context(), root))
	}
	require.NoDirExists(t, root+cgroupRoot+"/kubepods")
	require.NoDirExists(t, root+cgroupRoot+"/memory/kubepods")
	require.DirExists(t, root+cgroupRoot+"/system.slice/docker.service")
}

func TestRemoveCgroups_KeepsSliceWithProcesses(t *testing.T) {
	root := t.TempDir()
	bin := t.TempDir()
	requests := filepath.Join(bin, "asked")
	require.NoError(t, os.WriteFile(filepath.Join(bin, "systemctl"),
		[]byte("#!/bin/sh\necho \"$@\" >>"+requests+"\n"), 0o755))
	t.Setenv("PATH", bin)
	processes := cgroupRoot + "/kubepods.slice/kubepods-pod1.slice/cgroup.procs"
	write(t, root+processes, "4711\n")
	require.NoError(t, removeCgroups(t.Context(), root))
	require.NoFileExists(t, requests)

	write(t, root+processes, "")
	require.NoError(t, removeCgroups(t.Context(), root))
	text, err := os.ReadFile(requests)
	require.NoError(t, err)
	require.Equal(t, "stop kubepods.slice\n", string(text))
}
