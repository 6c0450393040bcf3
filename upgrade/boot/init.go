package boot

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// stateTimeout is how long the slot's disk may take to appear: USB disks take seconds, those behind a RAID
	// controller most of a minute.
	stateTimeout = 90 * time.Second
	// volumeTimeout is the wait for each volume of a layout. The boot continues without a missing volume.
	volumeTimeout = 30 * time.Second
	// partitionTimeout is how long to wait for Muster's other partitions. They either appear together with the slot's
	// disk, or are on a disk that has failed.
	partitionTimeout = 5 * time.Second
	// seedTimeout limits copying the image's persistent paths, which may be gigabytes on a slow SD card.
	seedTimeout = 10 * time.Minute
	// fatalDelay gives a user time to read or photograph a fatal error.
	fatalDelay = 10 * time.Second
	// interactiveDelay replaces fatalDelay for a live system or a bad command line. No boot loader counts these
	// attempts, and a user may be watching.
	interactiveDelay = 30 * time.Second
	syncTimeout      = 10 * time.Second
)

// errLive marks a boot failure of a live system.
var errLive = errors.New("the installer failed to boot")

// Init implements /init: it assembles the root file system and execs its PID 1. It never returns. On failure it logs to
// the console and reboots, so that the boot loader counts the attempt.
func Init() {
	var c console
	err := recoverPanic(func() error { return start(&c) })
	c.logf("FATAL %v", err)
	synced := make(chan struct{})
	go func() {
		unix.Sync()
		close(synced)
	}()
	pause := fatalDelay
	if errors.Is(err, errLive) || errors.Is(err, ErrCommandLine) {
		pause = interactiveDelay
	}
	<-time.After(pause)
	select {
	case <-synced:
	case <-time.After(syncTimeout): // a failed disk may never respond
	}
	// Reboot instead of panicking: a panic hangs without panic=N, which a typed command line may lack.
	if err := unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART); err != nil {
		c.logf("FATAL reboot: %v", err)
	}
	os.Exit(1) // the kernel panics when PID 1 exits
}

// recoverPanic converts a panic to an error. If PID 1 crashed, a kernel without panic=N would hang.
func recoverPanic(f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v: %s", r, debug.Stack())
		}
	}()
	return f()
}

// start mounts the kernel's file systems, loads modules and boots.
func start(c *console) error {
	if err := mountKernel(); err != nil {
		return err
	}
	c.openConsole()
	line, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return fmt.Errorf("read the command line: %w", err)
	}
	if err := linkImageFirmware(""); err != nil {
		c.addProblem("link the image's firmware: %v", err)
	}
	modules := newModuleLoader(string(line))
	modules.loadAll(c, modulesList)
	if _, err := os.Stat(networkList); err == nil {
		modules.loadAll(c, networkList)
	}
	return newMachine("", c, openWatchdog(modules, c.logf)).boot(string(line))
}

// machine holds the state of one boot.
type machine struct {
	*console
	watchdog       *watchdog
	prefix         string // prepended to every path of a plan; empty except in tests
	devices        *devices
	chroot         *chrootRunner
	damaged        map[string]bool   // devices that must not be written to
	unlocked       map[string]string // encrypted partition to opened device; "" if it is still locked
	secretsMounted bool              // the encrypted directory of COS_OEM is mounted on /oem
	report         Report
	layoutErr      error // why stage rootfs has failed
}

func newMachine(prefix string, c *console, w *watchdog) *machine {
	return &machine{
		console: c, watchdog: w, prefix: prefix, damaged: map[string]bool{}, unlocked: map[string]string{},
		devices: &devices{
			console: c, watchdog: w, sysfs: prefix + sysBlock, probe: readDevice, stuck: map[string]bool{},
		},
		chroot: &chrootRunner{console: c, watchdog: w, root: prefix + sysroot, muster: "/usr/bin/muster"},
	}
}

func (m *machine) path(p string) string { return m.prefix + p }

func (m *machine) boot(line string) error {
	c, err := ParseCommandLine(line)
	if err != nil {
		return err
	}
	m.report = Report{Slot: c.Slot, Image: c.Image, Reset: c.Reset, Modules: loadedModules()}
	m.report.Script = Parameters(line)["muster.script"]
	m.logf("slot %s, image %s, %s on %s", c.Slot, cmp.Or(c.Image, "-"), c.File, cmp.Or(c.Label, c.URL, "memory"))
	if err = m.assemble(line); err == nil {
		err = m.switchRoot(c.Init)
	}
	if c.Slot == SlotLive {
		err = fmt.Errorf("%w: %w", errLive, err)
	}
	return err
}

// assemble finds the slot's device, and assembles the root file system.
func (m *machine) assemble(line string) error {
	in := Input{CommandLine: line, Devices: map[string]string{}}
	c, err := ParseCommandLine(line)
	if err != nil {
		return err
	}
	if c.Label != "" {
		m.devices.optical = c.Slot == SlotLive
		m.report.StateDevice, err = m.devices.find(deviceQuery{label: c.Label, uuid: c.FS}, stateTimeout)
		if err != nil {
			return err
		}
		in.Devices[c.Label] = m.report.StateDevice
	}
	return m.runPlan(c, in)
}

