package sim

import (
	"crypto/ed25519"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	libp2pcrypto "github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/roles"
)

// node is one machine: what is on its disk outlives a crash, the rest does not.
type node struct {
	w     *world
	index int
	id    string

	// The machine.
	up       bool
	bootID   int           // counts boots; an event of an earlier life never happens
	fsync    time.Duration // of one write
	skew     time.Duration // of its wall clock
	slow     bool
	bootTime time.Duration

	// On the disk.
	disk disk

	// In memory.
	known             []bool // whom discovery has found
	knownList         []int
	dialling          map[int]bool
	gossip            *gossip
	factVersion       uint32
	stepper           *founding.Stepper
	busyUntil         time.Duration // the disk has not answered yet
	pending           *pendingWrite
	engaged           bool // a founding message or an own offer came up: the machine wants its ticks
	settle            settleState
	enrolling         bool
	server            int // whose follower stream is open, -1: nobody's
	serverBootID      int
	serverSince       time.Duration // when the stream began
	lastReceived      time.Duration // from the server, last
	receiving         int           // entries under way to the disk
	watchingSince     time.Duration // since when it watches the others, own clock
	lastLeaderContact time.Duration // when a coordinator that counts it among its servers last reached it, own clock
	ready             bool
	starting          bool

	bytes [trafficKinds]int64
}

// disk is what a node finds again after a crash.
type disk struct {
	addressBook               []int // whom it was ever connected to
	founding                  []byte
	site                      *site // whose member it is
	appliedIndex              int   // index of the newest entry shown
	incarnations, incarnation int   // how many seats among the voters it has taken, and which one it has, 0: none
	raftIndex                 int   // the log of that seat: index of the newest entry that it has acknowledged
	factVersion               uint32
	dataEpoch                 int // of the Kubernetes data, 0: none
	caHash                    string
}

type pendingWrite struct{ apply func() }

// newNodeID makes peer IDs that are the same in every run.
func newNodeID(index int) string {
	seed := make([]byte, ed25519.SeedSize)
	binary.BigEndian.PutUint64(seed, uint64(index)+1)
	key, err := libp2pcrypto.UnmarshalEd25519PrivateKey(ed25519.NewKeyFromSeed(seed))
	if err != nil {
		panic(err)
	}
	id, err := peer.IDFromPrivateKey(key)
	if err != nil {
		panic(err)
	}
	return id.String()
}

// clock is the node's own, up to an hour off. Only differences of it are ever used, so the day on which the simulation
// begins is any.
func (n *node) clock() time.Duration { return 24*time.Hour + n.w.now + n.skew }

// after lets something happen in this life of the node.
func (n *node) after(d time.Duration, fn func()) {
	bootID := n.bootID
	n.w.after(d, func() {
		if n.up && n.bootID == bootID {
			fn()
		}
	})
}

// every repeats at even intervals from a random moment on, until do says no.
func (n *node) every(d time.Duration, fn func() bool) {
	var again func()
	again = func() {
		if fn() {
			n.after(d, again)
		}
	}
	n.after(n.w.randomDuration(0, d), again)
}

// write makes a change durable and goes on when it is. Until then the node's founding takes no message.
func (n *node) write(apply, then func()) {
	p := &pendingWrite{apply}
	n.pending = p
	n.busyUntil = n.w.now + n.fsync
	n.after(n.fsync, func() {
		apply()
		if n.pending == p {
			n.pending = nil
		}
		then()
	})
}

// powerOn boots the node from its disk.
func (n *node) powerOn() {
	if n.up {
		return
	}
	n.up, n.bootTime = true, n.w.now
	n.bootID++
	n.known, n.knownList, n.dialling = make([]bool, len(n.w.nodes)), nil, map[int]bool{}
	n.engaged, n.enrolling, n.pending, n.busyUntil = false, false, nil, 0
	n.settle = settleState{}
	n.server, n.receiving = -1, 0
	n.ready, n.starting = false, false
	n.factVersion = n.disk.factVersion + 1
	n.disk.factVersion = n.factVersion // on disk before anybody sees it
	n.watchingSince, n.lastLeaderContact = n.clock(), n.clock()
	n.openFounding()
	n.engaged = n.disk.founding != nil
	n.join()
	n.announce(mdnsMinInterval)
	n.every(founding.TickInterval, n.tickFounding)
	n.every(seekInterval, n.seekSite)
	n.every(kubernetesInterval, n.reconcileKubernetes)
	n.every(followInterval, n.follow)
	n.every(redialInterval, n.redial)
}

