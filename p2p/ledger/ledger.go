package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

// Host is the part of *p2p.Host that a ledger uses.
type Host interface {
	ID() peer.ID
	Handle(proto protocol.ID, need p2p.Access, fn func(s network.Stream))
	RemoveHandler(proto protocol.ID)
	Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
	Peers() []p2p.Peer
	Pending() *p2p.PendingList
	SendOnLink(packet []byte) error
	ListenOnLink(ctx context.Context, receive func(packet []byte)) (stop func(), err error)
}

var _ Host = (*p2p.Host)(nil)

// Site identifies a ledger by site ID and generation.
type Site = generations.Site

// Config configures a [Ledger]. Dir, Identity and Host are required.
type Config struct {
	// Dir holds all ledger state, including Raft's. It must only be wiped together with the identity.
	Dir      string
	Identity *identity.Identity
	Host     Host
	Log      *slog.Logger // nil: slog.Default
	Timing   Timing       // zero: DefaultTiming
	Repairs  repair.Journal

	// CheckJoin returns an error if the site must not grow now, although its policy admits the joining node. It runs on
	// the contacted node and again on the coordinator, but not for a node that an admin approved by its ID or that comes
	// from a merged site. The error is sent to the node as the reason. It may be nil.
	CheckJoin func() error

	// AdmittedBy is the peer through which this node has just enrolled, if any. While it is connected, only it may supply
	// the first copy of the ledger, because any pending machine can claim to belong to the site.
	AdmittedBy peer.ID

	// IsDiskHung reports whether this node should leave the decisions to the other masters. It may be nil.
	IsDiskHung func() bool

	// SSHKeys returns the keys in this node's configuration that may confirm a recovery. It may be nil.
	SSHKeys func() []ssh.PublicKey

	disk      replica.Disk            // tests inject disk faults
	afterStep func(name string) error // tests inject power cuts
}

// withDefaults returns c with defaults for its unset fields.
func (c Config) withDefaults() Config {
	c.Log, c.Timing = cmp.Or(c.Log, slog.Default()), cmp.Or(c.Timing, DefaultTiming())
	if c.disk == nil {
		c.disk = replica.OSDisk{}
	}
	return c
}

// stepDone calls the afterStep hook once a step has been persisted.
func (c Config) stepDone(step string) error {
	if c.afterStep == nil {
		return nil
	}
	return c.afterStep(step)
}

// Ledger is this node's replica of the site state and its part in consensus. It owns the lifecycle of the embedded
// components. It is safe for concurrent use.
type Ledger struct {
	*local        // the local replica
	*raftNode     // the Raft voter, if this node is one
	*peerSet      // the voters and other reachable peers
	*followClient // keeps the replica up to date
	*proposer     // submits proposals to the coordinator
	*merger       // this site's merge state
	*mergeRPC     // RPCs between two sites that share a token
	*enroller     // admits nodes
	*surveyor     // queries the state of other replicas
}

// Found starts the ledger of a new site on one of its initial nodes. The masters in the certificate bootstrap Raft with
// identical configurations, and the other nodes replicate from them. Found is idempotent: after a power cut, call it
// again or call [Open]. The site exists only once the ledger contains its first entry, the genesis record.
func Found(cfg Config, cert founding.Certificate) (*Ledger, error) {
	m, err := foundingMeta(cfg, cert)
	if err != nil {
		return nil, fmt.Errorf("bootstrap site %q: %w", cert.Genesis.Site, err)
	}
	return create(cfg, m)
}

// Join starts the ledger of a newly enrolled node, as a follower with an empty replica.
func Join(cfg Config, site Site) (*Ledger, error) {
	if !site.HasValidID() {
		return nil, fmt.Errorf("join %v: invalid site ID", site)
	}
	return create(cfg, meta{Version: metaVersion, Site: site, Self: cfg.Identity.ID().String()})
}

// Open starts the ledger that is on disk, and repairs damaged files. It returns ErrNoLedger if there is none, and a
// *durable.CorruptError if too much is lost. Open needs no other node, and committed state is readable immediately
// unless [Ledger.IsRebuilding].
func Open(cfg Config) (*Ledger, error) {
	// Remove the remains of an interrupted Move, or the old ledger after a completed one.
	if err := os.RemoveAll(cfg.Dir + nextSuffix); err != nil {
		return nil, fmt.Errorf("open ledger: %w", err)
	}
	m, err := readMeta(cfg.Dir)
	if err != nil {
		return nil, err
	}
	return start(cfg, m)
}

