package k3s

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/k3s/upstream"
)

// sqliteSyncInterval bounds the acknowledged writes that the only master loses in a power cut.
const sqliteSyncInterval = time.Second

// missingWALInterval is how often a node without SQLite looks for the log, unless K3s is starting and may create it.
const missingWALInterval = time.Minute

// syncSQLite syncs SQLite's write-ahead log, if there is one, at every interval until ctx ends. K3s acknowledges a
// write before it is on disk, and the kernel alone would take up to half a minute.
//
// K3s has no setting for this. A --datastore-endpoint of sqlite://…?_synchronous=FULL would lose nothing, but K3s does
// not document it, it replaces all of kine's default parameters, and it makes K3s ignore --cluster-init.
func syncSQLite(ctx context.Context, root string, k3s stateSource, log *slog.Logger) {
	tick := time.NewTicker(sqliteSyncInterval)
	defer tick.Stop()
	failing := false
	for {
		changed, next := k3s.Changed(), tick.C
		state := k3s.State()
		isStarting := state.Running && !state.NodeReady
		if _, err := os.Stat(root + upstream.SQLiteWAL); errors.Is(err, fs.ErrNotExist) && !isStarting {
			next = time.After(missingWALInterval)
		}
		err := syncWAL(root)
		if err != nil && !failing {
			log.Warn("syncing the SQLite datastore failed; a power cut may lose recent writes", "error", err)
		}
		failing = err != nil
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-next:
		}
	}
}

// stateSource supplies the state of K3s.
type stateSource interface {
	State() State
	Changed() <-chan struct{}
}

// syncWAL uses fdatasync, which spares flash storage a journal commit for the file's modification time.
func syncWAL(root string) error {
	wal, err := os.Open(root + upstream.SQLiteWAL)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("fdatasync", unix.Fdatasync(int(wal.Fd()))), wal.Close())
}
