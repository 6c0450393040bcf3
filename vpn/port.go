package vpn

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/connlimit"
)

// portTaken names who holds WireGuard's port, if that is why err came.
func (v *VPN) portTaken(err error, port int) error {
	if !errors.Is(err, unix.EADDRINUSE) {
		return err
	}
	holder := connlimit.PortHolder("udp", port)
	if holder == "" {
		holder = v.otherDevice(port)
	}
	return fmt.Errorf("%w: UDP port %d belongs to %s; end that, or set another p2p.vpn.port on this machine",
		err, port, holder)
}

// otherDevice names a WireGuard interface of the kernel's, which has no process.
func (v *VPN) otherDevice(port int) string {
	links, err := netlink.LinkList()
	if err != nil {
		return "another program"
	}
	for _, l := range links {
		if l.Type() != "wireguard" || l.Attrs().Name == v.name {
			continue
		}
		if d, err := v.control.Device(l.Attrs().Name); err == nil && d.ListenPort == port {
			return "the WireGuard interface " + d.Name
		}
	}
	return "another program"
}
