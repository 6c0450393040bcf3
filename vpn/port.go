package vpn

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/connlimit"
)

// explainPortInUse names who holds WireGuard's port, if that is why err came.
func (v *VPN) explainPortInUse(err error, port int) error {
	if !errors.Is(err, unix.EADDRINUSE) {
		return err
	}
	owner := connlimit.PortOwner("udp", port)
	if owner == "" {
		owner = v.deviceOnPort(port)
	}
	return fmt.Errorf("%w: UDP port %d belongs to %s; end that, or set another p2p.vpn.port on this machine",
		err, port, owner)
}

// deviceOnPort names a WireGuard interface of the kernel's, which has no process.
func (v *VPN) deviceOnPort(port int) string {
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
