package pairing

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Screen is what the console of a machine that waits has to say.
type Screen struct {
	// Code are those that count; nil once the machine has its configuration.
	Code Code
	// Addresses and Port are where the machine can be reached from other networks.
	Addresses []netip.Addr
	Port      int
	// Notice is what happened last, in a sentence: somebody typed a wrong word, the words are new. "" is nothing yet.
	Notice string
}

// String returns all of it, at most 24 lines of 80 columns. The words stand below their QR code: what else the console
// prints pushes the code away first.
func (s Screen) String() string {
	var out strings.Builder
	if s.Code != nil {
		out.WriteString(s.Code.QR())
		fmt.Fprintf(&out, "This machine has no configuration. On any machine of its site, as root:\n")
		fmt.Fprintf(&out, "  muster pair %s\n", s.Code)
		fmt.Fprintf(&out, "On a laptop that has the configuration in a file, add: --config site.yaml\n")
		if len(s.Addresses) > 0 {
			fmt.Fprintf(&out, "From another network, add: --at %s\n", s.address())
		} else {
			fmt.Fprintf(&out, "It has no address yet: is the network cable in, and does DHCP answer?\n")
		}
	}
	if s.Notice != "" {
		fmt.Fprintln(&out, s.Notice)
	}
	return out.String()
}

// address is the first one, of IPv4 if there is any, with the port if that has to be said.
func (s Screen) address() string {
	first := slices.MinFunc(s.Addresses, netip.Addr.Compare)
	if s.Port == Port {
		return first.String()
	}
	return netip.AddrPortFrom(first, uint16(s.Port)).String()
}
