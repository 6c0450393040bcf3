package node

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/p2p/identity"
)

// resetClonedDisk archives the K3s data on a cloned disk, before K3s can start with it.
func resetClonedDisk(self *identity.Identity, distro k3s.Distro, log *slog.Logger) error {
	if !mayHaveK3sData(self) { // any existing K3s installation is the user's own
		log.Warn("cloned disk detected; created a new identity")
		return self.ConfirmReplaced()
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// A disk that was moved rather than copied may hold the only copy of its cluster's data.
	data, volumes, err := kubernetes.ArchiveData(ctx, distro)
	if err != nil {
		return fmt.Errorf("reset cloned disk: %w", err)
	}
	log.Warn("cloned disk detected; created a new identity and archived the Kubernetes data",
		"path", data, "volumes", volumes)
	return self.ConfirmReplaced()
}

// mayHaveK3sData reports whether Muster may have started K3s from this disk on the original machine.
func mayHaveK3sData(self *identity.Identity) bool {
	backupDir := self.ReplacedDir()
	marker, err := kubernetes.ReadDataMarker(filepath.Join(backupDir, kubernetes.DataMarkerFile))
	return backupDir == "" || err != nil || marker.Epoch > 0
}
