// Package memory keeps the agent small beside what it serves.
package memory

import (
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// An agent takes some 50 MB, and 0.3 MB more for each machine that it is connected to. So the least is enough for a
// hundred of them, beside K3s on a machine of 1 GB, and the most for all that a site may have.
const (
	minLimit     = 128 << 20
	maxLimit     = 1 << 30
	limitDivisor = 8 // an eighth of what there is
)

// SetLimit keeps the garbage of this process from growing into the memory of the workload: beyond the limit it is
// collected more often. An agent that needs more gets it, and pays with processor time. GOMEMLIMIT in the environment
// wins.
func SetLimit() {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limitOf(capacity("/")))
	}
}

func limitOf(available uint64) int64 {
	return int64(min(max(available/limitDivisor, minLimit), maxLimit))
}

// capacity is the machine's memory in bytes, or twice what the control group of this process may take, if that is less: the
// agent's own unit may take half of the machine (deploy/systemd/muster.service).
func capacity(root string) uint64 {
	var machine unix.Sysinfo_t
	if err := unix.Sysinfo(&machine); err != nil {
		return 0
	}
	available := uint64(machine.Totalram) * uint64(machine.Unit) //nolint:unconvert // Totalram has 32 bits on ARMv7
	// "0::/system.slice/muster.service" (cgroups(7)); a machine without version 2 has no such line.
	groups, _ := os.ReadFile(filepath.Join(root, "proc/self/cgroup"))
	for line := range strings.Lines(string(groups)) {
		if group, ok := strings.CutPrefix(line, "0::"); ok {
			limit, _ := os.ReadFile(filepath.Join(root, "sys/fs/cgroup", strings.TrimSpace(group), "memory.max"))
			if n, err := strconv.ParseUint(strings.TrimSpace(string(limit)), 10, 64); err == nil { // else "max"
				available = min(available, 2*n)
			}
		}
	}
	return available
}

// IsLow tells whether what this process uses is more than half of its limit. Garbage may take as much again
// before Go collects it, so from there on it has to work more.
func IsLow() bool {
	half := uint64(debug.SetMemoryLimit(-1)) / 2 // only reads it
	if inUse() <= half {
		return false
	}
	runtime.GC() // what the last collection found may be gone
	return inUse() > half
}

// inUse is what the last collection left, and stacks.
func inUse() uint64 {
	in := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(in)
	return in[0].Value.Uint64() + in[1].Value.Uint64()
}
