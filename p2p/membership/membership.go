package membership

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
)

// ErrClosed is returned by calls on a closed [Membership].
var ErrClosed = errors.New("membership is closed")

// Status is what gossip says about a node.
type Status int

const (
	Alive Status = iota // or suspect: memberlist keeps its suspicions to itself, and a suspect may yet refute
	Dead                // did not answer, nor anybody on its behalf
	Left                // said goodbye
)

func (s Status) String() string {
	switch s {
	case Alive:
		return "alive"
	case Dead:
		return "dead"
	case Left:
		return "left"
	}
	return fmt.Sprintf("MemberStatus(%d)", int(s))
}

// Member is a node as gossip sees it, and this node itself: one that answers
// this node is alive, whatever is said about it, as news of a death is anybody's
// word. Since is this node's own clock.
type Member struct {
	ID     peer.ID
	Status Status
	Since  time.Time
}

// Host is the part of [p2p.Host] that a membership uses.
type Host interface {
	ID() peer.ID
	Handle(proto protocol.ID, need p2p.Access, fn func(s network.Stream))
	RemoveHandler(proto protocol.ID)
	Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
	Peers() []p2p.Peer
	IsConnected(p peer.ID) bool // it is connected
	Changed() <-chan struct{}
}

// Config is what a membership is made of. Host, Label and Facts are
// required.
type Config struct {
	Host Host

	// Label is part of every protocol name, so that nodes with different labels
	// have nothing to say to each other: "founding", or site and generation. A
	// host has one membership per label.
	Label  string
	Access p2p.Access
	Facts  *facts.Store

	// Candidates are the nodes to look for; nil means whoever is connected.
	// Those that gossip does not hold alive are tried again for ever, as
	// memberlist on its own never heals a partition. It must not block.
	Candidates func() []peer.ID

	// Topology says whom this node reaches through a hub; nil: nobody. Where no hub
	// helps, RequestConn asks for a connection. Neither must block.
	Topology    func() *p2p.Topology
	RequestConn func(peer.ID)

	Timing Timing       // zero: LANTiming
	Log    *slog.Logger // nil: slog.Default
}

// maxLabel bounds a label, as it is sent whenever a stream is opened.
const maxLabel = 64

func (cfg *Config) complete() error {
	if cfg.Host == nil || cfg.Facts == nil {
		return errors.New("Host and Facts are required")
	}
	if cfg.Topology != nil && cfg.RequestConn == nil {
		return errors.New("with Neighbours, Reach is required")
	}
	if cfg.Label == "" || len(cfg.Label) > maxLabel || strings.ContainsAny(cfg.Label, "/ ") {
		return fmt.Errorf("label %q must have 1 to %d characters, none of them a slash or a space", cfg.Label, maxLabel)
	}
	cfg.Timing = cmp.Or(cfg.Timing, LANTiming())
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	cfg.Log = cfg.Log.With("component", "membership", "label", cfg.Label)
	return nil
}

// leftMeta is what a node says about itself before it leaves; memberlist keeps
// to itself whether a node left or died.
var leftMeta = []byte("left")

// Membership knows which nodes are alive (SWIM with Lifeguard, by
// hashicorp/memberlist over the host's streams) and spreads [facts.Store] among them.
// All methods may be called at the same time.
type Membership struct {
	cfg       Config
	log       *slog.Logger
	transport *gossipTransport
	exchange  *factExchange
	list      *memberlist.Memberlist
	changed   notify.Notifier
	ctx       context.Context // ends at Close
	cancel    context.CancelFunc
	wg        sync.WaitGroup

	listMu sync.Mutex // Leave and Close of memberlist exclude each other
	closed bool

	mu             sync.Mutex
	members        map[peer.ID]Member    // as gossip has it
	reachableSince map[peer.ID]time.Time // since when nodes that gossip calls dead or left answer this one
}

