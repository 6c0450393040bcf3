package takeover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
)

// hostKernel is the kernel of this machine.
type hostKernel struct{}

// Probe has it take another one, and forget it again: whether it may depends on locks, signatures and how it was built.
func (r hostKernel) Probe(kernel string) error {
	f, err := os.Open(kernel)
	if err != nil {
		return err
	}
	defer f.Close() // only read
	if err := unix.KexecFileLoad(int(f.Fd()), -1, "", unix.KEXEC_FILE_NO_INITRAMFS); err != nil {
		return err
	}
	return r.Unload()
}

func (hostKernel) Load(kernel, initrd, cmdline string) error {
	k, err := os.Open(kernel)
	if err != nil {
		return err
	}
	defer k.Close() // only read
	i, err := os.Open(initrd)
	if err != nil {
		return err
	}
	defer i.Close() // only read
	return unix.KexecFileLoad(int(k.Fd()), int(i.Fd()), cmdline, 0)
}

// Unload matters: `systemctl reboot` starts a kernel that is loaded.
func (hostKernel) Unload() error { return unix.KexecFileLoad(-1, -1, "", unix.KEXEC_FILE_UNLOAD) }

// describeKexecError says in words why the kernel refuses.
func describeKexecError(err error) string {
	switch {
	case errors.Is(err, unix.EPERM):
		return "its kernel lets nobody start another one (kernel lockdown, or a virtual machine that forbids it): switch Secure " +
			"Boot off in the settings of its firmware, or install from a stick (`muster deploy iso`)"
	case errors.Is(err, unix.ENOSYS):
		return "its kernel was built without kexec: install the kernel of its distribution and restart the machine, or install " +
			"from a stick (`muster deploy iso`)"
	case errors.Is(err, unix.EKEYREJECTED), errors.Is(err, unix.ENOKEY), errors.Is(err, unix.ENODATA),
		errors.Is(err, unix.ELIBBAD), errors.Is(err, unix.EBADMSG):
		return "its kernel starts only kernels that its maker has signed: switch Secure Boot off in the settings of its firmware"
	case errors.Is(err, unix.ENOEXEC):
		return "its processor cannot start the kernel of the image: use an image for it"
	case errors.Is(err, unix.ENOMEM), errors.Is(err, unix.EADDRNOTAVAIL):
		return "its kernel finds no room for another one in memory: restart the machine and try again"
	}
	return fmt.Sprintf("its kernel does not take another one: %v; restart the machine and try again, or install from a stick "+
		"(`muster deploy iso`)", err)
}

// remountTimeout is how long file systems get to be written out.
const remountTimeout = 15 * time.Second

// Start makes the file systems whole and read-only before, so that the old system starts as ever if the machine loses its
// power. When it fails the machine restarts.
func (hostKernel) Start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, remountTimeout)
	defer cancel()
	unix.Sync()
	// Everything read-only, at once and whoever writes. No service is asked to end: one that hangs would hold this up.
	if err := os.WriteFile("/proc/sysrq-trigger", []byte("u"), 0); err == nil {
		for hasWritableMount() && ctx.Err() == nil {
			_ = process.Sleep(ctx, time.Second/10)
		}
	}
	// A card that goes on receiving writes into the memory of the next system.
	links, _ := netlink.LinkList() // as many as there are
	for _, link := range links {
		_ = netlink.LinkSetDown(link) // its driver is told once more
	}
	err := unix.Reboot(unix.LINUX_REBOOT_CMD_KEXEC)
	return errors.Join(err, unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART))
}

// hasWritableMount reports whether any disk is still mounted read-write.
func hasWritableMount() bool {
	mounts, _ := host.Mounts() // without a mount table there is nothing to wait for
	return slices.ContainsFunc(mounts, func(m host.Mount) bool {
		return strings.HasPrefix(m.Source, "/dev/") && !m.ReadOnly
	})
}
