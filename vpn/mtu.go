package vpn

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A way may carry less than its links say, and lose larger packets without a word: a VLAN of a cheap switch, DSL, a
// provider's tunnel. Connections then open and hang at their first full packet. So this node sends pings as large as
// WireGuard's packets along each way that its full packets take, and bounds the packets to that peer by what arrives:
// RFC 8899, but all sizes at once, which finds the right one in seconds and needs no search.
const (
	// mtuProbeInterval is how soon a way is tried again that carries little. For each peer that costs 25 bytes a second.
	mtuProbeInterval = time.Minute
	// A transfer hangs with its first window sent, ten packets at once (RFC 6928). Two ticks may see half of it each. After
	// such a burst a way is tried again after mtuProbeBurstDelay.
	burstSize          = 5
	mtuProbeBurstDelay = 5 * time.Second
	// maxMTUProbeRounds is how often a size may stay without an answer until it counts as lost (MAX_PROBES, RFC 8899 §5.1.2).
	maxMTUProbeRounds = 3
)

// mtuProbeSizes are the sizes in bytes between which a way is told apart. Over IPv4 they need links of 1452, 1388, 1340, 1212
// and 572 bytes. WireGuard fills packets up to multiples of 16.
var mtuProbeSizes = []int{1392, 1328, minMTU, 1152, 512}

// mtuProber is how large the packets to one peer may be. It is pure, as pathState is.
type mtuProber struct {
	limit       int            // of what arrives, in bytes; 0: the device's MTU
	endpoint    netip.AddrPort // the way, as it was tried last
	deviceMTU   int            // the device's MTU then
	sentAtProbe int64          // the device's counter then
	lastProbe   time.Time      // zero: the way is to be tried as soon as it matters

	lastTick   time.Time // the last tick
	sentAtTick int64     // the device's counter then
	burst      bool      // there was one since the last trial

	rounds       int // of the trial that is under way; 0: none is
	largestAcked int // the largest size that it has seen an answer to

	loss lossMeter
}

// reset has the way tried as soon as it matters.
func (p *mtuProber) reset() {
	p.lastProbe, p.sentAtProbe, p.rounds, p.loss = time.Time{}, 0, 0, lossMeter{}
}

// tick returns the sizes to ping the endpoint with, and whether a trial has ended: bound is what it found.
func (p *mtuProber) tick(now time.Time, endpoint netip.AddrPort, d peerStats) (ping []int, ended bool) {
	if p.endpoint != endpoint || p.deviceMTU != d.mtu || d.sent < p.sentAtProbe {
		p.reset()
		p.endpoint, p.deviceMTU = endpoint, d.mtu
	}
	// Ticks are five seconds apart while all is well: two packets a second are no burst.
	threshold := max(burstSize, int64(2*now.Sub(p.lastTick).Seconds()))
	p.burst = p.burst || d.sent-p.sentAtTick >= threshold*int64(p.deviceMTU)
	p.lastTick, p.sentAtTick = now, d.sent
	known := min(cmp.Or(p.limit, p.deviceMTU), p.deviceMTU)
	if p.rounds > 1 && p.largestAcked >= known {
		p.loss.start(now)
	}
	if p.rounds == maxMTUProbeRounds || (p.rounds > 0 && p.largestAcked >= known) {
		if p.largestAcked > 0 { // else the path is lost, which says nothing of sizes
			p.limit, ended = p.largestAcked, true
		}
		if p.limit == p.deviceMTU {
			p.limit = 0
		}
		p.rounds = 0
	}
	if pings := p.loss.tick(now); pings > 0 {
		return slices.Repeat([]int{known}, pings), ended
	}
	if p.rounds == 0 {
		// Less than a full packet is not lost for its size. A new way was last tried in the year 1.
		since := now.Sub(p.lastProbe)
		due := since >= mtuProbeInterval || (p.burst && since >= mtuProbeBurstDelay)
		if !due || d.sent-p.sentAtProbe < int64(p.deviceMTU) {
			return nil, ended
		}
		p.lastProbe, p.sentAtProbe, p.largestAcked, p.burst = now, d.sent, 0, false
	}
	p.rounds++
	ping = []int{p.deviceMTU}
	for _, size := range mtuProbeSizes {
		if size < p.deviceMTU && (size >= known || p.rounds > 1) {
			ping = append(ping, size)
		}
	}
	return ping, ended
}

// isProbing tells that answers are waited for.
func (p *mtuProber) isProbing() bool { return p.rounds > 0 || p.loss.ticksLeft > 0 }

// onAck notes that a ping of that size arrived.
func (p *mtuProber) onAck(size int) {
	p.largestAcked = max(p.largestAcked, size)
	if size >= min(cmp.Or(p.limit, p.deviceMTU), p.deviceMTU) {
		p.loss.onAck()
	}
}

// setPeerMTU has the kernel send a peer no packet larger than mtu bytes; 0 ends that. The kernel cuts larger ones, or tells
// their sender, which may be a pod. The next trial brings back a route that somebody flushed.
func (v *VPN) setPeerMTU(p Peer, mtu int) error {
	l, err := netlink.LinkByName(v.name)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", v.name, err)
	}
	to := hostRoute(p.Address)
	route := &netlink.Route{LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: &to, MTU: mtu}
	if mtu > 0 {
		err = netlink.RouteReplace(route)
	} else if err = netlink.RouteDel(route); errors.Is(err, unix.ESRCH) {
		err = nil // there was no limit
	}
	if err != nil {
		return fmt.Errorf("limit packets to %s to %d bytes: %w", p.ID, mtu, err)
	}
	return nil
}
