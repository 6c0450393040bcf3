package checks

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

const (
	// minUnanswered is how many requests in a row must get no answer.
	minUnanswered = 3
	// clientMemory is the longest time for which unanswered requests count.
	clientMemory = 5 * time.Minute
)

// clientMonitor finds the ports of the virtual IP on which real clients get no answer. No probe of the holder crosses
// its own NIC, and no other node has a client's address, so probes miss a firewall or a route that affects only clients.
//
// Any host on the LAN can send requests that get no answer. So no trial uses the result, and one answer outweighs them.
type clientMonitor struct {
	capture *iface.HandshakeCapture
	address netip.Addr
	ports   map[uint16]*clientRequests
}

// check returns the ports that have not answered. The first call starts the capture.
func (m *clientMonitor) check(s *site.Snapshot, wantedLink string, ports []netprobe.Port) condition.List {
	seen, err := m.drain(wantedLink, s.State.Policy.VIP)
	if err != nil {
		m.stop()
		return condition.VIPNotAnswering.New("service", "its clients", "error", err).List()
	}
	isNode := map[netip.Addr]bool{}
	for id := range s.State.Addresses {
		f, _ := s.Facts(id)
		for _, address := range f.LANAddresses() {
			isNode[address] = true
		}
	}
	seen = slices.DeleteFunc(seen, func(h iface.Handshake) bool { return isNode[h.Client.Addr()] })
	isElsewhere := func(p netprobe.Port) bool { return addressOf(s, p) != m.address }
	return m.assess(seen, slices.DeleteFunc(slices.Clone(ports), isElsewhere), time.Now())
}

func (m *clientMonitor) drain(wantedLink string, address netip.Addr) ([]iface.Handshake, error) {
	if m.capture != nil && m.address == address {
		return m.capture.Drain()
	}
	m.stop()
	m.address = address
	link, err := iface.FindLink(wantedLink, address)
	if err == nil {
		m.capture, err = iface.CaptureHandshakes(link, address)
	}
	return nil, err
}

// stop ends the capture, and forgets what it saw.
func (m *clientMonitor) stop() {
	if m.capture != nil {
		_ = m.capture.Close() // it only reads
	}
	*m = clientMonitor{}
}

func (m *clientMonitor) assess(seen []iface.Handshake, ports []netprobe.Port, now time.Time) (causes condition.List) {
	services := map[uint16]string{0: "ARP"}
	for _, port := range ports {
		if port.IsPublished() {
			services[port.Number] = port.String()
		}
	}
	previous := m.ports
	m.ports = map[uint16]*clientRequests{}
	for _, number := range slices.Sorted(maps.Keys(services)) {
		requests := cmp.Or(previous[number], &clientRequests{})
		m.ports[number] = requests
		for _, h := range seen {
			if h.Port == number {
				requests.add(h, now)
			}
		}
		if requests.areFailing(now) {
			causes = append(causes, condition.ClientsDropped.New("service", services[number], "client", requests.lastClient()))
		}
	}
	return causes
}

// maxRequests limits the requests that are kept for a port.
const maxRequests = 64

// clientRequests are the requests to a port since its last answer.
type clientRequests struct {
	clients     []netip.AddrPort
	first, last time.Time
	// An answer may leave by another NIC, where it is not seen. It is missing only if the client asks again, or if
	// answers were seen before.
	wasRepeated, wasAnswered bool
}

func (r *clientRequests) add(h iface.Handshake, now time.Time) {
	if h.IsAnswer {
		*r = clientRequests{wasAnswered: true}
		return
	}
	if now.Sub(r.last) > clientMemory {
		*r = clientRequests{wasAnswered: r.wasAnswered, first: now}
	}
	wasRepeatedInThisProbe := r.wasRepeated && r.last.Equal(now)
	r.wasRepeated = wasRepeatedInThisProbe || slices.Contains(r.clients, h.Client)
	r.clients = append(r.clients[max(0, len(r.clients)-maxRequests):], h.Client)
	r.last = now
}

func (r *clientRequests) lastClient() netip.Addr { return r.clients[len(r.clients)-1].Addr() }

// areFailing holds for longer, the longer the requests have failed. One burst then ends within [health.Grace], while a
// till that tries once a minute keeps the check failing.
func (r *clientRequests) areFailing(now time.Time) bool {
	hold := min(r.last.Sub(r.first)+health.RetryInterval, clientMemory)
	isKnown := r.wasRepeated || r.wasAnswered
	return isKnown && len(r.clients) >= minUnanswered && now.Sub(r.last) <= hold
}
