package os_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/e2e/internal/benchdoc"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// bootPhases each last from the end of the previous phase to the first matching console line.
var bootPhases = []struct {
	name    string
	pattern *regexp.Regexp
}{
	{"firmware, and GRUB until the kernel is verified", regexp.MustCompile(`/boot/vmlinuz: OK`)},
	{"GRUB: load the initrd and start the kernel", regexp.MustCompile(`Linux version`)},
	{"kernel", regexp.MustCompile(`\[muster-init `)},
	{"muster-init", regexp.MustCompile(`\[muster-init .*switching root`)},
	{"systemd, until the agent starts", regexp.MustCompile(`Start(ing|ed) .*muster\.service`)},
}

// verbose returns the system with a boot that prints the lines of bootPhases.
func (s system) verbose() system {
	s.name += "-verbose"
	s.variants = append(slices.Clone(s.variants), "verbose")
	return s
}

const (
	// benchBoots is the number of boots per firmware.
	benchBoots = 3
	// benchCPUs is the CPU count of the benchmark's machines, which run one at a time.
	benchCPUs = 2
)

// BenchmarkBoot times the default image from power-on to the agent's start for BIOS, UEFI and arm64. It writes a section
// to the file MUSTER_BENCH_OUT, if set, and ignores b.N.
func BenchmarkBoot(b *testing.B) {
	machines := []struct {
		name     string
		system   system
		firmware vm.Firmware
	}{{"BIOS", hardwareSystem, vm.BIOS}, {"UEFI", hardwareSystem, vm.UEFI}, {"arm64, UEFI, always emulated", armSystem, vm.UEFI}}
	timings := make([]bootTimings, len(machines))
	var accelerator vm.Accelerator
	for n, machine := range machines {
		timings[n].name = machine.name
		for range benchBoots {
			m := startMachine(b, vm.Options{
				Name: fmt.Sprintf("bench-%d", n), CPUs: benchCPUs, Disk: newOverlay(b, formedDisk(b, machine.system.verbose())),
				Arch: machine.system.arch, Firmware: machine.firmware,
			})
			m.waitReady()
			timings[n].add(b, m.Console().Lines())
			if machine.system.arch == smoketest.AMD64 {
				accelerator = m.Accelerator()
			}
			m.PowerCut()
		}
	}
	var table strings.Builder
	fmt.Fprintf(&table, "## Boot time\n\n")
	fmt.Fprintf(&table, "Time from power-on until the agent starts, measured on the serial console: median of %d boots of one disk (95th percentile). %s.\n\n",
		benchBoots, describeHost(b, accelerator))
	writeSection(b, "boot", table.String()+bootTable(timings))
}

// BenchmarkEncryptedBoot is like BenchmarkBoot for two machines with a TPM, one with disk encryption. They boot
// alternately.
func BenchmarkEncryptedBoot(b *testing.B) {
	config, _ := encryptedConfig(b, 1)
	timings := []bootTimings{{name: "not encrypted"}, {name: "encrypted"}}
	var machines []*machine
	for n, config := range []string{siteConfig(b, 1, false), config} {
		name := fmt.Sprintf("bench-encrypted-%d", n)
		m := startMachine(b, vm.Options{Name: name, CPUs: benchCPUs, Disk: newOverlay(b, bareSystem.verbose().disk(b, name, config)), TPM: true})
		m.waitReady()
		require.Equal(b, n == 1, m.sh("findmnt -no SOURCE /usr/local") == persistentDevice)
		m.powerOff()
		machines = append(machines, m)
	}
	for range benchBoots {
		for n, m := range machines {
			before := len(m.Console().Lines())
			m.powerOn()
			m.waitReady()
			timings[n].add(b, m.Console().Lines()[before:])
			m.powerOff()
		}
	}
	writeSection(b, "encryptedBoot", fmt.Sprintf("## Boot time with disk encryption\n\nTime from power-on until the agent starts, for a machine "+
		"that unlocks its disk with its TPM: median of %d boots (95th percentile).\n%s.\n\n%s",
		benchBoots, describeHost(b, machines[0].Accelerator()), bootTable(timings)))
}

// bootTimings holds the timings of one kind of machine.
type bootTimings struct {
	name      string
	durations [][]time.Duration // per phase, then the total
}

// add records one boot from its console lines.
func (bt *bootTimings) add(b *testing.B, lines []vm.Line) {
	if bt.durations == nil {
		bt.durations = make([][]time.Duration, len(bootPhases)+1)
	}
	last := time.Duration(0)
	for i, p := range bootPhases {
		at, ok := firstMatch(lines, p.pattern)
		require.True(b, ok, "%s: no line matches %s", p.name, p.pattern)
		bt.durations[i] = append(bt.durations[i], at-last)
		last = at
	}
	bt.durations[len(bootPhases)] = append(bt.durations[len(bootPhases)], last)
}

