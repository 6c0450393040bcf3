package pairing

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Screen is the content of a waiting machine's console.
type Screen struct {
	// Code is the valid pairing code, or nil once the machine has its configuration.
	Code Code
	// Addresses and Port are where the machine can be reached from other networks.
	Addresses []netip.Addr
	Port      int
	// Notice describes the latest event, such as a wrong attempt or a new code. It may be empty.
	Notice string
}

// String renders the screen in at most 24 lines of 80 columns. The words are below the QR code, so that other console
// output scrolls the QR code away first.
func (s Screen) String() string {
	var out strings.Builder
	if s.Code != nil {
		out.WriteString(s.Code.QR())
		fmt.Fprintf(&out, "This machine has no configuration. To pair it, run as root on any node:\n")
		fmt.Fprintf(&out, "  muster deploy pair %s\n", s.Code)
		fmt.Fprintf(&out, "To pair from a laptop with a configuration file, add: --config site.yaml\n")
		if len(s.Addresses) > 0 {
			fmt.Fprintf(&out, "From another network, add: --at %s\n", s.address())
		} else {
			fmt.Fprintf(&out, "No IP address yet. Check the network cable and the DHCP server.\n")
		}
	}
	if s.Notice != "" {
		fmt.Fprintln(&out, s.Notice)
	}
	return out.String()
}

// address returns the first address, preferring IPv4, with the port unless it is the default.
func (s Screen) address() string {
	first := slices.MinFunc(s.Addresses, netip.Addr.Compare)
	if s.Port == Port {
		return first.String()
	}
	return netip.AddrPortFrom(first, uint16(s.Port)).String()
}
