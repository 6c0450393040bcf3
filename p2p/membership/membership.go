package membership

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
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

// Status is a node's liveness according to gossip.
type Status int

const (
	Alive Status = iota // includes suspects, because they may refute the suspicion
	Dead                // failed both direct and indirect probes
	Left                // left gracefully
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
	return fmt.Sprintf("Status(%d)", int(s))
}

// Member is a node's status as seen by this node. A node that responds to this node is Alive regardless of gossip,
// because any member can declare another dead. The Since field uses the local clock.
type Member struct {
	ID     peer.ID
	Status Status
	Since  time.Time
	// Suspected means that an Alive node has failed some member's probe, and has not refuted that yet. Any member can
	// claim this, so it is only a reason to check.
	Suspected bool

	incarnation uint32 // of the message that last set Suspected
}

// Host is the part of [p2p.Host] that a membership uses.
type Host interface {
	ID() peer.ID
	Handle(proto protocol.ID, need p2p.Access, fn func(s network.Stream))
	RemoveHandler(proto protocol.ID)
	Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
	Peers() []p2p.Peer
	IsConnected(p peer.ID) bool
	Changed() <-chan struct{}
}

// Config configures a [Membership]. Host, Label and Facts are required.
type Config struct {
	Host Host

	// Label is part of every protocol name, so nodes with different labels do not communicate. It is "founding", or the
	// site and generation. A host has one Membership per label.
	Label  string
	Access p2p.Access
	Facts  *facts.Store

	// Candidates returns the nodes to join; nil means all connected peers. Candidates that are not alive are retried
	// indefinitely, because memberlist alone never heals a partition. It must not block.
	Candidates func() []peer.ID

	// Topology returns which peers are reached through a hub; nil means none. RequestSubstitutes requests connections
	// to the first members of the ring, when the hubs are connected but silent. Neither may block.
	Topology           func() *p2p.Topology
	RequestSubstitutes func()

	Timing Timing       // default: LANTiming()
	Log    *slog.Logger // default: slog.Default()
}

// maxLabel bounds a label's length, because it is sent whenever a stream is opened.
const maxLabel = 64

func (cfg *Config) complete() error {
	if cfg.Host == nil || cfg.Facts == nil {
		return errors.New("Host and Facts are required")
	}
	if cfg.Topology != nil && cfg.RequestSubstitutes == nil {
		return errors.New("RequestSubstitutes is required when Topology is set")
	}
	if cfg.Label == "" || len(cfg.Label) > maxLabel || strings.ContainsAny(cfg.Label, "/ ") {
		return fmt.Errorf("label %q must have 1 to %d characters and no slashes or spaces", cfg.Label, maxLabel)
	}
	cfg.Timing = cmp.Or(cfg.Timing, LANTiming())
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	cfg.Log = cfg.Log.With("component", "membership", "label", cfg.Label)
	return nil
}

// leftMeta is the metadata that a node publishes before it leaves, because memberlist does not expose whether a node
// left or died.
var leftMeta = []byte("left")

// Membership tracks which nodes are alive and replicates a [facts.Store] among them. It runs hashicorp/memberlist (SWIM
// with Lifeguard) over the host's streams, and is safe for concurrent use.
type Membership struct {
	cfg       Config
	log       *slog.Logger
	transport *gossipTransport
	exchange  *factExchange
	list      *memberlist.Memberlist
	changed   notify.Notifier
	ctx       context.Context // cancelled by Close
	cancel    context.CancelFunc
	wg        sync.WaitGroup

	listMu sync.Mutex // serializes memberlist's Leave and Shutdown
	closed bool

	mu             sync.Mutex
	members        map[peer.ID]Member    // according to gossip
	reachableSince map[peer.ID]time.Time // nodes that are dead or left in gossip, but respond to us
}