// Join takes part in the gossip among those with the same label, from
// now until [Membership.Close].
func Join(cfg Config) (*Membership, error) {
	if err := cfg.complete(); err != nil {
		return nil, fmt.Errorf("join membership: %w", err)
	}
	m := &Membership{
		cfg: cfg, log: cfg.Log, members: make(map[peer.ID]Member), reachableSince: make(map[peer.ID]time.Time),
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.transport = newGossipTransport(cfg)
	m.exchange = newFactExchange(cfg)

	list, err := memberlist.Create(m.listConfig())
	if err != nil {
		m.cancel()
		_ = m.transport.Shutdown() // memberlist may have done so: it may be done twice
		m.exchange.close()
		return nil, fmt.Errorf("join membership: %w", err)
	}
	m.list = list
	m.wg.Go(m.rejoinLoop)
	m.wg.Go(m.pushPullLoop)
	m.wg.Go(m.announceLoop)
	return m, nil
}

func (m *Membership) listConfig() *memberlist.Config {
	t := m.cfg.Timing
	c := memberlist.DefaultLANConfig()
	c.Name = m.cfg.Host.ID().String()
	c.ProtocolVersion = gossipVersion
	c.Transport = m.transport
	c.RequireNodeNames = true
	c.DisableTcpPings = true // the same path again: no new evidence
	c.ProbeInterval, c.ProbeTimeout = t.ProbeInterval, t.ProbeTimeout
	c.SuspicionMult, c.SuspicionMaxTimeoutMult = t.SuspicionMult, t.SuspicionMaxMult
	c.GossipInterval, c.PushPullInterval = t.GossipInterval, 0 // see pushPullLoop
	c.RetransmitMult = stateRetransmitMult
	c.TCPTimeout = t.StreamTimeout
	c.UDPBufferSize = maxGossipPacket
	c.EnableCompression = false // pings are incompressible names, and an expander is one thing less to attack
	delegate := gossipDelegate{m.exchange, m.meta}
	c.Delegate, c.Ping = delegate, delegate
	c.Events, c.Alive = m, m
	c.Logger = slog.NewLogLogger(m.log.Handler(), slog.LevelDebug) // what matters of it Membership says itself
	return c
}

// stateRetransmitMult is factRetransmitMult for who is alive, which is short and has to arrive in time. Memberlist sends
// news to three random nodes at a time: with 3 of them one node of five misses once in 65 times that a suspect
// has refuted, with memberlist's own 4 once in 200, and calls a healthy node dead, for no ping tells it. With 6
// that is once in 20 000.
const stateRetransmitMult = 6

// Members returns every node that was ever seen since the start, this one
// included, sorted by ID.
func (m *Membership) Members() []Member {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]Member, 0, len(m.members))
	for id, s := range m.members {
		if since, reachable := m.reachableSince[id]; reachable {
			s.Status, s.Since = Alive, since
		}
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b Member) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return out
}

// Alive returns the nodes that are alive, this one included, sorted by ID.
func (m *Membership) Alive() []peer.ID {
	var out []peer.ID
	for _, s := range m.Members() {
		if s.Status == Alive {
			out = append(out, s.ID)
		}
	}
	return out
}

// Changed is closed when the status of a node changes.
func (m *Membership) Changed() <-chan struct{} { return m.changed.Changed() }

// Leave says goodbye, so that nobody waits for this node. It returns when the
// news is on its way, or with the context's end. Close is still needed.
func (m *Membership) Leave(ctx context.Context) error {
	m.transport.leave()
	done := make(chan error, 1)
	m.listMu.Lock()
	if m.closed {
		m.listMu.Unlock()
		return ErrClosed
	}
	m.wg.Go(func() {
		defer m.listMu.Unlock()
		// Twice the time that a message needs to reach its retransmit limit.
		const timeout = 2 * time.Second
		done <- errors.Join(m.list.UpdateNode(timeout), m.list.Leave(timeout))
	})
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("leave membership: %w", err)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("leave membership: %w", ctx.Err())
	}
}

// Close ends this node's part without a goodbye: others will find it dead. A
// probe that memberlist has in hand still waits for its answer, for at most
// a few ProbeIntervals, and touches nothing of ours.
func (m *Membership) Close() error {
	m.mu.Lock()
	m.cancel() // nothing is noted from here on
	m.mu.Unlock()
	m.listMu.Lock()
	if m.closed {
		m.listMu.Unlock()
		return nil
	}
	m.closed = true
	err := m.list.Shutdown()
	m.listMu.Unlock()
	m.wg.Wait()
	m.exchange.close()
	return errors.Join(err, m.cfg.Facts.Flush())
}

