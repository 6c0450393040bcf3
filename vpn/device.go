package vpn

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Mode says where WireGuard runs.
type Mode string

// The modes of a device.
const (
	// ModeAuto takes the kernel's device and falls back to user space. A device
	// that is there already stays what it is.
	ModeAuto Mode = "auto"
	// ModeKernel refuses to run without the kernel's device.
	ModeKernel Mode = "kernel"
	// ModeUser runs WireGuard in a process of its own, see [ServeDevice].
	ModeUser Mode = "user"
)

// link is a WireGuard interface that answers to wgctrl by name. It belongs to the
// machine: an agent that ends leaves it in place, with its peers, and packets flow on.
type link interface {
	mode() Mode
	// recreate makes the interface that is gone, or what drives it and does not answer.
	recreate() error
}

func openLink(name string, mode Mode, logFile string, log *slog.Logger) (link, error) {
	switch mode {
	case ModeKernel, ModeUser, ModeAuto:
	default:
		return nil, fmt.Errorf("open VPN device: unknown mode %q (use auto, kernel or user)", mode)
	}
	if existing, err := netlink.LinkByName(name); mode == ModeAuto && err == nil && existing.Type() == "tuntap" {
		mode = ModeUser // also where the kernel has learnt WireGuard since: packets flow
	}
	if mode != ModeUser {
		err := ensureKernelLink(name)
		if err == nil {
			return kernelLink(name), nil
		}
		if mode == ModeKernel || !errors.Is(err, unix.EOPNOTSUPP) {
			return nil, fmt.Errorf("open VPN device %s in the kernel: %w", name, err)
		}
		log.Info("kernel has no WireGuard, running it in user space", "interface", name)
	}
	return &userLink{name: name, logFile: logFile, log: log}, nil
}

// kernelLink is the kernel's device of that name.
type kernelLink string

func (kernelLink) mode() Mode        { return ModeKernel }
func (k kernelLink) recreate() error { return ensureKernelLink(string(k)) }

func ensureKernelLink(name string) error {
	existing, err := netlink.LinkByName(name)
	if err == nil {
		if existing.Type() == "wireguard" {
			return nil
		}
		// A TUN device that a run in user space left behind.
		if err := netlink.LinkDel(existing); err != nil {
			return fmt.Errorf("remove %s device in the way: %w", existing.Type(), err)
		}
	}
	return netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: name}})
}

// Remove takes the interface away, and the process that drives it. Where there is none
// it does nothing. A [VPN] of it must have been closed.
func Remove(name string) error {
	err := killDeviceProcess(name)
	if err == nil {
		err = os.Remove(controlSocket(name)) // wg(8) would complain of it
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove VPN device %s: %w", name, err)
	}
	_ = os.Remove(filepath.Dir(controlSocket(name))) // it stays while others have a device
	existing, err := netlink.LinkByName(name)
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
		return nil
	}
	if err == nil {
		err = netlink.LinkDel(existing)
	}
	if err != nil {
		return fmt.Errorf("remove VPN device %s: %w", name, err)
	}
	return nil
}
