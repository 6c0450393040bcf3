package membership

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/facts"
)

const (
	// Each node retransmits a new fact factRetransmitMult * ceil(log10(N+1)) times. memberlist's default is 4; the
	// digest comparison at each join catches the rare miss.
	factRetransmitMult = 3

	// factInboxSize bounds the received facts that await verification. Dropped facts are pulled after the next digest
	// comparison.
	factInboxSize = 128

	// pullQueueSize bounds the queued pulls; any more wait for the next digest comparison. maxListed bounds the nodes
	// that one pull request may name; a node that lacks more facts than that pulls all of them.
	pullQueueSize = 1024
	maxListed     = 64
	// pullWorkers is the number of concurrent outgoing pulls, so that one unresponsive peer does not block the rest.
	// maxServedPulls and maxServedPullsPerPeer bound incoming pulls.
	pullWorkers           = 4
	maxServedPulls        = 64
	maxServedPullsPerPeer = 2 * pullWorkers

	digestFormat = 1
)

var errBadDigest = errors.New("invalid fact digest")

// factExchange distributes facts. A new fact is piggybacked on gossip. In a full state sync, nodes exchange only
// digests and each pulls what it lacks. Because gossip can miss a node, each ping ack carries a hash of the digest, and
// a mismatch triggers a pull.
type factExchange struct {
	*p2p.TaskGroup

	host    Host
	router  router
	facts   *facts.Store
	log     *slog.Logger
	proto   protocol.ID
	timing  Timing
	queue   *memberlist.TransmitLimitedQueue
	gossip  *activity    // told of each addition to queue
	size    atomic.Int64 // number of nodes, for queue
	inbox   chan facts.Fact
	pulls   chan pullRequest
	limiter *p2p.Limiter // for incoming pulls

	mu         sync.Mutex
	lastChange time.Time // when a fact last changed
}

// pullRequest is a request for a peer's facts that are newer than versions.
type pullRequest struct {
	from     peer.ID
	versions map[peer.ID]uint64
	all      bool // all nodes, not only those in versions
}

// The first byte of a pull is its kind. The rest is a digest.
const (
	pullListed = 1
	pullAll    = 2
)

func newFactExchange(cfg Config, gossip *activity) *factExchange {
	x := &factExchange{
		TaskGroup: p2p.NewTaskGroup(context.Background()),
		host:      cfg.Host, router: router{cfg}, facts: cfg.Facts, log: cfg.Log, timing: cfg.Timing,
		proto:   protocol.ID("/muster/facts/1/" + cfg.Label),
		gossip:  gossip,
		inbox:   make(chan facts.Fact, factInboxSize),
		pulls:   make(chan pullRequest, pullQueueSize),
		limiter: p2p.NewLimiter(maxServedPulls, maxServedPullsPerPeer),
	}
	x.queue = &memberlist.TransmitLimitedQueue{
		RetransmitMult: factRetransmitMult, NumNodes: func() int { return int(x.size.Load()) },
	}
	cfg.Host.Handle(x.proto, cfg.Access, x.WrapHandler(x.servePull))
	x.Go(x.watch)
	x.Go(x.receiveLoop)
	for range pullWorkers {
		x.Go(x.pullLoop)
	}
	return x
}

func (x *factExchange) close() {
	x.host.RemoveHandler(x.proto)
	x.Stop()
	x.Wait()
}

// watch broadcasts this node's fact when it changes, logs identity conflicts, and flushes the store.
func (x *factExchange) watch() {
	flush := time.NewTicker(x.timing.FlushInterval)
	defer flush.Stop()
	var broadcastVersion uint64
	reported := make(map[peer.ID]bool)
	for {
		changed := x.facts.Changed()
		x.mu.Lock()
		x.lastChange = time.Now()
		x.mu.Unlock()
		if own, ok := x.facts.Get(x.host.ID()); ok && own.Version > broadcastVersion {
			broadcastVersion = own.Version
			x.broadcast(own)
		}
		conflicts := x.facts.Conflicts()
		maps.DeleteFunc(reported, func(id peer.ID, _ bool) bool { return !slices.Contains(conflicts, id) })
		for _, id := range conflicts {
			if !reported[id] {
				reported[id] = true
				x.log.Error(
					"two machines share one identity, which is excluded from role assignment until one is wiped",
					"peer", id.String())
			}
		}
		if !x.waitForChange(changed, flush.C) {
			return
		}
	}
}

// waitForChange flushes the store periodically until it changes. It returns false on shutdown.
func (x *factExchange) waitForChange(changed <-chan struct{}, flush <-chan time.Time) bool {
	for {
		select {
		case <-x.Ctx.Done():
			return false
		case <-changed:
			return true
		case <-flush:
			if err := x.facts.Flush(); err != nil {
				x.log.Warn("failed to save fact cache", "error", err)
			}
		}
	}
}

func (x *factExchange) broadcast(f facts.Fact) {
	raw, err := f.MarshalBinary()
	if err != nil {
		x.log.Warn("failed to broadcast fact", "peer", f.ID.String(), "error", err)
		return
	}
	x.queue.QueueBroadcast(factBroadcast{f.ID, raw})
	x.gossip.record()
}