// runPlan executes the plan: first the steps up to stage rootfs, and then the rest with the layout that the stage wrote.
func (m *machine) runPlan(c CommandLine, in Input) error {
	m.findDevices(&in, requiredLabels(c, nil))
	steps, err := Plan(in)
	if err != nil {
		return err
	}
	done := 0
	for i, s := range steps {
		if err := m.runStep(s); err != nil {
			return err
		}
		if s.Op == OpStage {
			done = i + 1
			break
		}
	}
	in.Layout, err = m.readLayout()
	in.LayoutError = cmp.Or(m.layoutErr, err)
	m.findDevices(&in, requiredLabels(c, in.Layout))
	if steps, err = Plan(in); err != nil {
		return err
	}
	for _, s := range steps[done:] {
		if err := m.runStep(s); err != nil {
			return err
		}
	}
	return nil
}

// findDevices resolves the labels that have not been searched for yet.
func (m *machine) findDevices(in *Input, labels []string) {
	for _, label := range labels {
		if _, searched := in.Devices[label]; searched {
			continue
		}
		deadline := partitionTimeout
		if label != labelOEM && label != labelPersistent {
			deadline = volumeTimeout // on any disk
		}
		device, err := m.devices.find(deviceQuery{label: label, sibling: m.report.StateDevice}, deadline)
		if err != nil {
			m.logf("%v", err)
		}
		in.Devices[label] = device
		if label == labelOEM && device != "" {
			in.Secrets = m.devices.superblock(device).fscrypt
		}
	}
}

// runRootfsStage runs the stage that writes the layout. It retries once, with time for a machine that is merely slow.
func (m *machine) runRootfsStage() (err error) {
	for _, timeout := range []time.Duration{stageTimeout, stageRetryTimeout} {
		if err != nil {
			m.logf("retrying after an error in %v", err)
		}
		err = m.chroot.runStage(stageRootfs, timeout)
		if _, incomplete := os.Stat(m.path(layoutMarker)); err == nil || incomplete == nil {
			return err
		}
	}
	m.layoutErr = err
	return err
}

func (m *machine) readLayout() ([][]byte, error) {
	all := make([][]byte, len(LayoutFiles))
	for i, name := range LayoutFiles {
		data, err := os.ReadFile(m.path(filepath.Join("/run/cos", name)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return all, err
		}
		all[i] = data
	}
	return all, nil
}

// runStep executes a step, and its fallback if an optional step fails.
func (m *machine) runStep(s Step) error {
	m.watchdog.ping()
	start := time.Now()
	err := m.execute(s)
	if took := time.Since(start); took > time.Second {
		m.logf("%s took %.1f s", string(s.Op)+" "+cmp.Or(s.Target, s.Source), took.Seconds())
	}
	switch {
	case err == nil, s.Quiet && errors.Is(err, errNotInImage):
		return nil
	case !s.Optional:
		return fmt.Errorf("%s: %w", s.Op, err)
	}
	m.addProblem("%s: %v", s.Op, err)
	for _, i := range s.Fallback {
		if err := m.runStep(i); err != nil {
			return err
		}
	}
	return nil
}

func (m *machine) execute(s Step) error {
	source, target := m.path(s.Source), m.path(s.Target)
	switch s.Op {
	case OpMount:
		if !strings.HasPrefix(s.Source, "/") {
			source = s.Source
		} else if strings.HasPrefix(s.Source, "/dev/") {
			var err error
			if source, err = m.device(s.Source); err != nil {
				return err
			}
		}
		if m.damaged[s.Source] && !strings.HasPrefix(s.Options, "ro") {
			return fmt.Errorf("%s: %w; refusing to mount it read-write", s.Source, errDamaged)
		}
		return mount(source, target, s.Type, s.Options)
	case OpFetch:
		return m.fetch(s.Source, target, s.NIC)
	case OpLoop:
		return mountLoop(source, target)
	case OpVerifyID:
		return verifyImageID(target, s.Options)
	case OpMove:
		return moveMount(source, target)
	case OpCheck:
		device, err := m.device(s.Source)
		if err != nil {
			return nil //nolint:nilerr // the mount says so
		}
		err = m.chroot.fsck(device)
		if errors.Is(err, errDamaged) {
			m.damaged[s.Source] = true
		}
		return err
	case OpGrow:
		return m.grow(s.Source)
	case OpUnlock:
		return m.unlock(s.Source)
	case OpSecrets:
		return m.openSecrets(target, s.Options)
	case OpResize:
		device, err := m.device(s.Source)
		if err != nil {
			return nil //nolint:nilerr // the mount said so
		}
		return m.resize(device, target)
	case OpStage:
		if s.Target == stageRootfs {
			return m.runRootfsStage()
		}
		return m.chroot.runStage(s.Target, stageTimeout)
	case OpOverlay:
		return mountOverlay(target, source)
	case OpCopy:
		return CopyAll(source, target)
	case OpSeed:
		return m.watchdog.keepAlive(seedTimeout, func() error { return seed(source, target, s.Paths) })
	case OpBind:
		return bind(source, target)
	case OpReadOnly:
		return makeReadOnly(target)
	case OpNoData:
		if _, err := os.Stat(target); err == nil {
			return nil // the first reason is the cause
		}
		return writeFile(target, []byte(m.problems[len(m.problems)-1]))
	case OpMachineID:
		return persistMachineID(source, m.path(s.Paths[0]), target)
	case OpWrite:
		return writeFile(target, []byte(s.Options))
	case OpWriteUtab:
		return writeUtab(source, target)
	case OpReport:
		m.report.Problems = m.problems
		return m.report.write(target)
	case OpProblem:
		m.addProblem("%s", s.Options)
		return nil
	}
	return fmt.Errorf("unknown step %q", s.Op)
}
