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

// Mode selects the WireGuard implementation.
type Mode string

// The modes of a device.
const (
	// ModeAuto uses the kernel's implementation and falls back to user space. An existing device keeps its mode.
	ModeAuto Mode = "auto"
	// ModeKernel requires the kernel's implementation.
	ModeKernel Mode = "kernel"
	// ModeUser runs WireGuard in a separate process; see [userspace].
	ModeUser Mode = "user"
)

// link is a WireGuard interface that wgctrl can configure by name. It outlives the agent, with its peers, so traffic
// continues while the agent is down.
type link interface {
	mode() Mode
	// recreate restores a missing interface, or replaces its unresponsive process.
	recreate() error
}

func openLink(name string, mode Mode, logFile string, log *slog.Logger) (link, error) {
	switch mode {
	case ModeKernel, ModeUser, ModeAuto:
	default:
		return nil, fmt.Errorf("open VPN device: unknown mode %q (use auto, kernel or user)", mode)
	}
	if existing, err := netlink.LinkByName(name); mode == ModeAuto && err == nil && existing.Type() == "tuntap" {
		mode = ModeUser // even if the kernel now supports WireGuard, to avoid an interruption
	}
	if mode != ModeUser {
		err := ensureKernelLink(name)
		if err == nil {
			return kernelLink(name), nil
		}
		if mode == ModeKernel || !errors.Is(err, unix.EOPNOTSUPP) {
			return nil, fmt.Errorf("open VPN device %s in the kernel: %w", name, err)
		}
		log.Info("kernel WireGuard is unavailable, using user-space WireGuard", "interface", name)
	}
	return &userLink{name: name, logFile: logFile, log: log}, nil
}

// kernelLink is the name of a kernel WireGuard device.
type kernelLink string

func (kernelLink) mode() Mode        { return ModeKernel }
func (k kernelLink) recreate() error { return ensureKernelLink(string(k)) }

func ensureKernelLink(name string) error {
	existing, err := netlink.LinkByName(name)
	if err == nil {
		if existing.Type() == "wireguard" {
			return nil
		}
		// A TUN device left over from user-space mode.
		if err := netlink.LinkDel(existing); err != nil {
			return fmt.Errorf("remove conflicting %s device: %w", existing.Type(), err)
		}
	}
	return netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: name}})
}

// Remove deletes the interface and kills its process, if they exist. Close any [VPN] that uses it first.
func Remove(name string) error {
	err := killDeviceProcess(name)
	if err == nil {
		err = os.Remove(controlSocket(name)) // wg(8) would report a stale socket
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove VPN device %s: %w", name, err)
	}
	_ = os.Remove(filepath.Dir(controlSocket(name))) // fails while other devices exist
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
