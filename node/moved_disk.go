package node

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/p2p/identity"
)

// startClean removes what a cloned disk brought along outside of the state directory, before anything of it can run.
func startClean(self *identity.Identity, distro k3s.Distro, log *slog.Logger) error {
	if !broughtK3s(self) { // one that is here is the user's own
		log.Warn("this disk was made on another machine: new identity")
		return self.ConfirmReplaced()
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// A disk that was moved, and not copied, may hold the only data of its cluster.
	data, volumes, err := kubernetes.SetAside(ctx, distro)
	if err != nil {
		return fmt.Errorf("start clean on another machine: %w", err)
	}
	log.Warn("this disk was made on another machine: new identity, Kubernetes data set aside",
		"path", data, "volumes", volumes)
	return self.ConfirmReplaced()
}

// broughtK3s tells whether Muster may have started K3s from this disk on the other machine.
func broughtK3s(self *identity.Identity) bool {
	aside := self.ReplacedDir()
	note, err := kubernetes.ReadNote(filepath.Join(aside, kubernetes.NoteFile))
	return aside == "" || err != nil || note.Epoch > 0
}
