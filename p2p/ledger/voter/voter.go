package voter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/ledger/storage"
)

// logCacheSize is how many log entries are kept in memory, for voters that lag a little.
const logCacheSize = 128

// Voter is a master's Raft node. It is safe for concurrent use.
type Voter struct {
	raft       *client
	ready      chan struct{} // closed when raft is set
	transport  *transport
	layer      *streamLayer
	store      *storage.Store
	stable     *storage.TermStore
	self       raft.ServerID
	timing     Timing
	log        *slog.Logger
	notify     func()
	leadership *leadership
	contacts   *contactTracker
	stop       context.CancelFunc
	wg         sync.WaitGroup

	// proposalLock is held from the check of a proposal until its outcome is known.
	proposalLock chan struct{}
}

// ServerID returns the Raft server ID for a peer and its storage. A voter that lost any of its log or its votes
// returns as a new server.
func ServerID(id peer.ID, incarnation string) raft.ServerID {
	return raft.ServerID(id.String() + "/" + incarnation)
}

// NewServer returns a voter of an initial configuration.
func NewServer(id raft.ServerID) raft.Server {
	return raft.Server{Suffrage: raft.Voter, ID: id, Address: raft.ServerAddress(id)}
}

// PeerOf returns the peer ID in a server ID, or false if it has none.
func PeerOf(id raft.ServerID) (peer.ID, bool) {
	s, _, _ := strings.Cut(string(id), "/")
	p, err := peer.Decode(s)
	return p, err == nil
}

// Config configures a [Voter].
type Config struct {
	Store    *storage.Store // names the server; the voter closes it, also if Open fails
	Host     Host
	Protocol protocol.ID        // includes the site and generation
	Replica  *replica.Replica   // receives committed commands
	IsMaster func(peer.ID) bool // admits Raft streams from masters not yet in the configuration
	Witness  *Witness           // for two-master sites
	Timing   Timing
	Log      *slog.Logger
	Changed  func() // called when the leader or its contacts change; must not block

	// IsDiskHung makes the voter act as if it were partitioned. It may be nil, and must not block. Raft's heartbeats need
	// no disk, so the others would never replace it as leader, or let the tiebreaker stand in (hashicorp/raft#503).
	IsDiskHung func() bool

	// Genesis returns the site's first command, or nil if it is already committed.
	Genesis func() ([]byte, error)
}

// Open starts Raft.
func Open(cfg Config) (_ *Voter, err error) {
	logger := Logger(cfg.Log)
	defer func() {
		if err != nil {
			err = errors.Join(err, cfg.Store.Close())
		}
	}()
	v := &Voter{
		ready:        make(chan struct{}),
		store:        cfg.Store,
		stable:       storage.NewTermStore(cfg.Store, cfg.Log),
		self:         cfg.Store.Extent().Server,
		timing:       cfg.Timing,
		log:          cfg.Log,
		notify:       cfg.Changed,
		contacts:     newContactTracker(),
		proposalLock: make(chan struct{}, 1),
	}
	v.layer = newStreamLayer(cfg.Host, cfg.Protocol, v.hello, func(id peer.ID) bool {
		_, known := findServer(v.Servers(), id)
		return known || cfg.IsMaster(id)
	})
	v.layer.isDiskHung = cfg.IsDiskHung
	v.transport = newTransport(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:  v.layer,
		MaxPool: 2, // one for heartbeats, one for entries
		Timeout: cfg.Timing.RPCTimeout,
		Logger:  logger,
		// The ledger commits one proposal at a time, so pipelining gains nothing, and without it the transport sees
		// every response.
		MaxRPCsInFlight: 1,
	}), cfg)
	defer func() {
		if err != nil {
			v.transport.shutdown()
			err = errors.Join(err, v.transport.Close())
		}
	}()
	conf := cfg.Timing.raftConfig(v.self)
	conf.Logger = logger
	logs, err := raft.NewLogCache(logCacheSize, cfg.Store)
	if err != nil {
		return nil, fmt.Errorf("open Raft log: %w", err)
	}
	r, err := raft.NewRaft(conf, fsm{cfg.Replica}, logs, v.stable, cfg.Store, v.transport)
	if err != nil {
		return nil, fmt.Errorf("start Raft: %w", err)
	}
	v.raft = &client{Raft: r, isDiskHung: cfg.IsDiskHung}
	v.transport.raft.Store(v.raft)
	v.leadership = &leadership{raft: v.raft, genesis: cfg.Genesis, timing: cfg.Timing, log: cfg.Log}
	close(v.ready)
	v.start()
	return v, nil
}

