package ledger

import (
	"errors"
	"os"

	"github.com/gofrs/flock"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/roles"
)

// local is the node-local state that all components of a Ledger share.
type local struct {
	cfg     Config
	site    Site
	genesis *founding.Genesis // nil on a node that joined later
	lock    *flock.Flock
	replica *replica.Replica
	saved   anchor // loaded from anchorFile at startup; empty if there was none
	changed notify.Notifier
	tasks   *taskGroup
}

func openLocal(cfg Config, m meta) (_ *local, err error) {
	l := &local{cfg: cfg, site: m.Site, genesis: m.Genesis, tasks: newTaskGroup(cfg.Log)}
	if l.lock, err = lockDir(cfg.Dir); err != nil {
		return nil, err
	}
	if err := errors.Join(metaSpare(cfg.Dir).Heal(cfg.Repairs), l.loadAnchor()); err != nil {
		cfg.Log.Error("failed to repair a redundant ledger file", "error", err)
	}
	if err = os.MkdirAll(l.dataDir(), 0o700); err == nil {
		l.replica, err = replica.OpenOrRepair(l.dataDir(), m.Site, cfg.disk, &l.changed, cfg.Repairs)
	}
	if err != nil {
		return nil, errors.Join(err, l.lock.Close())
	}
	return l, nil
}

func (l *local) dataDir() string { return dataDir(l.cfg.Dir, l.site) }

// Site returns the ledger's site and generation.
func (l *local) Site() Site { return l.site }

// Index returns the index of the last decision in the local replica.
func (l *local) Index() uint64 { return l.View().Index() }

// List returns the entries of the local replica with that prefix, sorted by key.
func (l *local) List(prefix string) []roles.Entry { return l.View().List(prefix) }

// View returns the current state of the local replica.
func (l *local) View() decisions.View { return l.replica.View() }

// Changed returns a channel that is closed when the replica, the coordinator or the status changes. Call it before
// reading.
func (l *local) Changed() <-chan struct{} { return l.changed.Changed() }

// RetryWrite retries a failed write of the replica. [Ledger.Status] reports any remaining error.
func (l *local) RetryWrite() { _ = l.replica.Retry() }

// IsRebuilding reports whether the replica was damaged, and is empty until it has all its entries again.
func (l *local) IsRebuilding() bool { return l.replica.IsRebuilding() }

func (l *local) self() peer.ID { return l.cfg.Identity.ID() }

func (l *local) close() error { return errors.Join(l.replica.Close(), l.lock.Close()) }