// Join starts gossiping with the nodes that have the same label, until [Membership.Close].
func Join(cfg Config) (*Membership, error) {
	if err := cfg.complete(); err != nil {
		return nil, fmt.Errorf("join membership: %w", err)
	}
	m := &Membership{
		cfg: cfg, log: cfg.Log, members: make(map[peer.ID]Member), reachableSince: make(map[peer.ID]time.Time),
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.transport = newGossipTransport(cfg)
	m.exchange = newFactExchange(cfg, &m.transport.activity)

	list, err := memberlist.Create(m.listConfig())
	if err != nil {
		m.cancel()
		_ = m.transport.Shutdown() // idempotent; memberlist may have called it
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
	c.Transport = suspicionTap{m.transport, m}
	c.RequireNodeNames = true
	c.DisableTcpPings = true // they would use the same path and add no evidence
	c.ProbeInterval, c.ProbeTimeout = t.ProbeInterval, t.ProbeTimeout
	c.SuspicionMult, c.SuspicionMaxTimeoutMult = t.SuspicionMult, t.SuspicionMaxMult
	c.GossipInterval, c.PushPullInterval = t.GossipInterval, 0 // see pushPullLoop
	c.RetransmitMult = stateRetransmitMult
	c.TCPTimeout = t.StreamTimeout
	c.UDPBufferSize = maxGossipPacket
	c.EnableCompression = false // pings are incompressible, and a decompressor adds attack surface
	delegate := gossipDelegate{m.exchange, m.meta}
	c.Delegate = pausingDelegate{
		Delegate: delegate, ctx: m.ctx, activity: &m.transport.activity, linger: t.ProbeInterval,
	}
	c.Ping = delegate
	c.Events, c.Alive = m, m
	c.Logger = slog.NewLogLogger(m.log.Handler(), slog.LevelDebug) // Membership logs the important events itself
	c.Logger.SetOutput(io.MultiWriter(&m.transport.activity, c.Logger.Writer()))
	return c
}

// stateRetransmitMult is the equivalent of factRetransmitMult for liveness messages, which are short and time-critical.
// memberlist gossips to three random nodes at a time. With a multiplier of 3, one node in a site of five misses a
// refutation once in 65 times, and with memberlist's default of 4 once in 200. It then declares a healthy node dead,
// because pings do not correct it. With 6, that happens once in 20,000 times.
const stateRetransmitMult = 6

// Members returns every node seen since Join, including this one, sorted by ID.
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

// Alive returns the nodes that are alive, including this one, sorted by ID.
func (m *Membership) Alive() []peer.ID {
	var out []peer.ID
	for _, s := range m.Members() {
		if s.Status == Alive {
			out = append(out, s.ID)
		}
	}
	return out
}

// PullFact fetches the fact of a connected peer that has the same label, without gossiping with it. It does not block.
func (m *Membership) PullFact(id peer.ID) { m.exchange.pullOwnFact(id) }

// Changed returns a channel that is closed when a node's status changes, or a suspicion begins or ends.
func (m *Membership) Changed() <-chan struct{} { return m.changed.Changed() }

// Leave announces that this node is leaving, so that no peer waits for it. It returns when the message has been sent or
// ctx is done. The caller must still call Close.
func (m *Membership) Leave(ctx context.Context) error {
	m.transport.leave()
	m.transport.activity.record()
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

// Close stops gossiping without announcing it, so peers will detect this node as dead. A pending memberlist probe may
// run for a few more ProbeIntervals, but has no effect on m.
func (m *Membership) Close() error {
	m.mu.Lock()
	m.cancel() // no more status changes are recorded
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

// NotifyAlive implements [memberlist.AliveDelegate]. It requires a node's name to be a peer ID and its address to be
// derived from that, so that no node can take another's name.
func (m *Membership) NotifyAlive(n *memberlist.Node) error {
	id, err := peer.Decode(n.Name)
	if err != nil {
		return fmt.Errorf("name is not a peer ID: %w", err)
	}
	if !n.Addr.Equal(gossipIP(id)) || n.Port != gossipPort {
		return fmt.Errorf("address %s does not match peer %s", n.Addr, n.Name)
	}
	// Reject other protocol versions. A single node that claimed one would make memberlist refuse every state sync in
	// the site.
	sameProtocol := n.PMin <= gossipVersion && gossipVersion <= n.PMax && n.PCur == gossipVersion
	if !sameProtocol || n.DMin != 0 || n.DCur != 0 {
		return fmt.Errorf("%s advertises unsupported gossip protocol versions %v",
			n.Name, []uint8{n.PMin, n.PMax, n.PCur, n.DMin, n.DMax, n.DCur})
	}
	if m.exceedsUnknownLimit(id) {
		return fmt.Errorf("%s is not a member, and the limit of %d unknown peers is reached",
			n.Name, identity.MaxUnexpected)
	}
	return nil
}

// gossipVersion is the memberlist protocol version.
const gossipVersion = memberlist.ProtocolVersion2Compatible

// exceedsUnknownLimit reports whether tracking id would exceed the limit on non-members.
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
		return // NotifyAlive has rejected it
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		return // memberlist's suspicion timers outlive its shutdown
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
	m.transport.activity.record()
	if status == Alive {
		m.exchange.pullOwnFact(id)
	}
	m.log.Info("member "+status.String(), "peer", n.Name)
	m.changed.Notify()
}

// recordRejoin records whether a node that is not alive in gossip responded to this node.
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
		m.log.Info("member is reachable, but gossip reports it as "+s.Status.String(), "peer", id.String())
	default:
		delete(m.reachableSince, id)
		s.Since = time.Now()
		m.members[id] = s
		m.log.Info("member stopped responding", "peer", id.String())
	}
	m.changed.Notify()
}

// reachableDead returns the nodes that respond although they are not alive in gossip.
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

// IsAlive reports whether a node is alive according to gossip.
func (m *Membership) IsAlive(id peer.ID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, ok := m.members[id]
	return ok && s.Status == Alive
}
