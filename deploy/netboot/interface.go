package netboot

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
)

// Interface is a network interface to serve on, with this machine's address on it.
type Interface struct {
	Name    string
	Address netip.Prefix
	// Physical is true for wired and wireless NICs, and false for virtual interfaces such as container bridges.
	Physical bool
}

// ErrChooseInterface means that the user must choose an interface. The wrapping error lists the candidates.
var ErrChooseInterface = errors.New("cannot select a network interface")

// Interfaces returns the local interfaces that can serve PXE boot.
func Interfaces() ([]Interface, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list network interfaces: %w", err)
	}
	const required = net.FlagUp | net.FlagBroadcast
	var ifaces []Interface
	for _, i := range interfaces {
		addresses, err := i.Addrs()
		if err != nil || i.Flags&required != required {
			continue
		}
		for _, a := range addresses {
			prefix, err := netip.ParsePrefix(a.String())
			if err == nil && prefix.Addr().Is4() && !prefix.Addr().IsLoopback() {
				_, err := os.Stat("/sys/class/net/" + i.Name + "/device")
				ifaces = append(ifaces, Interface{i.Name, prefix, err == nil})
				break
			}
		}
	}
	return ifaces, nil
}

// ChooseInterface returns the named interface. Without a name, it returns the only physical interface, or else the only
// interface.
func ChooseInterface(ifaces []Interface, name string) (Interface, error) {
	candidates := slices.Clone(ifaces)
	if name != "" {
		candidates = slices.DeleteFunc(candidates, func(c Interface) bool { return c.Name != name })
	} else if slices.ContainsFunc(candidates, func(c Interface) bool { return c.Physical }) {
		candidates = slices.DeleteFunc(candidates, func(c Interface) bool { return !c.Physical })
	}
	if len(candidates) == 1 {
		return candidates[0], nil
	}
	var names []string
	for _, c := range ifaces {
		names = append(names, fmt.Sprintf("%s (%s)", c.Name, c.Address.Addr()))
	}
	switch {
	case len(ifaces) == 0:
		return Interface{}, fmt.Errorf("%w: no interface is up with an IPv4 address; connect this machine to "+
			"the LAN of the new machines", ErrChooseInterface)
	case name != "":
		return Interface{}, fmt.Errorf("%w: %s is down or has no IPv4 address; available "+
			"interfaces: %s", ErrChooseInterface, name,
			strings.Join(names, ", "))
	}
	return Interface{}, fmt.Errorf("%w: set --interface to one of %s", ErrChooseInterface, strings.Join(names, ", "))
}
