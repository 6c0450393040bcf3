package vm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/muster-edge/muster/deploy/smoketest"
)

// Machine is a virtual machine: the state that survives a power cut, and the QEMU process while it is on.
type Machine struct {
	opts        Options
	accelerator Accelerator
	console     *Console
	log         *os.File
	dir         string
	tap         string

	mu sync.Mutex
	// qemu is the current process, or nil when the machine is off.
	qemu *qemuProcess
	// supervised is closed when supervise returns.
	supervised chan struct{}
	powerCut   bool
	boots      int
	err        error
	// changed is closed whenever one of the above changes.
	changed chan struct{}
}

// qemuProcess is one QEMU process, which lasts for one boot.
type qemuProcess struct {
	cmd     *exec.Cmd
	serial  io.Writer // serial console input
	monitor *monitor
	guest   *guest
}

// Start powers a machine on. It returns once its first QEMU runs.
func Start(ctx context.Context, opts Options) (*Machine, error) {
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("machine %q: %w", opts.Name, err)
	}
	m := &Machine{opts: opts, changed: make(chan struct{})}
	if err := m.prepare(ctx); err != nil {
		m.cleanup()
		return nil, fmt.Errorf("machine %q: %w", opts.Name, err)
	}
	if err := m.PowerOn(ctx); err != nil {
		m.cleanup()
		return nil, err
	}
	return m, nil
}

// prepare sets up the resources that all boots share.
func (m *Machine) prepare(ctx context.Context) error {
	var err error
	// Keep the path short: socket paths are limited to 108 bytes.
	if m.dir, err = os.MkdirTemp("", "vm-"); err != nil {
		return err
	}
	logs := m.opts.LogDir
	if logs == "" {
		logs = os.Getenv("MUSTER_VM_LOGS")
	}
	if logs == "" {
		logs = m.dir
	}
	if err := os.MkdirAll(logs, 0o755); err != nil {
		return err
	}
	if m.log, err = os.OpenFile(
		filepath.Join(logs, m.opts.Name+".console.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644,
	); err != nil {
		return err
	}
	m.console = newConsole(m.log)
	if err := os.WriteFile(m.paths().hook, []byte(m.opts.Script+"\n"+agentScript), 0o644); err != nil {
		return err
	}
	for name, content := range m.opts.Files {
		if err := os.WriteFile(m.paths().files[name], []byte(content), 0o644); err != nil {
			return err
		}
	}
	if m.opts.Firmware != BIOS {
		_, template := m.opts.firmwareFiles()
		vars, err := os.ReadFile(template)
		if err == nil {
			err = os.WriteFile(m.paths().vars, vars, 0o644)
		}
		if err != nil {
			return fmt.Errorf("prepare the UEFI variable store: %w", err)
		}
	}
	if m.opts.Network != nil {
		if m.opts.MAC == "" {
			m.opts.MAC = m.opts.Network.nextMAC()
		}
		if m.tap, err = m.opts.Network.addTap(); err != nil {
			return err
		}
	}
	if m.opts.Arch == smoketest.ARM64 {
		m.accelerator = TCG
		return nil
	}
	kernel := m.opts.Kernel
	if kernel == "" {
		kernel = ProbeKernel
	}
	if kernel == "" {
		m.accelerator = TCG // nothing to probe with
		return nil
	}
	m.accelerator, err = Probe(ctx, kernel)
	return err
}

// ProbeKernel is the kernel that Probe boots for machines without Options.Kernel. If it is empty, they are emulated.
var ProbeKernel string

func (m *Machine) paths() paths {
	in := func(name string) string { return filepath.Join(m.dir, name) }
	p := paths{
		hook: in("hook"), monitor: in("monitor"), agent: in("agent"), vars: in("vars.fd"),
		tpm: in("tpm/socket"), files: map[string]string{},
	}
	p.code, _ = m.opts.firmwareFiles()
	for i, name := range sortedKeys(m.opts.Files) {
		p.files[name] = in(fmt.Sprintf("file%d", i))
	}
	return p
}

// PowerOn starts a machine that is off.
func (m *Machine) PowerOn(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.qemu != nil || m.supervised != nil && !isClosed(m.supervised) {
		return fmt.Errorf("power on %q: already on", m.opts.Name)
	}
	m.powerCut, m.err = false, nil
	q, err := m.launch(ctx, "power on")
	if err != nil {
		return fmt.Errorf("power on %q: %w", m.opts.Name, err)
	}
	m.supervised = make(chan struct{})
	go m.supervise(q, m.supervised)
	return nil
}

// launch starts a QEMU. The caller holds m.mu.
func (m *Machine) launch(ctx context.Context, reason string) (*qemuProcess, error) {
	p := m.paths()
	var listeners []*net.UnixListener
	defer func() {
		for _, l := range listeners {
			_ = l.Close() // QEMU connects only once
		}
	}()
	for _, path := range []string{p.monitor, p.agent} {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
		if err != nil {
			return nil, err
		}
		listeners = append(listeners, l)
	}
	if m.opts.TPM {
		if err := startTPM(ctx, p.tpm); err != nil {
			return nil, err
		}
	}
	m.boots++
	m.console.markPowerOn(fmt.Sprintf("%s: start %d", reason, m.boots))
	argv := append([]string{"nice", "-n", "5", m.opts.Arch.QEMUBinary()}, qemuArgs(m.opts, m.accelerator, p, m.tap)...)
	if m.opts.Network != nil {
		argv = m.opts.Network.wrapCommand(argv)
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), smoketest.HugePagesEnv)
	stderr, err := os.OpenFile(filepath.Join(m.dir, "stderr"), os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}
	defer stderr.Close()
	cmd.Stdout, cmd.Stderr = m.console, stderr
	serial, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start QEMU: %w", err)
	}
	if m.opts.EchoBytes > 0 {
		cmd.Stdout = io.MultiWriter(m.console, &echoWriter{serial: serial, remaining: m.opts.EchoBytes})
	}
	cmd.WaitDelay = stopTimeout
	dieWithParent(cmd)
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start QEMU: %w", err)
	}
	var conns [2]net.Conn
	for i, l := range listeners {
		if err = l.SetDeadline(time.Now().Add(stopTimeout)); err == nil {
			stop := context.AfterFunc(ctx, func() { _ = l.SetDeadline(time.Unix(1, 0)) }) // unblocks Accept
			conns[i], err = l.Accept()
			stop()
		}
		if err != nil {
			_ = cmd.Process.Kill() // the exit status is irrelevant
			_ = cmd.Wait()
			output, _ := os.ReadFile(stderr.Name()) // best effort
			return nil, fmt.Errorf("QEMU did not connect: %w: %s", err, output)
		}
	}
	q := &qemuProcess{cmd: cmd, serial: serial, monitor: newMonitor(conns[0]), guest: newGuest(conns[1])}
	if _, err := q.monitor.execute(ctx, "qmp_capabilities", nil); err != nil {
		q.kill()
		output, _ := os.ReadFile(stderr.Name()) // best effort
		return nil, fmt.Errorf("%w: %s", err, output)
	}
	m.qemu = q
	m.opts.Snapshot = "" // later starts are regular boots
	m.notify()
	return q, nil
}

