package ledger

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/founding"
)

// nextSuffix is of the folder in which the ledger of another site is made ready, beside this one's.
const nextSuffix = ".next"

// Move makes this node, whose ledger must be closed, a follower in another site, which has let it in. The folders of
// the two ledgers change places in one step: a power cut leaves the node in the one site or in the other, never
// between them (history S33). Move may be called again.
func Move(cfg Config, to Site) error {
	if err := move(cfg, to); err != nil {
		return fmt.Errorf("move to %v: %w", to, err)
	}
	return nil
}

func move(cfg Config, to Site) (err error) {
	m, unlock, err := lockMeta(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if !to.HasValidID() || to.ID == m.Site.ID {
		return fmt.Errorf("this node is of %v", m.Site)
	}
	next := cfg.Dir + nextSuffix
	if err := errors.Join(os.RemoveAll(next), os.MkdirAll(dataDir(next, to), 0o700)); err != nil {
		return err
	}
	// A founder of the site that ended, and was off since, still asks how its founding went.
	if err := founding.CopyState(cfg.Dir, next); err != nil {
		return err
	}
	if err := writeMeta(next, meta{Version: metaVersion, Site: to, Self: m.Self}); err != nil {
		return err
	}
	parent := filepath.Dir(cfg.Dir)
	if err := errors.Join(durable.Sync(parent), cfg.stepDone("ledger.next")); err != nil {
		return err
	}
	if err := unix.Renameat2(unix.AT_FDCWD, next, unix.AT_FDCWD, cfg.Dir, unix.RENAME_EXCHANGE); err != nil {
		return fmt.Errorf("exchange %s and %s: %w", next, cfg.Dir, err)
	}
	return errors.Join(durable.Sync(parent), cfg.stepDone("ledger"))
}