func (v *Voter) start() {
	var ctx context.Context
	ctx, v.stop = context.WithCancel(context.Background())
	v.raft.RegisterObserver(v.contacts.observer)
	v.wg.Go(func() { v.contacts.watch(ctx, v.notify) })
	v.wg.Go(func() { v.leadership.watch(ctx, v.notify) })
	v.wg.Go(func() { v.campaignEarly(ctx) })
	v.layer.listen()
}

// Close waits for outstanding requests and shuts Raft down.
func (v *Voter) Close() error {
	v.raft.close()
	v.stop()
	v.raft.DeregisterObserver(v.contacts.observer)
	v.stable.Stop()
	v.wg.Wait()
	v.raft.inFlight.Wait()
	v.transport.shutdown()
	// Shutdown closes the transport too, once Raft no longer uses it.
	err := v.raft.Shutdown().Error()
	return errors.Join(err, v.transport.Close(), v.store.Close())
}

// hello returns this voter's handshake message.
func (v *Voter) hello() hello {
	h := hello{Version: 1, Server: string(v.self)}
	select {
	case <-v.ready:
	case <-v.layer.done:
		return h
	}
	_, leader := v.raft.LeaderWithID()
	h.Leader, h.LastIndex = string(leader), v.raft.LastIndex()
	return h
}

// Self returns this voter's Raft server ID.
func (v *Voter) Self() raft.ServerID { return v.self }

// Err returns the error that prevents the Raft term from being saved, or the log from being read.
func (v *Voter) Err() error { return errors.Join(v.stable.Err(), v.store.Err()) }

// Coordinator returns the leader that this voter knows.
func (v *Voter) Coordinator() (peer.ID, bool) {
	if v.raft.standsAside() {
		return "", false
	}
	_, id := v.raft.LeaderWithID()
	return PeerOf(id)
}

// Servers returns the Raft configuration, including non-voters and any tiebreaker, which is not a peer.
func (v *Voter) Servers() []raft.Server { return v.raft.servers() }

// Tiebreaker returns the number of the tiebreaker in the Raft configuration, or 0, and whether it is a voter.
func (v *Voter) Tiebreaker() (number int, votes bool) {
	for _, s := range v.Servers() {
		if number, ok := tiebreakerNumber(s.ID); ok {
			return number, s.Suffrage == raft.Voter
		}
	}
	return 0, false
}

func findServer(servers []raft.Server, id peer.ID) (raft.Server, bool) {
	for _, s := range servers {
		if p, ok := PeerOf(s.ID); ok && p == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// InConfig reports whether this server is in its latest known Raft configuration.
func (v *Voter) InConfig() bool { return hasServer(v.Servers(), v.self) }

// HasVote reports whether this server is a voter in its latest known Raft configuration.
func (v *Voter) HasVote() bool { return hasVote(v.Servers(), v.self) }

// IsSolo reports whether this voter commits without the other of two masters.
func (v *Voter) IsSolo() bool { return v.transport.isSolo() }

// IsLeaderless reports whether this voter has known no leader for longer than an election takes.
func (v *Voter) IsLeaderless() bool { return v.contacts.leaderlessFor() > 2*v.timing.HeartbeatTimeout }
