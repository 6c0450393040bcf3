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
	// Dir is where a voter keeps its log and votes, in the directory of its ledger.
	Dir = "raft"

	logCacheSize = 128 // log entries kept in memory for voters that lag a little
)

// Voter is a master's part in Raft. All methods may be called at the same time.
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

// ServerID names a voter together with its storage: one that lost its disk, and with it its votes, comes back as a
// stranger (history S5).
func ServerID(id peer.ID, incarnation string) raft.ServerID {
	return raft.ServerID(id.String() + "/" + incarnation)
}

// PeerOf returns whose storage a server is; false for what is none.
func PeerOf(id raft.ServerID) (peer.ID, bool) {
	s, _, _ := strings.Cut(string(id), "/")
	p, err := peer.Decode(s)
	return p, err == nil
}

// Config is what a voter is made of.
type Config struct {
	Dir            string // of the ledger
	Host           Host
	Protocol       protocol.ID // of Raft's streams: it names site and generation
	Self           raft.ServerID
	InitialServers []raft.Server      // the first configuration; none where the coordinator gives it
	Fresh          bool               // it has not begun yet, as far as anybody knows
	Replica        *replica.Replica   // to which decisions are applied
	IsMaster       func(peer.ID) bool // a member that may speak Raft though the configuration lacks it
	Tiebreakers    *Tiebreakers       // of the third voter beside two masters
	Timing         Timing
	Log            *slog.Logger
	Changed        func() // the coordinator, or whom it hears, is another; must not block

	// Genesis returns the first command of a site, nil if it is there.
	Genesis func() ([]byte, error)
}

// Open starts Raft. A voter that has voted before and finds its storage empty refuses, for it could vote twice: its error
// is a [*durable.CorruptError].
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
	v.transport = newTransport(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:  v.layer,
		MaxPool: 2, // one for heartbeats, one for entries
		Timeout: cfg.Timing.RPCTimeout,
		Logger:  logger,
		// The ledger decides one thing at a time, so there is nothing to send ahead, and each answer is seen.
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
	v.raft = &client{Raft: r}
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

// Close ends this voter's part, after what it was asked has an answer.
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

// hello is what this voter says of itself to another one.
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

// Self is this voter to Raft.
func (v *Voter) Self() raft.ServerID { return v.self }

// Err is what keeps Raft's term from being written to disk.
func (v *Voter) Err() error { return v.stable.Err() }

// Coordinator returns the leader that this voter knows.
func (v *Voter) Coordinator() (peer.ID, bool) {
	_, id := v.raft.LeaderWithID()
	return PeerOf(id)
}

// Servers are all that Raft counts with: the voters, and those that listen until they are some. The third voter of a site
// with two masters is one of them, and no peer.
func (v *Voter) Servers() []raft.Server { return v.raft.servers() }

// Tiebreakers are the numbers of the third voters among them, without one that has yet to get its vote.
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

// InConfig tells whether the voters count on this one, as far as it knows.
func (v *Voter) InConfig() bool { return hasServer(v.Servers(), v.self) }

// IsSolo tells whether this voter decides without the other one of two masters.
func (v *Voter) IsSolo() bool { return v.transport.isSolo() }

// IsLeaderless tells whether this voter has known no coordinator for longer than an election takes.
func (v *Voter) IsLeaderless() bool { return v.contacts.leaderlessFor() > 2*v.timing.HeartbeatTimeout }
