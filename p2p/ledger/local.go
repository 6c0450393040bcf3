package ledger

import (
	"errors"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/roles"
)

// local is what this node has of its site. Every part of its ledger stands on it.
type local struct {
	cfg        Config
	site       Site
	genesis    *founding.Genesis // nil on a node that joined later
	lock       *flock.Flock
	replica    *replica.Replica
	corruption *durable.CorruptError // of the copy that was there
	changed    notify.Notifier
	tasks      *taskGroup
}

func openLocal(cfg Config, m meta) (_ *local, err error) {
	l := &local{cfg: cfg, site: m.Site, genesis: m.Genesis, tasks: newTaskGroup(cfg.Log)}
	if l.lock, err = lockDir(cfg.Dir); err != nil {
		return nil, err
	}
	dir := dataDir(cfg.Dir, m.Site)
	l.replica, err = replica.Open(dir, m.Site, cfg.disk, &l.changed)
	if errors.As(err, &l.corruption) && l.canRebuild(dir, m) {
		cfg.Log.Error("this node's copy of the decisions is set aside, and made anew", "error", l.corruption)
		l.replica, err = replica.Recreate(dir, m.Site, cfg.disk, &l.changed)
	}
	if err != nil {
		return nil, errors.Join(err, l.lock.Close())
	}
	return l, nil
}

// canRebuild tells whether the copy can be made anew: others have what a follower's had, and a master that decides
// alone has it in Raft's log. Of several masters one that knows no members could not hear the others.
func (l *local) canRebuild(dir string, m meta) bool {
	if !m.Voter {
		return true
	}
	sole, err := voter.IsSoleVoter(dir, raft.ServerID(m.Server), l.cfg.Timing.Timing, l.cfg.Log)
	if err != nil {
		l.cfg.Log.Error("this node's votes cannot be read either", "error", err)
	}
	return err == nil && sole
}

// Site returns what this ledger belongs to.
func (l *local) Site() Site { return l.site }

// Index returns the index of the last decision in the local copy.
func (l *local) Index() uint64 { return l.View().Index() }

// List returns the entries of the local copy with that prefix, sorted by key.
func (l *local) List(prefix string) []roles.Entry { return l.View().List(prefix) }

// View returns the local copy as it is now.
func (l *local) View() decisions.View { return l.replica.View() }

// Changed is closed when the copy, the coordinator or the status changed. Take it before reading.
func (l *local) Changed() <-chan struct{} { return l.changed.Changed() }

// RetryWrite writes this node's copy of the decisions if the disk did not take it before.
// Status says what is still in the way.
func (l *local) RetryWrite() { _ = l.replica.Retry() }

// Corruption is what was wrong with the copy that was here, if it had to be set aside and begun anew.
func (l *local) Corruption() (*durable.CorruptError, bool) { return l.corruption, l.corruption != nil }

func (l *local) self() peer.ID { return l.cfg.Identity.ID() }

func (l *local) close() error { return errors.Join(l.replica.Close(), l.lock.Close()) }
