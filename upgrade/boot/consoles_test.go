package boot

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/creack/pty"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

const (
	activeFile  = "/sys/class/tty/console/active"
	uartFile    = "/sys/class/tty/ttyS0/type"
	displayFile = "/sys/bus/pci/devices/0000:00:02.0/class"
)

// newConsoles returns the consoles of a PC with a display adapter and a serial port, with some files changed.
func newConsoles(t *testing.T, changes map[string]string) Consoles {
	files := map[string]string{
		activeFile: "tty0\n", uartFile: "4\n", displayFile: "0x030000\n",
		"/proc/cmdline": "panic=5\n", "/proc/cpuinfo": "flags\t: fpu vme\n", "/proc/sys/kernel/sysrq": "",
		"/dev/tty1": "", "/dev/ttyS0": "", "/dev/ttyS1": "",
	}
	maps.Copy(files, changes)
	c := Consoles{root: t.TempDir()}
	for path, text := range files {
		require.NoError(t, writeFile(c.root+path, []byte(text)))
	}
	return c
}

func TestConsoles_UseSerialPortOnlyWhereItIsAConsole(t *testing.T) {
	const vm, noDisplay = "flags\t: fpu hypervisor lahf_lm\n", "0x020000\n"
	for name, test := range map[string]struct {
		files  map[string]string
		serial string
		getty  bool // systemd starts one by itself for a console of the kernel
	}{
		"a PC":                    {},
		"a VM":                    {map[string]string{"/proc/cpuinfo": vm}, "ttyS0", true},
		"a headless machine":      {map[string]string{displayFile: noDisplay}, "ttyS0", true},
		"headless without a port": {files: map[string]string{displayFile: noDisplay, uartFile: "0\n"}},
		"a VM that opts out":      {files: map[string]string{"/proc/cpuinfo": vm, "/proc/cmdline": "console=tty1"}},
		"a configured port": {
			map[string]string{displayFile: noDisplay, "/proc/cmdline": "console=ttyS1", activeFile: "gone ttyS1\n"},
			"ttyS1", false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newConsoles(t, test.files)
			fmt.Fprint(c, "FATAL")
			require.Equal(t, "FATAL", c.read("/dev/tty1"))
			for _, port := range []string{"ttyS0", "ttyS1"} {
				require.Equal(t, port == test.serial, c.read("/dev/"+port) == "FATAL", port)
			}
			require.NoError(t, c.handOver())
			require.Equal(t, test.getty, c.read("/run/systemd/system/getty.target.d/00-muster-init.conf") != "")
		})
	}
}

func TestConsoles_SetUpDisablesFlowControlAndSysRq(t *testing.T) {
	c := newConsoles(t, map[string]string{displayFile: ""})
	device, port, err := pty.Open()
	require.NoError(t, err)
	defer device.Close()
	defer port.Close()
	path := filepath.Join(c.root, "dev/ttyS0")
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Symlink(port.Name(), path))

	c.setUp().close()
	settings, err := unix.IoctlGetTermios(int(port.Fd()), unix.TCGETS)
	require.NoError(t, err)
	require.Zero(t, settings.Iflag&unix.IXON)
	require.EqualValues(t, unix.B115200, settings.Cflag&unix.CBAUD)
	require.Equal(t, "0\n", c.read("/proc/sys/kernel/sysrq"))
}
