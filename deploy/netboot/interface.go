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

// Interface is where machines are served: a network interface, and this machine's address there.
type Interface struct {
	Name    string
	Address netip.Prefix
	// Physical: a cable or a radio, no bridge of containers.
	Physical bool
}

// ErrChooseInterface says that a person has to choose the card; the text has the names.
var ErrChooseInterface = errors.New("on which network card?")

// Interfaces are the interfaces of this machine that machines can be served on.
func Interfaces() ([]Interface, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("look at the network cards: %w", err)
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

// ChooseInterface returns the card of that name. Without a name it is the only one with a cable or a radio, else the
// only one.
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
		return Interface{}, fmt.Errorf("%w: none of this machine is up and has an IPv4 address", ErrChooseInterface)
	case name != "":
		return Interface{}, fmt.Errorf("%w: %s is not up or has no IPv4 address; there is %s", ErrChooseInterface, name,
			strings.Join(names, ", "))
	}
	return Interface{}, fmt.Errorf("%w: --interface names one of %s", ErrChooseInterface, strings.Join(names, ", "))
}