// receiveLoop merges the facts received by gossip. One goroutine is enough: verifying a signature costs less than lock
// contention would.
func (x *factExchange) receiveLoop() {
	for {
		select {
		case <-x.Ctx.Done():
			return
		case f := <-x.inbox:
			if x.merge(f) {
				x.broadcast(f)
			}
		}
	}
}

func (x *factExchange) merge(f facts.Fact) (newer bool) {
	newer, err := x.facts.Merge(f)
	if err != nil {
		x.log.Debug("rejected fact", "peer", f.ID.String(), "error", err)
	}
	return newer && err == nil && f.ID != x.host.ID()
}

func (x *factExchange) pullLoop() {
	for {
		select {
		case <-x.Ctx.Done():
			return
		case p := <-x.pulls:
			if err := x.pull(p); err != nil && x.Ctx.Err() == nil {
				x.log.Debug("failed to pull facts", "peer", p.from.String(), "error", err)
			}
		}
	}
}

func (x *factExchange) pull(p pullRequest) error {
	kind, expect := byte(pullAll), facts.MaxFacts
	if p.all {
		p.versions = x.facts.Versions()
	} else {
		for id, held := range p.versions {
			if own, ok := x.facts.Get(id); ok && own.Version > held {
				delete(p.versions, id) // arrived in the meantime
			}
		}
		if kind, expect = pullListed, len(p.versions); expect == 0 {
			return nil
		}
	}
	ctx, cancel := context.WithTimeout(x.Ctx, x.timing.StreamTimeout)
	defer cancel()
	s, err := x.host.Open(ctx, x.router.syncPeerFor(p.from), x.proto)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	defer func() { _ = s.Reset() }() // nothing more will be read
	if err := wire.WriteBlock(s, append([]byte{kind}, encodeDigest(x.host.ID(), p.versions)...)); err != nil {
		return fmt.Errorf("send pull request: %w", err)
	}
	r := bufio.NewReader(s)
	for range expect {
		raw, err := wire.ReadBlock(r, facts.MaxEncodedSize)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read pull response: %w", err)
		}
		var f facts.Fact
		if err := f.UnmarshalBinary(raw); err != nil {
			return fmt.Errorf("decode fact: %w", err)
		}
		// Rebroadcast an update only if we missed it during a partition, because other nodes then missed it too. Other
		// cases need no rebroadcast: a node that is new to us has announced itself, and if gossip merely skipped us,
		// the others already have the update.
		if x.merge(f) && !p.all && p.versions[f.ID] > 0 {
			x.broadcast(f)
		}
	}
	return nil
}

