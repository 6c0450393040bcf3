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

// node is one machine. Only its disk survives a crash.
type node struct {
	w     *world
	index int
	id    string

	// Hardware.
	up       bool
	bootID   int           // incremented on boot; events of earlier boots are dropped
	fsync    time.Duration // of one write
	skew     time.Duration // of its wall clock
	slow     bool
	bootTime time.Duration

	// Persistent state.
	disk disk

	// Volatile state.
	known             []bool // peers that discovery has found
	knownList         []int
	dialling          map[int]bool
	crowd             crowd
	gossip            *gossip
	factVersion       uint32
	stepper           *founding.Stepper
	busyUntil         time.Duration // a disk write is pending until then
	pending           *pendingWrite
	engaged           bool // bootstrap has begun, so the state machine needs ticks
	settle            settleState
	enrolling         bool
	server            int // source of the follower stream; -1: none
	serverBootID      int
	serverSince       time.Duration // when the stream began
	lastReceived      time.Duration // last message from the server
	receiving         int           // highest index in flight to the disk
	watchingSince     time.Duration // when it started observing peers, on its own clock
	lastLeaderContact time.Duration // last contact from a leader that lists it as a server, on its own clock
	ready             bool
	starting          bool

	bytes [trafficKinds]int64
}

// disk is the state that survives a crash.
type disk struct {
	addressBook               []int // all peers that it ever connected to
	founding                  []byte
	site                      *site // the site that it belongs to
	appliedIndex              int   // index of the newest applied entry
	incarnations, incarnation int   // how often it became a Raft server, and the current number; 0: none
	raftIndex                 int   // newest entry that this incarnation has acknowledged
	factVersion               uint32
	dataEpoch                 int // of the Kubernetes data, 0: none
	caHash                    string
}

type pendingWrite struct{ apply func() }

// newNodeID returns a deterministic peer ID.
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

// clock returns the node's local time, which is skewed by up to an hour. Only differences are used, so the epoch is
// arbitrary.
func (n *node) clock() time.Duration { return 24*time.Hour + n.w.now + n.skew }

// after runs fn after d, unless the node has powered off by then.
func (n *node) after(d time.Duration, fn func()) {
	bootID := n.bootID
	n.w.after(d, func() {
		if n.up && n.bootID == bootID {
			fn()
		}
	})
}

// every runs fn at interval d, with a random phase, until it returns false.
func (n *node) every(d time.Duration, fn func() bool) {
	var again func()
	again = func() {
		if fn() {
			n.after(d, again)
		}
	}
	n.after(n.w.randomDuration(0, d), again)
}

// write simulates a durable write and calls then when it completes. Bootstrap messages are deferred in the meantime.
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
	n.settle, n.crowd = settleState{}, crowd{}
	n.server, n.receiving = -1, 0
	n.ready, n.starting = false, false
	n.factVersion = n.disk.factVersion + 1
	n.disk.factVersion = n.factVersion // persisted before it is published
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
	n.every(seekInterval, n.dialHeard)
}

// openFounding resumes the bootstrap state machine from disk.
func (n *node) openFounding() {
	stepper, err := founding.NewStepper(founding.StepperConfig{
		Self: n.id, Incarnation: fmt.Sprintf("%016x", n.index+1), IsMember: n.disk.site != nil,
		Sign: fakeSign(n.id), Verify: fakeVerify, State: n.disk.founding,
	})
	if err != nil {
		n.w.violate("%s cannot load its bootstrap state: %v", n, err)
		return
	}
	n.stepper = stepper
}

// announce sends mDNS announcements with exponential backoff.
func (n *node) announce(delay time.Duration) {
	n.w.multicast(n.index, mdnsSize, func(to int) { n.w.nodes[to].hear(n.index) })
	n.after(n.w.randomDuration(delay/2, delay), func() { n.announce(min(2*delay, mdnsMaxInterval)) })
}

const (
	mdnsMinInterval = time.Second
	mdnsMaxInterval = time.Minute
	mdnsSize        = 300
)

// powerOff cuts the power. A pending write may or may not reach the disk, and is never acknowledged.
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

// join joins the gossip pool of the node's site, or the pool of nodes without a site.
func (n *node) join() {
	label := "founding"
	if n.disk.site != nil {
		label = n.disk.site.id
	}
	n.gossip = newGossip(n, label)
	n.gossip.publish()
}

// discover connects to a discovered node, unless it is already connected or being dialled.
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
		n.known[other], n.settle.changed = true, true
		n.crowd.add(n, other)
		n.knownList = append(n.knownList, other)
		if !slices.Contains(n.disk.addressBook, other) {
			n.disk.addressBook = append(n.disk.addressBook, other)
		}
	}
}

// redial reconnects to the peers in the address book.
func (n *node) redial() bool {
	for _, other := range n.disk.addressBook {
		if !n.known[other] && n.w.nodes[other].up && n.w.isConnected(n.index, other) {
			n.hear(other)
		}
	}
	return true
}

const redialInterval = 2 * time.Second // between the dialer's minimum and maximum backoff

// candidates returns the peers that should be alive in gossip.
func (n *node) candidates() []int {
	if n.isCrowded() {
		return nil
	}
	return n.knownList
}

// publish publishes a new version of the node's facts.
func (n *node) publish() {
	n.factVersion++
	n.disk.factVersion = n.factVersion
	n.gossip.publish()
}

// notifyChange wakes the consumers of facts and membership.
func (n *node) notifyChange() {
	n.settle.changed = true
	if s := n.disk.site; s != nil && s.coordinator == n.index {
		s.wake()
	}
}

// String returns the node's name in violations and traces.
func (n *node) String() string { return fmt.Sprintf("n%d", n.index+1) }

// state returns the state in the node's replica of the ledger.
func (n *node) state() *roles.State {
	if n.disk.site == nil {
		return nil
	}
	return n.disk.site.entries[n.disk.appliedIndex].state
}

// fakeSign is a fast substitute for Ed25519.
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
