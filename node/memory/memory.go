// Package memory tunes the garbage collector, so that Muster leaves memory to the workloads.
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

// An agent uses about 50 MB, plus 0.3 MB per connected peer. minLimit suffices for a hundred peers alongside K3s on a
// machine with 1 GB, and maxLimit for the largest site.
const (
	minLimit     = 128 << 20
	maxLimit     = 1 << 30
	limitDivisor = 8 // an eighth of the capacity
)

// SetLimit sets Go's soft memory limit, so that garbage does not take memory from the workloads. An agent that needs
// more still gets it, at the cost of CPU time. GOMEMLIMIT in the environment takes precedence.
func SetLimit() {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limitOf(capacity("/")))
	}
}

func limitOf(available uint64) int64 {
	return int64(min(max(available/limitDivisor, minLimit), maxLimit))
}

// capacity returns the machine's memory in bytes, or twice the process's cgroup limit if that is less. The agent's unit
// is limited to half of the machine's memory (deploy/systemd/muster.service).
func capacity(root string) uint64 {
	var machine unix.Sysinfo_t
	if err := unix.Sysinfo(&machine); err != nil {
		return 0
	}
	available := uint64(machine.Totalram) * uint64(machine.Unit) //nolint:unconvert // Totalram has 32 bits on ARMv7
	// "0::/system.slice/muster.service" (cgroups(7)). The line is absent without cgroup v2.
	groups, _ := os.ReadFile(filepath.Join(root, "proc/self/cgroup"))
	for line := range strings.Lines(string(groups)) {
		if group, ok := strings.CutPrefix(line, "0::"); ok {
			limit, _ := os.ReadFile(filepath.Join(root, "sys/fs/cgroup", strings.TrimSpace(group), "memory.max"))
			if n, err := strconv.ParseUint(strings.TrimSpace(string(limit)), 10, 64); err == nil { // otherwise "max"
				available = min(available, 2*n)
			}
		}
	}
	return available
}

// IsLow reports whether the process uses more than half of its memory limit. The heap normally doubles between
// collections, so beyond that point the collector runs more often.
func IsLow() bool {
	half := uint64(debug.SetMemoryLimit(-1)) / 2 // a negative value only reads the limit
	if inUse() <= half {
		return false
	}
	runtime.GC() // the last measurement may be stale
	return inUse() > half
}

// inUse returns the bytes of live heap after the last collection, plus stacks.
func inUse() uint64 {
	in := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(in)
	return in[0].Value.Uint64() + in[1].Value.Uint64()
}
