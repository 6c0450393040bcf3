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

// syncSQLite syncs SQLite's write-ahead log, if there is one, at every interval until ctx ends. K3s acknowledges a
// write before it is on disk, and the kernel alone would take up to half a minute.
//
// K3s has no setting for this. A --datastore-endpoint of sqlite://…?_synchronous=FULL would lose nothing, but K3s does
// not document it, it replaces all of kine's default parameters, and it makes K3s ignore --cluster-init.
func syncSQLite(ctx context.Context, root string, log *slog.Logger) {
	tick := time.NewTicker(sqliteSyncInterval)
	defer tick.Stop()
	failing := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		err := syncWAL(root)
		if err != nil && !failing {
			log.Warn("syncing the SQLite datastore failed; a power cut may lose recent writes", "error", err)
		}
		failing = err != nil
	}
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