// NotifyAlive implements [memberlist.AliveDelegate]: a node is its peer ID, and
// its address follows from that, so nobody can take another's name.
func (m *Membership) NotifyAlive(n *memberlist.Node) error {
	id, err := peer.Decode(n.Name)
	if err != nil {
		return fmt.Errorf("name is not a peer ID: %w", err)
	}
	if !n.Addr.Equal(gossipIP(id)) || n.Port != gossipPort {
		return fmt.Errorf("address %s is not the one of %s", n.Addr, n.Name)
	}
	// A node that claims another version makes memberlist refuse every exchange of state between any two.
	sameProtocol := n.PMin <= gossipVersion && gossipVersion <= n.PMax && n.PCur == gossipVersion
	if !sameProtocol || n.DMin != 0 || n.DCur != 0 {
		return fmt.Errorf("%s claims versions %v of the gossip's protocol",
			n.Name, []uint8{n.PMin, n.PMax, n.PCur, n.DMin, n.DMax, n.DCur})
	}
	if m.exceedsUnknownLimit(id) {
		return fmt.Errorf("%s is no member, and %d others that are none were heard of", n.Name, identity.MaxUnexpected)
	}
	return nil
}

// gossipVersion is memberlist's.
const gossipVersion = memberlist.ProtocolVersion2Compatible

// exceedsUnknownLimit tells whether a node is one too many to be heard of.
func (m *Membership) exceedsUnknownLimit(id peer.ID) bool {
	m.mu.Lock()
	_, seen := m.members[id]
	var held []peer.ID
	if !seen && len(m.members) >= identity.MaxUnexpected {
		held = slices.Collect(maps.Keys(m.members))
	}
	m.mu.Unlock()
	if len(held) == 0 || m.cfg.Candidates == nil {
		return false
	}
	candidates := map[peer.ID]bool{m.cfg.Host.ID(): true}
	for _, candidate := range m.cfg.Candidates() {
		candidates[candidate] = true
	}
	return identity.TooManyUnexpected(id, held, func(id peer.ID) bool { return candidates[id] })
}

// NotifyJoin implements [memberlist.EventDelegate].
func (m *Membership) NotifyJoin(n *memberlist.Node) { m.setStatus(n, Alive) }

// NotifyLeave implements [memberlist.EventDelegate].
func (m *Membership) NotifyLeave(n *memberlist.Node) {
	if bytes.Equal(n.Meta, leftMeta) {
		m.setStatus(n, Left)
		return
	}
	m.setStatus(n, Dead)
}

// NotifyUpdate implements [memberlist.EventDelegate].
func (m *Membership) NotifyUpdate(*memberlist.Node) {}

func (m *Membership) setStatus(n *memberlist.Node, status Status) {
	id, err := peer.Decode(n.Name)
	if err != nil {
		return // NotifyAlive refused it
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		return // memberlist's suspicions outlive its shutdown
	}
	m.members[id] = Member{ID: id, Status: status, Since: time.Now()}
	delete(m.reachableSince, id)
	alive := 0
	for _, s := range m.members {
		if s.Status == Alive {
			alive++
		}
	}
	m.exchange.size.Store(int64(alive))
	if status == Alive {
		m.exchange.pullOwnFact(id)
	}
	m.log.Info("member "+status.String(), "peer", n.Name)
	m.changed.Notify()
}

// recordRejoin notes whether a node that gossip does not hold alive answered this one.
func (m *Membership) recordRejoin(id peer.ID, reachable bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, seen := m.members[id]
	_, before := m.reachableSince[id]
	switch {
	case !seen, s.Status == Alive, m.ctx.Err() != nil, reachable == before:
		return
	case reachable:
		m.reachableSince[id] = time.Now()
		m.log.Info("member answers, though gossip calls it "+s.Status.String(), "peer", id.String())
	default:
		delete(m.reachableSince, id)
		s.Since = time.Now()
		m.members[id] = s
		m.log.Info("member answers no more", "peer", id.String())
	}
	m.changed.Notify()
}

// reachableDead are the nodes that answer although gossip does not hold them alive.
func (m *Membership) reachableDead() []peer.ID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.reachableSince))
}

func (m *Membership) meta() []byte {
	if m.transport.leaving.Load() {
		return leftMeta
	}
	return nil
}

// IsAlive tells whether gossip holds a node alive.
func (m *Membership) IsAlive(id peer.ID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, ok := m.members[id]
	return ok && s.Status == Alive
}
