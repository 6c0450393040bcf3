// Package procfs reads the /proc files that the benchmarks need. The parsers take file contents, so that they can be
// tested with samples from real machines.
package procfs

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Traffic holds a link's cumulative byte counters.
type Traffic struct {
	Received, Sent uint64
}

// Total returns both directions together.
func (t Traffic) Total() uint64 { return t.Received + t.Sent }

// ParseNetDev reads /proc/net/dev: traffic by name of the link.
func ParseNetDev(content []byte) (map[string]Traffic, error) {
	links := map[string]Traffic{}
	for line := range strings.Lines(string(content)) {
		name, counters, ok := strings.Cut(line, ":")
		if !ok {
			continue // header lines
		}
		fields := strings.Fields(counters)
		if len(fields) != 16 {
			return nil, fmt.Errorf("parse /proc/net/dev: link %q has %d counters, want 16",
				strings.TrimSpace(name), len(fields))
		}
		received, err := strconv.ParseUint(fields[0], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("parse /proc/net/dev: %w", err)
		}
		sent, err := strconv.ParseUint(fields[8], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("parse /proc/net/dev: %w", err)
		}
		links[strings.TrimSpace(name)] = Traffic{Received: received, Sent: sent}
	}
	return links, nil
}

// ParseLocalAddresses returns the distinct local IPv4 addresses in /proc/net/fib_trie, in file order and without
// loopback.
func ParseLocalAddresses(content []byte) ([]netip.Addr, error) {
	var (
		addresses []netip.Addr
		leaf      string
		seen      = map[netip.Addr]bool{}
	)
	for line := range strings.Lines(string(content)) {
		line = strings.TrimSpace(line)
		if rest, ok := strings.CutPrefix(line, "|-- "); ok {
			leaf = rest
			continue
		}
		if line != "/32 host LOCAL" {
			continue
		}
		address, err := netip.ParseAddr(leaf)
		if err != nil {
			return nil, fmt.Errorf("parse /proc/net/fib_trie: %w", err)
		}
		if !address.IsLoopback() && !seen[address] {
			seen[address] = true
			addresses = append(addresses, address)
		}
	}
	return addresses, nil
}

// Usage is a process's resource usage.
type Usage struct {
	CPUTime time.Duration // cumulative
	// PrivateMemory is the private dirty memory plus swap, in bytes. It excludes file-backed pages, which the kernel
	// can reclaim.
	PrivateMemory uint64
}

// ReadUsage returns a process's resource usage.
func ReadUsage(pid int) (usage Usage, err error) {
	// /proc/PID/stat counts in steps of 10 ms, and an idle agent uses about ten of them in a minute.
	var cpu unix.Timespec
	if err := unix.ClockGettime(cpuClock(pid), &cpu); err != nil {
		return Usage{}, fmt.Errorf("read CPU time: %w", err)
	}
	usage.CPUTime = time.Duration(cpu.Nano())
	smaps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
	if err != nil {
		return Usage{}, fmt.Errorf("read memory: %w", err)
	}
	usage.PrivateMemory, err = ParsePrivateMemory(smaps)
	return usage, err
}

// cpuClock returns the ID of a process's CPU-time clock, like clock_getcpuclockid(3).
func cpuClock(pid int) int32 {
	const schedulerTime = 2 // CPUCLOCK_SCHED
	return ^int32(pid)<<3 | schedulerTime
}

// ParsePrivateMemory reads /proc/PID/smaps_rollup: the private memory of [Usage].
func ParsePrivateMemory(content []byte) (private uint64, err error) {
	for _, key := range []string{"Private_Dirty:", "Swap:"} {
		_, rest, ok := bytes.Cut(content, []byte("\n"+key))
		if !ok {
			return 0, fmt.Errorf("parse /proc/PID/smaps_rollup: no %s", strings.TrimSuffix(key, ":"))
		}
		line, _, _ := bytes.Cut(rest, []byte("\n"))
		fields := strings.Fields(string(line))
		if len(fields) != 2 || fields[1] != "kB" {
			return 0, fmt.Errorf("parse /proc/PID/smaps_rollup: %s %q, want a number of kB", key, line)
		}
		kibibytes, err := strconv.ParseUint(fields[0], 10, 64)
		if err != nil {
			return 0, fmt.Errorf("parse /proc/PID/smaps_rollup: %w", err)
		}
		private += kibibytes * 1024
	}
	return private, nil
}
