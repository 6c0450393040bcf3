package ledger

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/ledger/storage"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/roles"
)

// openStorage returns the Raft storage of this node, and repairs it or the replica if necessary.
func (n *raftNode) openStorage(m meta) (*storage.Store, error) {
	store, err := n.createOrOpen(m)
	if lost, ok := errors.AsType[*storage.LostError](err); ok {
		if m, err = n.replaceServer(m, lost); err == nil {
			store, err = n.createOrOpen(m)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := n.restoreReplica(store); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return store, nil
}

func (n *raftNode) createOrOpen(m meta) (*storage.Store, error) {
	self := raft.ServerID(m.Server)
	logger := voter.Logger(n.cfg.Log)
	if !m.Bootstrapped {
		origin := storage.Origin{Servers: m.InitialServers, Index: m.InitialIndex, Term: m.InitialTerm}
		if m.InitialIndex > 0 {
			if n.Index() == 0 {
				return nil, n.unrecoverable()
			}
			origin.State = n.replica.Encode()
		}
		if err := errors.Join(storage.Create(n.dataDir(), self, origin, logger), n.cfg.stepDone("raft")); err != nil {
			return nil, err
		}
		m.Bootstrapped = true
		if err := writeMeta(n.cfg.Dir, m); err != nil {
			return nil, err
		}
	}
	return storage.Open(n.dataDir(), self, n.Index(), logger)
}

// replaceServer retires the Raft server whose storage is lost, and returns the metadata of its successor.
//
// To the other voters the old server has failed permanently, which Raft tolerates. The new one is in no configuration,
// so it neither votes nor leads until a quorum without it has added it, and it has caught up. A sole voter has no such
// quorum, and continues from its replica if that loses nothing.
func (n *raftNode) replaceServer(m meta, lost *storage.LostError) (meta, error) {
	isSoleMaster := slices.Equal(n.saved.Masters, []peer.ID{n.self()})
	if n.Index() == 0 && (lost.Extent.Sole || isSoleMaster) {
		return m, fmt.Errorf("%w (%w)", n.unrecoverable(), lost)
	}
	next := m.asNewServer(n.self())
	if canContinueAlone(n.self(), n.View(), n.saved, lost.Extent) {
		// A former voter may still have a log, so no index or term is used twice.
		next = m.asSoleServer(n.self(), max(n.Index(), lost.Extent.Index()), lost.Extent.Term+1)
	}
	if err := n.cfg.Repairs.Begin("the Raft log", lost, lost.Damaged); err != nil {
		return m, err
	}
	if err := n.cfg.stepDone("raft.damaged"); err != nil {
		return m, err
	}
	return next, errors.Join(writeMeta(n.cfg.Dir, next), n.cfg.stepDone("ledger.json"))
}

// canContinueAlone reports whether every surviving record names self as the only voter, and no node can have more than
// the replica v. lost is the extent of the lost log, or zero if that is unknown.
func canContinueAlone(self peer.ID, v decisions.View, saved anchor, lost storage.Extent) bool {
	if !slices.Equal(Masters(v), []peer.ID{self}) || saved.Index > v.Index() {
		return false
	}
	if lost != (storage.Extent{}) {
		// Every copy derives from this log. The replica lacks a command if it could not be written, as on a full disk.
		return lost.Sole && lost.LastCommand <= v.Index()
	}
	genesis, _ := v.Genesis()
	isOther := func(e roles.Entry) bool { return e.Node() != nodeID(self) }
	return slices.Equal(genesis.Founders, []string{self.String()}) && !slices.ContainsFunc(v.List(roles.PrefixMember), isOther)
}

// restoreReplica applies what the log proves to be committed, so that a master whose replica was damaged needs no other
// node. That is all of a sole voter's log.
func (n *raftNode) restoreReplica(store *storage.Store) error {
	extent := store.Extent()
	isBehind := n.Index() == 0 || n.Index() < extent.LastCommand
	if isSoleAndBehind := extent.Sole && isBehind; !isSoleAndBehind && !n.IsRebuilding() {
		return nil
	}
	state, err := store.State()
	if err == nil && state != nil {
		err = n.replica.Install(state, true)
	}
	if err != nil {
		return fmt.Errorf("restore the replica from the Raft snapshot: %w", err)
	}
	var commands []replica.Command
	for entry, err := range store.Entries() {
		if err != nil {
			return fmt.Errorf("restore the replica from the Raft log: %w", err)
		}
		if entry.Type == raft.LogCommand && entry.Index > extent.Snapshot {
			commands = append(commands, replica.Command{Index: entry.Index, Data: entry.Data})
		}
	}
	if !extent.Sole {
		n.replica.Rebuild(commands)
		return nil
	}
	n.replica.Replay(commands)
	if n.IsRebuilding() {
		return n.unrecoverable()
	}
	return nil
}

func (n *raftNode) unrecoverable() error {
	return &durable.CorruptError{File: n.dataDir(), Reason: "the only master has lost both its Raft log and its copy of the ledger"}
}
