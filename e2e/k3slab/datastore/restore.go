package datastore

import (
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.uber.org/zap"

	"github.com/muster-edge/muster/e2e/k3slab/pki"
)

// restore replaces a server's data with a snapshot. Like K3s, it keeps the old data in a backup directory.
func restore(config Config) error {
	aside := fmt.Sprintf("%s-old-%d", config.Dir, time.Now().Unix())
	if err := os.Rename(config.Dir, aside); err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("restore: %w", err)
	}
	name, err := memberName(aside, config.NodeName)
	if err != nil {
		return err
	}
	slog.Info("restoring etcd", "snapshot", config.Restore, "replaced", aside)
	self := peerURL(config.NodeIP)
	if err := snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: config.Restore, Name: name, OutputDataDir: config.Dir, PeerURLs: []string{self},
		InitialCluster: name + "=" + self, InitialClusterToken: "etcd-cluster",
	}); err != nil {
		return fmt.Errorf("restore %s: %w", config.Restore, err)
	}
	return pki.WriteFile(filepath.Join(config.Dir, "name"), []byte(name), fs.FileMode(0o600))
}