// openFounding takes part in foundings from where the disk says that the node left off.
func (n *node) openFounding() {
	stepper, err := founding.NewStepper(founding.StepperConfig{
		Self: n.id, Incarnation: fmt.Sprintf("%016x", n.index+1), IsMember: n.disk.site != nil,
		Sign: fakeSign(n.id), Verify: fakeVerify, State: n.disk.founding,
	})
	if err != nil {
		n.w.violate("%s cannot read its own founding: %v", n, err)
		return
	}
	n.stepper = stepper
}

// announce is mDNS: with growing pauses a node says that it is there.
func (n *node) announce(delay time.Duration) {
	n.w.multicast(n.index, mdnsSize, func(to int) { n.w.nodes[to].discover(n.index) })
	n.after(n.w.randomDuration(delay/2, delay), func() { n.announce(min(2*delay, mdnsMaxInterval)) })
}

const (
	mdnsMinInterval = time.Second
	mdnsMaxInterval = time.Minute
	mdnsSize        = 300
)

// powerOff cuts the power. A write that was under way has reached the disk or not; nobody was told in either case.
func (n *node) powerOff() {
	if !n.up {
		return
	}
	if n.pending != nil && n.w.rand.IntN(2) == 0 {
		n.pending.apply()
	}
	n.up, n.gossip, n.stepper = false, nil, nil
	n.w.recordFailure(n.index)
}

// join enters the gossip of the node's site, or of those that have none.
func (n *node) join() {
	label := "founding"
	if n.disk.site != nil {
		label = n.disk.site.id
	}
	n.gossip = newGossip(n, label)
	n.gossip.publish()
}

// discover is having heard of a node and having its address: the two connect, unless they are at it.
func (n *node) discover(other int) {
	if n.known[other] || n.dialling[other] {
		return
	}
	target := n.w.nodes[other]
	delay := n.w.handshake(n.index, other)
	if delay == 0 {
		n.addPeer(other)
		target.addPeer(n.index)
		return
	}
	n.dialling[other] = true
	n.after(delay, func() {
		n.dialling[other] = false
		if target.up && n.w.isConnected(n.index, other) {
			n.addPeer(other)
			target.addPeer(n.index)
		}
	})
}

func (n *node) addPeer(other int) {
	if n.up && !n.known[other] {
		n.known[other] = true
		n.knownList = append(n.knownList, other)
		if !slices.Contains(n.disk.addressBook, other) {
			n.disk.addressBook = append(n.disk.addressBook, other)
		}
	}
}

// redial is the address book: whoever was known before is looked for again.
func (n *node) redial() bool {
	for _, other := range n.disk.addressBook {
		if !n.known[other] && n.w.nodes[other].up && n.w.isConnected(n.index, other) {
			n.discover(other)
		}
	}
	return true
}

const redialInterval = 2 * time.Second // between the dialer's first pause and its longest

// candidates is whom gossip should hold alive.
func (n *node) candidates() []int { return n.knownList }

// publish is a change of the node's own facts.
func (n *node) publish() {
	n.factVersion++
	n.disk.factVersion = n.factVersion
	n.gossip.publish()
}

// notifyChange wakes what looks at facts and members.
func (n *node) notifyChange() {
	n.settle.changed = true
	if s := n.disk.site; s != nil && s.coordinator == n.index {
		s.wake()
	}
}

// String is a node as violations and traces name it.
func (n *node) String() string { return fmt.Sprintf("n%d", n.index+1) }

// state is the ledger as the node's own copy has it.
func (n *node) state() *roles.State {
	if n.disk.site == nil {
		return nil
	}
	return n.disk.site.entries[n.disk.appliedIndex].state
}

// fakeSign stands in for Ed25519.
func fakeSign(id string) func(string, []byte) ([]byte, error) {
	return func(context string, msg []byte) ([]byte, error) { return fakeSignature(id, context, msg), nil }
}

func fakeSignature(id, context string, msg []byte) []byte {
	h := uint64(14695981039346656037) // FNV-1a
	for _, part := range [...]string{id, context} {
		for i := range len(part) {
			h = (h ^ uint64(part[i])) * 1099511628211
		}
	}
	for _, b := range msg {
		h = (h ^ uint64(b)) * 1099511628211
	}
	signature := make([]byte, 64) // as long as a real one
	binary.BigEndian.PutUint64(signature, h)
	return signature
}

func fakeVerify(id peer.ID, context string, msg, sig []byte) error {
	if string(sig) != string(fakeSignature(id.String(), context, msg)) {
		return fmt.Errorf("bad signature")
	}
	return nil
}
