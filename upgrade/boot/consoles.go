package boot

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	screenDevice = "tty1"
	// defaultPort is the serial console of a VM or headless machine whose kernel command line names no console.
	defaultPort = "ttyS0"
	// consoleWriteTimeout limits the wait for a stalled terminal.
	consoleWriteTimeout = time.Second
)

var virtualTerminalPattern = regexp.MustCompile(`^tty\d+$`)

// Consoles are the terminals that a user may be watching: the screen and the serial consoles. /dev/console is only one
// of them.
type Consoles struct {
	root string // prepended to every path; empty except in tests
}

// Devices returns the paths of the consoles. Some may not exist.
func (c Consoles) Devices() []string {
	active := strings.Fields(c.read("/sys/class/tty/console/active"))
	names := append([]string{screenDevice}, slices.DeleteFunc(active, virtualTerminalPattern.MatchString)...)
	if !slices.Contains(names, defaultPort) && c.usesDefaultPort() {
		names = append(names, defaultPort)
	}
	for i, name := range names {
		names[i] = c.device(name)
	}
	return names
}

// Write writes to all consoles. It never fails, so that the caller continues without a working console.
func (c Consoles) Write(p []byte) (int, error) {
	// Reopen on each write, because a login prompt hangs up other users of its terminal.
	all := c.open()
	defer all.close()
	return all.Write(p)
}

// usesDefaultPort reports whether defaultPort is a console although the kernel was not told so. No boot loader can
// detect a missing display adapter, and iPXE does not detect VMs. Other machines leave the port to the device on it.
func (c Consoles) usesDefaultPort() bool {
	_, configured := Parameters(c.read("/proc/cmdline"))["console"]
	uart := strings.TrimSpace(c.read("/sys/class/tty/" + defaultPort + "/type"))
	if configured || uart == "" || uart == "0" { // PORT_UNKNOWN: an absent port still has a device
		return false
	}
	return !c.hasDisplayAdapter() || slices.Contains(strings.Fields(c.read("/proc/cpuinfo")), "hypervisor")
}

// hasDisplayAdapter looks for the PCI class, because a framebuffer may be absent whenever no monitor is connected.
func (c Consoles) hasDisplayAdapter() bool {
	files, _ := filepath.Glob(c.root + "/sys/bus/pci/devices/*/class") // the pattern is valid
	return slices.ContainsFunc(files, func(file string) bool {
		return strings.HasPrefix(c.read(strings.TrimPrefix(file, c.root)), "0x03")
	})
}

// read returns the contents of a file, or "" if it is unreadable.
func (c Consoles) read(path string) string {
	text, _ := os.ReadFile(c.root + path)
	return string(text)
}

func (c Consoles) device(name string) string { return c.root + "/dev/" + name }

func (c Consoles) open() (all terminals) {
	for _, device := range c.Devices() {
		if f, err := os.OpenFile(device, os.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK, 0); err == nil {
			all = append(all, f)
		}
	}
	return all
}

// setUp opens the consoles for a boot that their input cannot stop. The kernel keeps the settings of a serial port.
func (c Consoles) setUp() terminals {
	// On a serial console, a break followed by one letter powers the machine off. The kernel may lack SysRq.
	_ = os.WriteFile(c.root+"/proc/sys/kernel/sysrq", []byte("0\n"), 0)
	all := c.open()
	for _, f := range all {
		ChangeTerminal(f, func(settings *unix.Termios) {
			settings.Iflag &^= unix.IXON // one XOFF byte would block all writers, including systemd
			if f.Name() == c.device(defaultPort) && c.usesDefaultPort() {
				settings.Cflag = settings.Cflag&^unix.CBAUD | unix.B115200
			}
		})
	}
	return all
}

// handOver makes systemd keep SysRq off, and start a login prompt on the default port.
func (c Consoles) handOver() error {
	// This overrides a distribution's 50-default.conf, and an image can override it with a file that sorts later.
	err := writeFile(c.root+"/run/sysctl.d/60-muster-init.conf", []byte("-kernel.sysrq = 0\n"))
	if c.usesDefaultPort() {
		err = errors.Join(err, writeFile(c.root+"/run/systemd/system/getty.target.d/00-muster-init.conf",
			[]byte("[Unit]\nWants=serial-getty@"+defaultPort+".service\n")))
	}
	return err
}

// terminals are open consoles.
type terminals []*os.File

// Write ignores errors: a console may be absent or stalled.
func (t terminals) Write(p []byte) (int, error) {
	for _, f := range t {
		_ = f.SetWriteDeadline(time.Now().Add(consoleWriteTimeout)) // not all devices support deadlines
		_, _ = f.Write(p)
	}
	return len(p), nil
}

func (t terminals) close() {
	for _, f := range t {
		_ = f.Close() // as in Write
	}
}

// ChangeTerminal applies change to the settings of f. It does nothing if f is not a terminal.
func ChangeTerminal(f *os.File, change func(*unix.Termios)) {
	conn, err := f.SyscallConn() // f.Fd may disable deadlines
	if err != nil {
		return
	}
	_ = conn.Control(func(fd uintptr) {
		if settings, err := unix.IoctlGetTermios(int(fd), unix.TCGETS); err == nil {
			change(settings)
			_ = unix.IoctlSetTermios(int(fd), unix.TCSETS, settings)
		}
	})
}