func bootTable(columns []bootTimings) string {
	var table strings.Builder
	fmt.Fprint(&table, "| phase |")
	for _, column := range columns {
		fmt.Fprintf(&table, " %s |", column.name)
	}
	fmt.Fprintf(&table, "\n|%s\n", strings.Repeat(" --- |", len(columns)+1))
	for i := range len(bootPhases) + 1 {
		name := "**total**"
		if i < len(bootPhases) {
			name = bootPhases[i].name
		}
		fmt.Fprintf(&table, "| %s |", name)
		for _, column := range columns {
			fmt.Fprintf(&table, " %s |", benchdoc.FormatMedianP95(column.durations[i]))
		}
		fmt.Fprintln(&table)
	}
	return table.String()
}

func firstMatch(lines []vm.Line, pattern *regexp.Regexp) (time.Duration, bool) {
	for _, l := range lines {
		if pattern.MatchString(l.Text) {
			return l.At, true
		}
	}
	return 0, false
}

// BenchmarkUpgrade compares an upgrade from a local registry with writing the slot file with dd. It writes a section to
// the file MUSTER_BENCH_OUT, if set, and ignores b.N.
func BenchmarkUpgrade(b *testing.B) {
	v2 := fullSystem.push(b, "v2")
	m := startMachine(b, vm.Options{CPUs: benchCPUs, Disk: newOverlay(b, formedDisk(b, fullSystem))})
	m.waitReady()
	var table strings.Builder
	fmt.Fprintf(&table, "## Upgrade cost compared with dd\n\n")
	fmt.Fprintf(&table, "Both commands run sequentially in one VM, and each is timed until `sync` returns. The slot is %s MB, and its image is %s MB in the registry. %s.\n\n", m.sh(
		"stat -c %s "+stateDir+"/cOS/passive.img | awk '{printf \"%.0f\", $1/1e6}'"), megabytes(layersSize(b)),
		describeHost(b, m.Accelerator()))
	fmt.Fprintf(&table, "| command | MB written | MB received | seconds |\n| --- | --- | --- | --- |\n")
	measure := func(what, script string) {
		written, received := m.ioCounters()
		ctx, cancel := context.WithTimeout(b.Context(), upgradeTimeout)
		defer cancel()
		start := time.Now()
		out, err := m.Run(ctx, script+"; sync")
		require.NoError(b, err, out)
		timings := time.Since(start)
		writtenAfter, receivedAfter := m.ioCounters()
		fmt.Fprintf(&table, "| %s | %s | %s | %.1f |\n", what, megabytes(writtenAfter-written),
			megabytes(receivedAfter-received), timings.Seconds())
	}
	const at = stateDir + "/dd.img"
	measure("`dd bs=1M conv=fsync`, from slot to slot", "mount -o remount,rw "+stateDir+" && dd if="+stateDir+
		"/cOS/passive.img of="+at+" bs=1M conv=fsync status=none && rm "+at+" && mount -o remount,ro "+stateDir)
	measure("`muster os upgrade` from the registry: pull, write, read back, swap", upgradeCommand(v2))
	writeSection(b, "upgrade", table.String())
}

// stateDir is the mount point of COS_STATE.
const stateDir = "/run/initramfs/cos-state"

func megabytes(n int64) string { return fmt.Sprintf("%.0f", float64(n)/1e6) }

// layersSize returns the compressed size of v1's layers.
func layersSize(b *testing.B) (sum int64) {
	b.Helper()
	layers, err := loadImage(b, fullSystem.image(b).layout).Layers()
	require.NoError(b, err)
	for _, l := range layers {
		size, err := l.Size()
		require.NoError(b, err)
		sum += size
	}
	return sum
}

// ioCounters returns the bytes written to disk and received from the network.
func (m *machine) ioCounters() (written, received int64) {
	m.t.Helper()
	fields := strings.Fields(m.sh(
		"awk '{print $7 * 512}' /sys/block/vda/stat; cat /sys/class/net/en*/statistics/rx_bytes"))
	require.Len(m.t, fields, 2)
	var numbers [2]int64
	for i, f := range fields {
		n, err := strconv.ParseInt(f, 10, 64)
		require.NoError(m.t, err)
		numbers[i] = n
	}
	return numbers[0], numbers[1]
}

// describeHost describes the benchmark environment.
func describeHost(b *testing.B, a vm.Accelerator) string {
	b.Helper()
	how := "Two virtual CPUs on KVM"
	if a == vm.TCG {
		how = "Two virtual CPUs, **emulated** (TCG): compare ratios, not absolute times"
	}
	text, err := os.ReadFile("/proc/loadavg")
	require.NoError(b, err)
	return how + "; initial load average " + strings.Fields(string(text))[0]
}

func writeSection(b *testing.B, name, text string) {
	b.Helper()
	b.Logf("\n%s", text)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, name, text, "make -C e2e/bench vm"))
	}
}
