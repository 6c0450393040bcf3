package vip

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// A link flaps if it has lost carrier flapCount times within flapWindow.
const (
	flapCount  = 3
	flapWindow = 5 * time.Minute
)

// linkMonitor observes the link for the address.
type linkMonitor struct {
	// name is the last link that was found. A network manager may remove its addresses while it has no carrier.
	name   string
	losses uint64      // the kernel's count for that link
	lostAt []time.Time // when the recent losses were noticed
}

// observe returns the target for address. The error says why this node cannot serve it now.
func (m *linkMonitor) observe(kernel Kernel, address netip.Addr) (target, error) {
	link, err := kernel.FindLink(address)
	if link != "" && link != m.name {
		*m = linkMonitor{name: link}
		_, m.losses = kernel.Carrier(link)
	}
	if m.name == "" {
		return target{address: address}, err
	}
	carrier, losses := kernel.Carrier(m.name)
	now := time.Now()
	for range min(max(losses, m.losses)-m.losses, flapCount) {
		m.lostAt = append(m.lostAt, now)
	}
	m.losses = losses
	m.lostAt = slices.DeleteFunc(m.lostAt, func(at time.Time) bool { return now.Sub(at) >= flapWindow })
	if err == nil && !carrier {
		err = fmt.Errorf("%s has no carrier", link)
	}
	return target{address: address, link: link, carrier: carrier, losses: losses}, err
}

func (m *linkMonitor) isFlapping() bool { return len(m.lostAt) >= flapCount }
