package ledger

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/replica"
)

// RecoveryOptions describes a new generation.
type RecoveryOptions struct {
	// From is the snapshot that the generation starts with. Changes are applied to it atomically.
	From    Snapshot
	Changes []decisions.Op
	// HighestGeneration is the highest generation that was seen on any node.
	HighestGeneration uint64
	// Record lists the kept and the lost masters. Recover fills in the other fields.
	Record Recovery
}

// Recover starts a new generation of the site's ledger with this node as its only voter. Other nodes switch to that
// generation if they know this node as a master, or once a trusted key has confirmed the recovery (see
// [Ledger.Successors]). The ledger must be closed.
//
// The recovery takes effect with a final atomic rename. An earlier power cut leaves the ledger unchanged, and Recover
// may be retried.
func Recover(cfg Config, opts RecoveryOptions) (Site, error) {
	next, err := recoverAs(cfg.withDefaults(), opts)
	if err != nil {
		return Site{}, fmt.Errorf("recover %v: %w", opts.From.site, err)
	}
	return next, nil
}

func recoverAs(cfg Config, opts RecoveryOptions) (_ Site, err error) {
	c := opts.From
	m, unlock, err := lockMeta(cfg)
	if err != nil {
		return Site{}, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if m.Site.ID != c.site.ID {
		return Site{}, fmt.Errorf("this node belongs to %v", m.Site)
	}
	next := Site{
		ID: c.site.ID, Generation: generations.Next(max(opts.HighestGeneration, c.site.Generation, m.Site.Generation, m.Superseded)),
	}
	state, err := recoveredState(cfg.Identity, next, opts)
	if err != nil {
		return Site{}, err
	}
	if err := removeUncommittedGenerations(cfg.Dir, m.Site.Generation); err != nil {
		return Site{}, err
	}
	if err := initReplica(cfg, next, state); err != nil {
		return Site{}, err
	}
	m.Site, m.Superseded = next, 0
	if err := writeMeta(cfg.Dir, m.asSoleServer(cfg.Identity.ID(), state.Index(), 1)); err != nil {
		return Site{}, err
	}
	return next, cfg.stepDone("ledger.json")
}

// recoveredState returns the generation's initial state: the snapshot plus one transaction with the recovery record and
// the changes.
func recoveredState(self *identity.Identity, next Site, opts RecoveryOptions) (*decisions.State, error) {
	c, r := opts.From, opts.Record
	r.Version, r.By, r.ByWorker = 1, self.ID().String(), !slices.Contains(Masters(c.View()), self.ID())
	r.Site, r.From, r.Generation, r.Index = next.ID, c.site.Generation, next.Generation, c.state.Index()
	value, err := signRecovery(self, r)
	if err != nil {
		return nil, err
	}
	s, err := decisions.Decode(c.state.Encode()) // deep copy
	if err != nil {
		return nil, err
	}
	t := decisions.Txn{ID: decisions.NewTxnID(), Ops: opts.Changes}.Set(recoveryKey(r.Generation), value)
	cmd, err := decisions.EncodeCommand(decisions.Command{Author: self.ID(), Txn: t})
	if err != nil {
		return nil, err
	}
	if res := s.Apply(s.Index()+1, cmd); res.Outcome != decisions.Committed {
		return nil, fmt.Errorf("apply recovery transaction: outcome %d", res.Outcome)
	}
	return s, nil
}

// Adopt makes this node a follower in c's generation. The ledger must be closed, and c must come from a master of a
// valid [Successor]. The first step permanently stops the node from voting in the old generation, whose Raft state
// stays on disk unused. A power cut leaves the node either in the old generation without a vote, or in the new one.
func Adopt(cfg Config, c Snapshot) error {
	if err := adopt(cfg.withDefaults(), c); err != nil {
		return fmt.Errorf("adopt %v: %w", c.site, err)
	}
	return nil
}

func adopt(cfg Config, c Snapshot) (err error) {
	m, unlock, err := lockMeta(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if err := yield(cfg, m, c.site); err != nil {
		return err
	}
	if err := removeUncommittedGenerations(cfg.Dir, m.Site.Generation); err != nil {
		return err
	}
	if err := initReplica(cfg, c.site, c.state); err != nil {
		return err
	}
	m.Site, m.Superseded = c.site, 0
	return errors.Join(writeMeta(cfg.Dir, m.asFollower()), cfg.stepDone("ledger.json"))
}

// Yield performs only the first step of [Adopt], for a valid [Successor] whose snapshot cannot be fetched yet. The node
// never votes in its current generation again. The ledger must be closed.
func Yield(cfg Config, to Site) error {
	m, unlock, err := lockMeta(cfg)
	if err == nil {
		err = errors.Join(yield(cfg, m, to), unlock())
	}
	if err != nil {
		return fmt.Errorf("step down for %v: %w", to, err)
	}
	return nil
}

func yield(cfg Config, m meta, to Site) error {
	if m.Site.ID != to.ID || !generations.Supersedes(to.Generation, m.Site.Generation) {
		return fmt.Errorf("the recovered ledger does not supersede %v", m.Site)
	}
	m.Superseded = to.Generation
	return errors.Join(writeMeta(cfg.Dir, m), cfg.stepDone("superseded"))
}

// lockMeta reads ledger.json and locks the directory. It returns the unlock function.
func lockMeta(cfg Config) (meta, func() error, error) {
	m, err := readMeta(cfg.Dir)
	if err != nil {
		return meta{}, nil, err
	}
	lock, err := lockDir(cfg.Dir)
	if err != nil {
		return meta{}, nil, err
	}
	return m, lock.Close, nil
}

// initReplica writes the initial replica of a new generation.
func initReplica(cfg Config, site Site, s *decisions.State) error {
	dir := dataDir(cfg.Dir, site)
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	var unused notify.Notifier
	r, err := replica.Open(dir, site, cfg.disk, &unused)
	if err != nil {
		return err
	}
	return errors.Join(r.WriteSnapshot(s), r.Close(), durable.Sync(cfg.Dir), cfg.stepDone("replica.snapshot"))
}