// kill kills QEMU and waits for the process and its readers.
func (q *qemuProcess) kill() {
	_ = q.cmd.Process.Kill() // it may have exited
	q.wait()
}

func (q *qemuProcess) wait() {
	_ = q.cmd.Wait() // the monitor has the exit reason
	<-q.monitor.done
	<-q.guest.done
}

// supervise starts a new QEMU when the machine resets.
func (m *Machine) supervise(q *qemuProcess, done chan struct{}) {
	defer close(done)
	resets := 0
	for {
		q.wait()
		m.mu.Lock()
		m.qemu = nil
		restart := !m.powerCut && (q.monitor.reason == "guest-reset" || q.monitor.reason == "guest-panic" ||
			q.monitor.reason == "host-qmp-system-reset")
		switch {
		case !m.powerCut && q.monitor.reason == "":
			output, _ := os.ReadFile(filepath.Join(m.dir, "stderr")) // best effort
			m.err = fmt.Errorf("QEMU exited unexpectedly: %s", output)
		case restart && resets >= max(m.opts.MaxResets, 0):
			m.err = fmt.Errorf("%w: %d times", ErrResetLoop, resets)
		case restart:
			resets++
			// The restart is not triggered by a caller, so there is no context to inherit.
			ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
			next, err := m.launch(ctx, "reset")
			cancel()
			if err == nil {
				m.mu.Unlock()
				q = next
				continue
			}
			m.err = err
		}
		m.notify()
		m.mu.Unlock()
		return
	}
}

// notify wakes all waiters. The caller holds m.mu.
func (m *Machine) notify() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// PowerCut kills QEMU. Unflushed writes may be lost, as with a real disk cache.
func (m *Machine) PowerCut() {
	m.mu.Lock()
	m.powerCut = true
	if m.qemu != nil {
		_ = m.qemu.cmd.Process.Kill() // it may have exited
	}
	done := m.supervised
	m.mu.Unlock()
	if done != nil {
		<-done
	}
}

// SetClockOffset changes Options.ClockOffset for subsequent boots.
func (m *Machine) SetClockOffset(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.opts.ClockOffset = d
}

// SetDrives changes Options.Drives for subsequent boots.
func (m *Machine) SetDrives(drives ...Drive) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.opts.Drives = drives
}

// WaitOff waits until the machine has powered itself off.
func (m *Machine) WaitOff(ctx context.Context) error {
	m.mu.Lock()
	done := m.supervised
	m.mu.Unlock()
	select {
	case <-done:
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.err
	case <-ctx.Done():
		return fmt.Errorf("wait for %q to power off: %w", m.opts.Name, ctx.Err())
	}
}

