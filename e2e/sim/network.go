package sim

import "time"

// traffic is a category of network traffic.
type traffic int

const (
	trafficGossip traffic = iota
	trafficFounding
	trafficLedger
	trafficKinds
)

// network models delay, loss and partitions between nodes.
type network struct {
	delay    time.Duration // per packet, scaled randomly by 0.5 to 2
	loss     float64       // of packets, 0 to 1
	group    []int         // nodes of different groups do not reach each other
	cutLinks map[link]bool // directed links that are down
}

type link struct{ from, to int }

// canReach reports whether packets currently get from one node to another.
func (w *world) canReach(from, to int) bool {
	return from == to || w.net.group[from] == w.net.group[to] && !w.net.cutLinks[link{from, to}]
}

func (w *world) isConnected(a, b int) bool { return w.canReach(a, b) && w.canReach(b, a) }

func (w *world) latency(from, to int) time.Duration {
	return w.scaleDelay(from, to, time.Duration((0.5+1.5*w.rand.Float64())*float64(w.net.delay)))
}

// slowFactor is how much longer everything takes on a slow node.
const slowFactor = 10

// scaleDelay returns d, multiplied by slowFactor if either node is slow.
func (w *world) scaleDelay(a, b int, d time.Duration) time.Duration {
	if w.nodes[a].slow || w.nodes[b].slow {
		return slowFactor * d
	}
	return d
}

// handshake returns how long two nodes take to connect.
func (w *world) handshake(a, b int) time.Duration {
	if w.cfg.IndirectPairs > 0 && float64(hashVersion(min(a, b), uint32(max(a, b)))%1000) < 1000*w.cfg.IndirectPairs {
		return w.randomDuration(10*time.Second, time.Minute)
	}
	return w.scaleDelay(a, b, w.randomDuration(0, w.cfg.Handshake))
}

// retransmitTimeout is the initial retransmission timeout of QUIC and TCP on a LAN.
const retransmitTimeout = 200 * time.Millisecond

// send sends one message over a stream. Lost packets are retransmitted a limited number of times, and acknowledgements
// need the reverse path. The message is dropped if either node reboots before it arrives.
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

// multicast sends an mDNS datagram to all reachable nodes.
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