// servePull responds to a pull with the facts that are newer than the peer's.
func (x *factExchange) servePull(s network.Stream) {
	release, ok := x.limiter.Acquire(s.Conn().RemotePeer())
	if !ok {
		_ = s.Reset()
		return
	}
	defer release()
	ctx, cancel := context.WithTimeout(x.Ctx, x.timing.StreamTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	if err := x.writeNewerFacts(s); err != nil {
		x.log.Debug("failed to serve fact pull", "peer", s.Conn().RemotePeer().String(), "error", err)
		_ = s.Reset()
		return
	}
	_ = s.Close() // on error, the peer pulls again
}

func (x *factExchange) writeNewerFacts(s io.ReadWriter) error {
	raw, err := wire.ReadBlock(bufio.NewReader(s), 1+maxDigestSize)
	if err != nil {
		return err
	}
	if len(raw) == 0 || (raw[0] != pullListed && raw[0] != pullAll) {
		return fmt.Errorf("%w: unknown pull type", errBadDigest)
	}
	_, held, err := decodeDigest(raw[1:])
	if err != nil {
		return err
	}
	w := bufio.NewWriter(s)
	digest := x.facts.Digest()
	for _, f := range x.facts.All() {
		version, listed := held[f.ID]
		if raw[0] == pullAll {
			_, listed = digest[f.ID]
		}
		if f.Version <= version || !listed {
			continue
		}
		raw, err := f.MarshalBinary()
		if err != nil {
			return err
		}
		if err := wire.WriteBlock(w, raw); err != nil {
			return err
		}
	}
	return w.Flush()
}

// compareDigest queues a pull for the facts that are newer in a peer's digest.
func (x *factExchange) compareDigest(digest []byte) {
	from, remote, err := decodeDigest(digest)
	if err != nil {
		x.log.Debug("rejected fact digest", "error", err)
		return
	}
	p := pullRequest{from: from, versions: make(map[peer.ID]uint64)}
	local := x.facts.Versions()
	for id, version := range remote {
		if version > local[id] {
			p.versions[id] = local[id]
		}
	}
	if len(p.versions) > maxListed {
		p = pullRequest{from: from, all: true}
	}
	x.enqueuePull(p)
}

// pullOwnFact pulls a node's fact from the node itself when it joins or returns. This node may have missed the gossip,
// and the next state sync may be far off. For an indirect peer it relies on gossip and pings instead.
func (x *factExchange) pullOwnFact(id peer.ID) {
	if x.router.isIndirect(id) {
		return
	}
	held, _ := x.facts.Get(id)
	x.enqueuePull(pullRequest{from: id, versions: map[peer.ID]uint64{id: held.Version}})
}

func (x *factExchange) enqueuePull(p pullRequest) {
	if empty := !p.all && len(p.versions) == 0; empty || p.from == x.host.ID() {
		return
	}
	select {
	case x.pulls <- p:
	default: // retried after the next digest comparison
	}
}

// factBroadcast is a queued fact. A newer fact of the same node replaces it.
type factBroadcast struct {
	id  peer.ID
	raw []byte
}

func (b factBroadcast) Name() string    { return string(b.id) }
func (b factBroadcast) Message() []byte { return b.raw }
func (b factBroadcast) Finished()       {}
func (b factBroadcast) Invalidates(other memberlist.Broadcast) bool {
	o, ok := other.(factBroadcast)
	return ok && o.id == b.id
}

// gossipDelegate adapts factExchange to memberlist's callbacks, which must not block.
type gossipDelegate struct {
	x    *factExchange
	meta func() []byte
}

func (d gossipDelegate) NodeMeta(int) []byte { return d.meta() }

func (d gossipDelegate) NotifyMsg(raw []byte) {
	var f facts.Fact
	if err := f.UnmarshalBinary(raw); err != nil {
		d.x.log.Debug("rejected fact", "error", err)
		return
	}
	select {
	case d.x.inbox <- f:
	default: // pulled after the next digest comparison
	}
}

func (d gossipDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.x.queue.GetBroadcasts(overhead, limit)
}

func (d gossipDelegate) LocalState(bool) []byte {
	return encodeDigest(d.x.host.ID(), d.x.facts.Digest())
}

func (d gossipDelegate) MergeRemoteState(raw []byte, _ bool) { d.x.compareDigest(raw) }

// factSettleDelay is how long gossip may take to converge before a digest mismatch triggers a pull.
const factSettleDelay = 2 * time.Second

// AckPayload implements [memberlist.PingDelegate].
func (d gossipDelegate) AckPayload() []byte { return digestHash(d.x.facts.Digest()) }

// NotifyPingComplete implements [memberlist.PingDelegate].
func (d gossipDelegate) NotifyPingComplete(other *memberlist.Node, _ time.Duration, payload []byte) {
	x := d.x
	id, err := peer.Decode(other.Name)
	if err != nil || len(payload) == 0 || bytes.Equal(payload, digestHash(x.facts.Digest())) {
		return
	}
	x.mu.Lock()
	settled := time.Since(x.lastChange) > factSettleDelay
	x.mu.Unlock()
	if settled {
		x.enqueuePull(pullRequest{from: id, all: true})
	}
}

// digestHash returns a short hash, because every ping ack carries it. A collision only delays a pull until the next
// digest comparison.
func digestHash(versions map[peer.ID]uint64) []byte {
	h := sha256.New()
	for _, id := range slices.Sorted(maps.Keys(versions)) {
		h.Write(binary.BigEndian.AppendUint64([]byte(id), versions[id]))
	}
	return h.Sum(nil)[:8]
}

// maxIDSize bounds a peer ID on the wire, in bytes.
const maxIDSize = 64

// maxDigestSize bounds an encoded digest, in bytes.
const maxDigestSize = 1 + (facts.MaxFacts+1)*(maxIDSize+2+binary.MaxVarintLen64)

// encodeDigest encodes a digest: format 1, the sender's peer ID, then each fact's peer ID and version. IDs are
// length-prefixed; lengths and versions are unsigned varints.
func encodeDigest(from peer.ID, versions map[peer.ID]uint64) []byte {
	out := wire.AppendBytes([]byte{digestFormat}, string(from))
	for id, version := range versions {
		out = binary.AppendUvarint(wire.AppendBytes(out, string(id)), version)
	}
	return out
}

func decodeDigest(raw []byte) (from peer.ID, versions map[peer.ID]uint64, err error) {
	r := wire.Reader{Rest: raw}
	if len(raw) > maxDigestSize || r.Byte() != digestFormat {
		return "", nil, fmt.Errorf("%w: unknown format or invalid size (%d bytes)", errBadDigest, len(raw))
	}
	readID := func() peer.ID {
		id, err := peer.IDFromBytes(r.Bytes("peer ID", maxIDSize))
		if err != nil {
			r.Fail(err)
		}
		return id
	}
	from, versions = readID(), make(map[peer.ID]uint64)
	for len(r.Rest) > 0 {
		if len(versions) >= facts.MaxFacts {
			r.Fail(fmt.Errorf("more than %d facts", facts.MaxFacts))
			break
		}
		id := readID()
		versions[id] = r.Uint()
	}
	if r.Err != nil {
		return "", nil, fmt.Errorf("%w: %w", errBadDigest, r.Err)
	}
	return from, versions, nil
}