// Boots returns the number of power-ons and resets.
func (m *Machine) Boots() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.boots
}

// WaitBoots waits until the machine has begun its nth boot.
func (m *Machine) WaitBoots(ctx context.Context, n int) error {
	for {
		m.mu.Lock()
		boots, err, changed, off := m.boots, m.err, m.changed, m.qemu == nil
		m.mu.Unlock()
		switch {
		case boots >= n && !off:
			return nil
		case err != nil:
			return fmt.Errorf("wait for boot %d of %q: %w", n, m.opts.Name, err)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("wait for boot %d of %q, which has booted %d times: %w", n, m.opts.Name, boots, ctx.Err())
		}
	}
}

// Console returns the serial console.
func (m *Machine) Console() *Console { return m.console }

// MAC returns the address of the machine's NIC.
func (m *Machine) MAC() string { return m.opts.MAC }

// Accelerator returns the accelerator in use.
func (m *Machine) Accelerator() Accelerator { return m.accelerator }

// WaitFor waits for console output; see Console.WaitFor. It returns ErrOff if the machine powers off.
func (m *Machine) WaitFor(ctx context.Context, pattern *regexp.Regexp) (string, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	m.mu.Lock()
	done := m.supervised
	m.mu.Unlock()
	stop := make(chan struct{})
	defer close(stop)
	go func() {
		select {
		case <-done:
			m.mu.Lock()
			cancel(errors.Join(ErrOff, m.err))
			m.mu.Unlock()
		case <-stop:
		}
	}()
	match, err := m.console.WaitFor(ctx, pattern)
	if err != nil && context.Cause(ctx) != nil {
		err = fmt.Errorf("%w (%w)", err, context.Cause(ctx))
	}
	return match, err
}

// Type types a line on the serial console.
func (m *Machine) Type(line string) error { return m.Send(line + "\r") }

// Send sends bytes to the serial port.
func (m *Machine) Send(text string) error {
	q, err := m.running()
	if err == nil {
		_, err = io.WriteString(q.serial, text)
	}
	return err
}

// Monitor runs a command of QEMU's human monitor that has no output, such as "sendkey ret".
func (m *Machine) Monitor(ctx context.Context, command string) error {
	q, err := m.running()
	if err != nil {
		return err
	}
	return q.monitor.executeHMP(ctx, command)
}

// Screen returns the text memory of a VGA adapter: the rows of the screen and some earlier ones, without separators.
// It needs a BIOS, and a guest that has loaded no graphics driver.
func (m *Machine) Screen(ctx context.Context) (string, error) {
	path := filepath.Join(m.dir, "screen")
	if err := m.Monitor(ctx, fmt.Sprintf("pmemsave 0xb8000 0x8000 %q", path)); err != nil {
		return "", err
	}
	cells, err := os.ReadFile(path)
	var text []byte
	for cell := range slices.Chunk(cells, 2) { // character and colour
		text = append(text, cell[0])
	}
	return string(text), err
}

func (m *Machine) running() (*qemuProcess, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.qemu == nil {
		return nil, fmt.Errorf("machine %q: %w", m.opts.Name, ErrOff)
	}
	return m.qemu, nil
}

// Run runs a shell script in the guest and returns its combined output. It waits for the guest to boot, also across
// resets. It returns ErrOff if the machine resets while the script runs, and an *ExitError if the script fails.
func (m *Machine) Run(ctx context.Context, script string) (string, error) {
	for {
		m.mu.Lock()
		q, err, changed := m.qemu, m.err, m.changed
		off := m.qemu == nil && (m.powerCut || m.err != nil || m.supervised == nil || isClosed(m.supervised))
		m.mu.Unlock()
		if off {
			return "", fmt.Errorf("run %q in %q: %w", script, m.opts.Name, errors.Join(ErrOff, err))
		}
		if q != nil {
			return q.guest.run(ctx, script)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("run %q in %q: %w", script, m.opts.Name, ctx.Err())
		}
	}
}

// Save pauses the machine briefly and stores a snapshot in its disk, for use as Options.Snapshot. It does not work with
// UEFI, whose flash cannot be snapshotted.
func (m *Machine) Save(ctx context.Context, name string) error {
	return m.Monitor(ctx, "savevm "+name)
}

// Close cuts the power and releases all resources except the disk.
func (m *Machine) Close() {
	m.PowerCut()
	m.cleanup()
}

func (m *Machine) cleanup() {
	if m.console != nil {
		m.console.close()
	}
	if m.log != nil {
		_ = m.log.Close() // only a debugging aid
	}
	if m.tap != "" {
		m.opts.Network.removeTap(m.tap)
	}
	if m.dir != "" {
		_ = os.RemoveAll(m.dir) // best effort
	}
}

// dieWithParent makes the kernel kill cmd when its parent exits.
func dieWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func sortedKeys(m map[string]string) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
