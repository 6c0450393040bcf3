package memory

import (
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func restoreMemoryLimit(t *testing.T) (before int64) {
	before = debug.SetMemoryLimit(-1)
	t.Cleanup(func() { debug.SetMemoryLimit(before) })
	return before
}

func TestSetLimit_RespectsGOMEMLIMIT(t *testing.T) {
	before := restoreMemoryLimit(t)
	t.Setenv("GOMEMLIMIT", "1GiB")
	SetLimit()
	require.Equal(t, before, debug.SetMemoryLimit(-1))

	t.Setenv("GOMEMLIMIT", "")
	SetLimit()
	require.Equal(t, limitOf(capacity("/")), debug.SetMemoryLimit(-1))
}

func TestMemoryLimit_IsFractionOfCapacity(t *testing.T) {
	for available, limit := range map[uint64]int64{
		0:        128 << 20,
		1 << 30:  128 << 20,
		4 << 30:  512 << 20,
		64 << 30: 1 << 30,
	} {
		require.Equal(t, limit, limitOf(available), "%d bytes", available)
	}
	root := t.TempDir()
	put := func(path, text string) {
		path = filepath.Join(root, path)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	machine := capacity(root)
	require.NotZero(t, machine)
	put("proc/self/cgroup", "1:name=systemd:/x\n0::/system.slice/muster.service\n")
	put("sys/fs/cgroup/system.slice/muster.service/memory.max", "max\n")
	require.Equal(t, machine, capacity(root))
	put("sys/fs/cgroup/system.slice/muster.service/memory.max", "33554432\n")
	require.EqualValues(t, 64<<20, capacity(root))
	put("sys/fs/cgroup/system.slice/muster.service/memory.max", strconv.FormatUint(machine/2, 10))
	require.InDelta(t, machine, capacity(root), 1, "half of the machine, as the unit says")
}

func TestIsLow_IgnoresGarbage(t *testing.T) {
	restoreMemoryLimit(t)
	debug.SetMemoryLimit(1 << 40)
	require.False(t, IsLow())
	used := make([]byte, 64<<20)
	runtime.GC()
	debug.SetMemoryLimit(96 << 20)
	require.True(t, IsLow())
	runtime.KeepAlive(used)
	require.False(t, IsLow())
}