// create writes m, unless the directory already holds that ledger, and starts it.
func create(cfg Config, m meta) (*Ledger, error) {
	old, err := readMeta(cfg.Dir)
	switch {
	case errors.Is(err, ErrNoLedger):
	case err != nil:
		return nil, err
	case old.Site.ID != m.Site.ID:
		return nil, fmt.Errorf("start ledger: %s holds %v, not %v", cfg.Dir, old.Site, m.Site)
	case old.Site.Generation > m.Site.Generation:
		return nil, fmt.Errorf("start ledger: %s holds generation %s, newer than %s",
			cfg.Dir, generations.Format(old.Site.Generation), generations.Format(m.Site.Generation))
	case old.Site.Generation < m.Site.Generation:
		return nil, fmt.Errorf("start ledger: %s holds generation %s; wipe it before joining generation %s",
			cfg.Dir, generations.Format(old.Site.Generation), generations.Format(m.Site.Generation))
	default:
		return start(cfg, old)
	}
	if err := os.MkdirAll(dataDir(cfg.Dir, m.Site), 0o700); err != nil {
		return nil, fmt.Errorf("start ledger: %w", err)
	}
	if err := writeMeta(cfg.Dir, m); err != nil {
		return nil, err
	}
	return start(cfg, m)
}

func start(cfg Config, m meta) (*Ledger, error) {
	if self := cfg.Identity.ID().String(); m.Self != self {
		return nil, &durable.CorruptError{
			File:   filepath.Join(cfg.Dir, metaFile),
			Reason: fmt.Sprintf("ledger belongs to node %s, but this node is %s", m.Self, self),
		}
	}
	cfg = cfg.withDefaults()
	own, err := openLocal(cfg, m)
	if err != nil {
		return nil, fmt.Errorf("open ledger: %w", err)
	}
	l := &Ledger{local: own, raftNode: &raftNode{local: own, superseded: m.Superseded}}
	if m.Voter && m.Superseded == 0 {
		switch err := l.raftNode.open(m); {
		case errors.Is(err, syscall.ENOSPC):
			cfg.Log.Error("disk is full, not participating in Raft until space is available", "error", err)
			own.tasks.Go(l.raftNode.retryStartVoter)
		case errors.Is(err, repair.ErrLimit): // workloads need only the replica, and SetVoter reports the error
			cfg.Log.Error("not participating in Raft", "error", err)
		case err != nil:
			return nil, errors.Join(fmt.Errorf("open ledger: %w", err), l.raftNode.close(), own.close())
		}
	}
	l.peerSet = &peerSet{local: own, raftNode: l.raftNode}
	l.followClient = &followClient{local: own, raftNode: l.raftNode, peers: l.peerSet}
	followers := &followServer{own, l.raftNode, l.followClient, p2p.NewLimiter(maxFollowers, maxStreamsPerFollower)}
	lead := &leader{local: own, raftNode: l.raftNode}
	l.proposer = &proposer{own, l.raftNode, l.peerSet, l.followClient, lead}
	l.merger = &merger{own, l.peerSet, l.proposer}
	l.mergeRPC = &mergeRPC{own, l.raftNode, l.followClient, lead, l.merger}
	batcher := &enrolBatcher{tasks: own.tasks, propose: l.Propose, isCoordinator: l.IsCoordinator}
	l.enroller = &enroller{own, l.raftNode, l.followClient, l.merger, newEnrolLimiter(), batcher, newLinkVerifier()}
	l.surveyor = &surveyor{local: own, peers: l.peerSet, followers: followers}

	own.tasks.Go(func() { l.followClient.run(own.tasks.Ctx) })
	own.tasks.Go(func() { l.persistAnchor(own.tasks.Ctx) })
	serve, attempt := own.tasks.serve, cfg.Timing.ProposeAttemptTimeout
	cfg.Host.Handle(protocolPropose, p2p.AccessMember,
		serve(withTimeout(attempt, rpcHandler(own.tasks, l.handlePropose, retryLater(busyReason)))))
	cfg.Host.Handle(protocolFollow, p2p.AccessMember, serve(followers.serve))
	cfg.Host.Handle(protocolEnrol, p2p.AccessBootstrap, // a peer with a rotated token may have an approval
		serve(withTimeout(enrolTimeout, l.serveEnrol)))
	cfg.Host.Handle(protocolSync, p2p.AccessMember,
		serve(withTimeout(attempt, rpcHandler(own.tasks, l.handleSync, syncResponse{Version: 1, RetryReason: busyReason}))))
	cfg.Host.Handle(protocolMerge, p2p.AccessAdmitted,
		serve(withTimeout(enrolTimeout, rpcHandler(own.tasks, l.handleMerge, mergeResponse{Version: 1, RetryReason: busyReason}))))
	return l, nil
}

// Close stops replication and voting, and waits for all goroutines to exit.
func (l *Ledger) Close() error {
	if !l.tasks.Stop() {
		return nil
	}
	for _, p := range []protocol.ID{protocolPropose, protocolFollow, protocolEnrol, protocolSync, protocolMerge} {
		l.cfg.Host.RemoveHandler(p)
	}
	err := l.raftNode.close()
	l.tasks.Wait()
	return errors.Join(err, l.local.close())
}

// IsBootstrappedBy reports whether this node started the ledger as one of the initial members of g. A node may hold the
// certificate of another bootstrap: that of a merged site, or one that a token holder obtained before the node joined.
func (l *Ledger) IsBootstrappedBy(g founding.Genesis) bool {
	return l.genesis != nil && l.genesis.Digest() == g.Digest()
}
