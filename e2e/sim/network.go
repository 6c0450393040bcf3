package sim

import "time"

// traffic is what bytes are spent on.
type traffic int

const (
	trafficGossip traffic = iota
	trafficFounding
	trafficLedger
	trafficKinds
)

// network carries messages between nodes, or does not.
type network struct {
	delay    time.Duration // of a packet; each takes between half and twice as long
	loss     float64       // of packets, 0 to 1
	group    []int         // nodes of different groups do not reach each other
	cutLinks map[link]bool // one direction of one link is cut
}

type link struct{ from, to int }

// canReach says whether packets get from one node to another now.
func (w *world) canReach(from, to int) bool {
	return from == to || w.net.group[from] == w.net.group[to] && !w.net.cutLinks[link{from, to}]
}

func (w *world) isConnected(a, b int) bool { return w.canReach(a, b) && w.canReach(b, a) }

func (w *world) latency(from, to int) time.Duration {
	return w.scaleDelay(from, to, time.Duration((0.5+1.5*w.rand.Float64())*float64(w.net.delay)))
}

// slowFactor is how much longer everything takes on a slow node.
const slowFactor = 10

// scaleDelay is how long something takes between two nodes that two others do in d.
func (w *world) scaleDelay(a, b int, d time.Duration) time.Duration {
	if w.nodes[a].slow || w.nodes[b].slow {
		return slowFactor * d
	}
	return d
}

// handshake is how long two nodes take to connect.
func (w *world) handshake(a, b int) time.Duration {
	if w.cfg.IndirectPairs > 0 && float64(hashVersion(min(a, b), uint32(max(a, b)))%1000) < 1000*w.cfg.IndirectPairs {
		return w.randomDuration(10*time.Second, time.Minute)
	}
	return w.scaleDelay(a, b, w.randomDuration(0, w.cfg.Handshake))
}

// retransmitTimeout is how long a sender waits before it says again what was lost: QUIC's and TCP's first timeout on a LAN.
const retransmitTimeout = 200 * time.Millisecond

// send carries one message over a stream: what is lost comes again, later, and after some tries not at all. It needs
// the way back as well, for the acknowledgement. It arrives in the life of both nodes in which it was sent, or never.
func (w *world) send(from, to int, kind traffic, size int, deliver func()) {
	sender, receiver := w.nodes[from], w.nodes[to]
	sender.bytes[kind] += int64(size)
	if !receiver.up || from != to && !sender.known[to] || !w.isConnected(from, to) {
		return
	}
	delay := w.latency(from, to)
	for rto := retransmitTimeout; w.rand.Float64() < w.net.loss; rto *= 2 {
		if rto > 8*retransmitTimeout {
			return
		}
		sender.bytes[kind] += int64(size)
		delay += rto
	}
	sent, received := sender.bootID, receiver.bootID
	w.after(delay, func() {
		if sender.bootID == sent && receiver.up && receiver.bootID == received && w.canReach(from, to) {
			deliver()
		}
	})
}

// multicast carries a datagram to whoever is there: mDNS.
func (w *world) multicast(from int, size int, deliver func(to int)) {
	w.nodes[from].bytes[trafficGossip] += int64(size)
	for to, receiver := range w.nodes {
		if to == from || !receiver.up || receiver.known[from] || !w.canReach(from, to) || w.rand.Float64() < w.net.loss {
			continue
		}
		bootID := receiver.bootID
		w.after(w.latency(from, to), func() {
			if receiver.up && receiver.bootID == bootID {
				deliver(to)
			}
		})
	}
}
