package voter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/ledger/storage"
)

const (
	// Dir is the subdirectory of the ledger directory that holds the Raft state.
	Dir = "raft"

	logCacheSize = 128 // log entries kept in memory for voters that lag a little
)

// Voter is a master's Raft node. It is safe for concurrent use.
type Voter struct {
	raft       *client
	ready      chan struct{} // closed when raft is set
	transport  *transport
	layer      *streamLayer
	wal        *storage.Log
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

// ServerID returns the Raft server ID for a peer and its storage. A voter that lost its disk, and with it its votes,
// returns as a new server.
func ServerID(id peer.ID, incarnation string) raft.ServerID {
	return raft.ServerID(id.String() + "/" + incarnation)
}

// PeerOf returns the peer ID in a server ID, or false if it has none.
func PeerOf(id raft.ServerID) (peer.ID, bool) {
	s, _, _ := strings.Cut(string(id), "/")
	p, err := peer.Decode(s)
	return p, err == nil
}

// Config configures a [Voter].
type Config struct {
	Dir            string // the ledger's directory
	Host           Host
	Protocol       protocol.ID // includes the site and generation
	Self           raft.ServerID
	InitialServers []raft.Server      // empty if the coordinator will send the configuration
	Fresh          bool               // not known to have been bootstrapped
	Replica        *replica.Replica   // receives committed commands
	IsMaster       func(peer.ID) bool // admits Raft streams from masters not yet in the configuration
	Tiebreakers    *Tiebreakers       // for two-master sites
	Timing         Timing
	Log            *slog.Logger
	Changed        func() // called when the leader or its contacts change; must not block

	// IsDiskHung makes the voter act as if it were partitioned. It may be nil, and must not block. Raft's heartbeats need
	// no disk, so the others would never replace it as leader, or let the tiebreaker stand in (hashicorp/raft#503).
	IsDiskHung func() bool

	// Genesis returns the site's first command, or nil if it is already committed.
	Genesis func() ([]byte, error)
}

// Open starts Raft. If a voter that has run before finds its storage empty, it could vote twice, so Open returns a
// [*durable.CorruptError].
func Open(cfg Config) (_ *Voter, err error) {
	logger := Logger(cfg.Log)
	dir := filepath.Join(cfg.Dir, Dir)
	store, err := openStorage(dir, cfg.Fresh, logger)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, store.log.Close())
		}
	}()
	v := &Voter{
		ready:        make(chan struct{}),
		wal:          store.log,
		stable:       storage.NewTermStore(store.log, cfg.Log),
		self:         cfg.Self,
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
			err = errors.Join(err, v.transport.Close())
		}
	}()
	conf := cfg.Timing.raftConfig(cfg.Self)
	conf.Logger = logger
	if !store.initialized {
		if err := store.bootstrap(conf, v.transport, cfg.InitialServers); err != nil {
			return nil, err
		}
	}
	logs, err := raft.NewLogCache(logCacheSize, store.log)
	if err != nil {
		return nil, fmt.Errorf("open Raft log: %w", err)
	}
	r, err := raft.NewRaft(conf, fsm{cfg.Replica}, logs, v.stable, store.snapshots, v.transport)
	if err != nil {
		return nil, fmt.Errorf("start Raft in %s: %w", dir, err)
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
	return errors.Join(err, v.transport.Close(), v.wal.Close())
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

// Err returns the error that prevents the Raft term from being saved, if any.
func (v *Voter) Err() error { return v.stable.Err() }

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

// Tiebreakers returns the numbers of the tiebreakers that are voters.
func (v *Voter) Tiebreakers() (numbers []int) {
	for _, s := range v.Servers() {
		if number, ok := tiebreakerNumber(s.ID); ok && s.Suffrage == raft.Voter {
			numbers = append(numbers, number)
		}
	}
	return numbers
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

// IsSolo reports whether this voter commits without the other of two masters.
func (v *Voter) IsSolo() bool { return v.transport.isSolo() }

// IsLeaderless reports whether this voter has known no leader for longer than an election takes.
func (v *Voter) IsLeaderless() bool { return v.contacts.leaderlessFor() > 2*v.timing.HeartbeatTimeout }
