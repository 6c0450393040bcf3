package boot

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// initPaths are the candidates for PID 1, in order of preference.
var initPaths = []string{"/usr/lib/systemd/systemd", "/lib/systemd/systemd", "/sbin/init", "/usr/sbin/init"}

var initEnvironment = []string{
	"HOME=/", "TERM=linux", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
}

// managerConfig makes systemd take over the watchdog. The image can override it with a file that sorts later.
const managerConfig = "[Manager]\nRuntimeWatchdogSec=60s\n"

// emergencyConfig reboots from emergency mode, so that the boot loader counts the attempt. Otherwise the machine would
// wait forever while systemd pings the watchdog. Leaving the prompt also reboots: input on a serial console would
// otherwise restart it, and its time limit, again and again.
const emergencyConfig = `[Unit]
FailureAction=reboot-force
SuccessAction=reboot-force
[Service]
ExecStartPre=-/bin/echo "Rebooting in two minutes. To cancel, run: rm -r /run/systemd/system/emergency.service.d; systemctl daemon-reload"
RuntimeMaxSec=2min
`

// basicConfig reboots if a unit without a timeout hangs before the agent and the health check can start. The limit
// allows for fsck of large disks.
const basicConfig = "[Unit]\nJobTimeoutSec=2h\nJobTimeoutAction=reboot-force\n"

// switchRoot frees the initramfs, makes sysroot the root and execs PID 1.
func (m *machine) switchRoot(wanted string) error {
	name, err := m.findInit(wanted)
	if err != nil {
		return err
	}
	if err := m.handOverWatchdog(name); err != nil {
		m.logf("watchdog: %v", err)
	}
	if err := (Consoles{root: m.prefix}).handOver(); err != nil {
		m.logf("configure the consoles: %v", err)
	}
	m.logf("switching root, %d problems, starting %s", len(m.problems), name)
	root, err := os.Open("/")
	if err != nil {
		return err
	}
	if err := freeInitramfs(root); err != nil {
		m.logf("free the initramfs: %v", err) // costs a few MB
	}
	root.Close()
	if err := unix.Chdir(sysroot); err != nil {
		return fmt.Errorf("switch root: %w", err)
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("switch root: move: %w", err)
	}
	if err := unix.Chroot("."); err != nil {
		return fmt.Errorf("switch root: %w", err)
	}
	if err := unix.Chdir("/"); err != nil {
		return fmt.Errorf("switch root: %w", err)
	}
	err = unix.Exec(name, []string{"/sbin/init"}, initEnvironment)
	return fmt.Errorf("run %s: %w", name, err)
}

// findInit returns the path of PID 1 in the image. It does not follow a final link, whose target may be absolute.
func (m *machine) findInit(wanted string) (string, error) {
	candidates := initPaths
	if wanted != "" {
		candidates = []string{wanted}
	}
	root, err := os.OpenRoot(m.path(sysroot))
	if err != nil {
		return "", err
	}
	defer root.Close()
	for _, name := range candidates {
		info, err := root.Lstat(name[1:])
		if err != nil {
			continue
		}
		executable := info.Mode().IsRegular() && info.Size() > 0 && info.Mode()&0o111 != 0
		if executable || info.Mode()&fs.ModeSymlink != 0 {
			return name, nil
		}
	}
	return "", fmt.Errorf("no executable init in the image; tried %q", candidates)
}

// handOverWatchdog leaves the watchdog armed for systemd, and disarms it for any other PID 1.
func (m *machine) handOverWatchdog(name string) error {
	target := name
	if link, err := os.Readlink(m.path(sysroot) + name); err == nil {
		target = link
	}
	if filepath.Base(target) != "systemd" {
		return m.watchdog.disarm()
	}
	if err := writeFile(m.path("/run/systemd/system.conf.d/00-muster-init.conf"), []byte(managerConfig)); err != nil {
		return errors.Join(err, m.watchdog.disarm())
	}
	line, err := os.ReadFile("/proc/cmdline")
	if err == nil && !strings.Contains(string(line), "emergency") { // emergency mode was not requested
		err = errors.Join(writeFile(m.path("/run/systemd/system/emergency.service.d/00-muster-init.conf"),
			[]byte(emergencyConfig)),
			writeFile(m.path("/run/systemd/system/basic.target.d/00-muster-init.conf"), []byte(basicConfig)))
	}
	if err != nil {
		m.logf("automatic reboot after a failed boot is not configured: %v", err)
	}
	m.watchdog.release()
	return nil
}

// freeInitramfs removes all files of the initramfs, and nothing on another file system.
func freeInitramfs(root *os.File) error {
	var st unix.Stat_t
	if err := unix.Fstat(int(root.Fd()), &st); err != nil {
		return err
	}
	var fsinfo unix.Statfs_t
	if err := unix.Fstatfs(int(root.Fd()), &fsinfo); err != nil {
		return err
	}
	if fsinfo.Type != unix.RAMFS_MAGIC && fsinfo.Type != unix.TMPFS_MAGIC {
		return errors.New("the root file system is not an initramfs") // never delete a real root file system
	}
	return removeBelow(root.Name(), st.Dev)
}

func removeBelow(dir string, device uint64) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var failed error
	for _, e := range entries {
		name := filepath.Join(dir, e.Name())
		var st unix.Stat_t
		if err := unix.Lstat(name, &st); err != nil || st.Dev != device {
			continue
		}
		if e.IsDir() {
			if err := removeBelow(name, device); err != nil {
				failed = errors.Join(failed, err)
				continue
			}
		}
		if err := os.Remove(name); err != nil && !errors.Is(err, unix.EBUSY) { // EBUSY: something is mounted on it
			failed = errors.Join(failed, err)
		}
	}
	return failed
}
