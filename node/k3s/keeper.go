package k3s

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/k3s/etcd"
	"github.com/muster-edge/muster/node/k3s/release"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// keeper keeps the way back to the K3s before. A newer K3s changes its datastore when it first starts on it, and the
// one before may not read what comes of it. Where that is the only master, and the new image proves bad, both slots
// would be worth nothing (history S25). So the keeper takes a snapshot before a newer K3s starts.
type keeper struct {
	snapshots snapshot.Store
	log       *slog.Logger
}

// writer lies beside the datastore, and goes with it.
type writer struct {
	// K3s is the newest version that may have changed the datastore.
	K3s string `json:"k3s"`
	// Former names the snapshot from before it did, "" for none.
	Former string `json:"former,omitempty"`
	// Trial is set until it is known that this K3s stays (Accept).
	Trial bool `json:"trial,omitempty"`
	// Restoring names the snapshot that takes the datastore's place, once that was set aside.
	Restoring string `json:"restoring,omitempty"`
	// ToEtcd counts how often K3s has begun to turn SQLite into etcd. It is 0 again once that is done, and more than
	// maxToEtcd once K3s goes on with SQLite.
	ToEtcd int `json:"to_etcd,omitempty"`
}

const writerFile = upstream.DatabaseDir + "/muster.json"

// ErrNoCopy is wrapped when a newer K3s is not started because there would be no way back.
var ErrNoCopy = errors.New("no newer K3s is started without a copy of its datastore")

func (k keeper) writer() (w writer, err error) {
	text, err := os.ReadFile(k.snapshots.Root + writerFile)
	if errors.Is(err, fs.ErrNotExist) {
		return writer{}, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &w)
	}
	if err != nil {
		return writer{}, fmt.Errorf("read which K3s wrote the datastore: %w", err)
	}
	return w, nil
}

func (k keeper) setWriter(w writer) error {
	path := k.snapshots.Root + writerFile
	err := os.MkdirAll(filepath.Dir(path), 0o700)
	if err == nil {
		err = durable.WriteJSON(path, w)
	}
	if err != nil {
		return fmt.Errorf("note which K3s writes the datastore: %w", err)
	}
	return nil
}

// Datastore says who has written the datastore of a server.
type Datastore struct {
	// Former names the snapshot from before a newer K3s changed it, empty for none.
	Former string
	// Older says that this K3s is an older one than that, and has not served since: it may not read the datastore.
	Older bool
	// Trial says that nobody knows yet whether the newer one stays (Distro.Accept).
	Trial bool
	// Damaged says what is wrong with it, "" if K3s can start with it as far as anybody knows.
	Damaged string
	// RewriteTime is how long a start can spend rewriting it on a slow disk. Every limit on a start adds it.
	RewriteTime time.Duration
}

// keepFormer takes a snapshot if a newer K3s is about to start on the datastore, and returns what is known of it.
func (k keeper) keepFormer(ctx context.Context, units systemd, version string, serving bool) (Datastore, error) {
	before, err := k.writer()
	if err != nil {
		return Datastore{}, err
	}
	// A K3s of unknown version that is replaced during its trial was rolled back.
	rolledBack := before.K3s == unknownVersion && before.Trial && version != unknownVersion
	w, older := before, rolledBack || release.Older(version, before.K3s)
	w.Restoring = "" // that was called off
	switch {
	case w.K3s == version, older && !serving:
	case older: // and reads what the newer one left
		w, older = writer{K3s: version}, false
	default:
		w, err = k.nextWriter(ctx, units, w, version)
	}
	if err == nil && w != before {
		err = k.setWriter(w)
	}
	return k.about(w, older), err
}

func (k keeper) about(w writer, older bool) Datastore {
	if _, err := k.snapshots.Find(w.Former); err != nil { // somebody removed it
		w.Former = ""
	}
	return Datastore{Former: w.Former, Older: older, Trial: w.Trial, RewriteTime: rewriteTime(k.snapshots.Root, "")}
}

// nextWriter is a newer K3s, or one of which nobody knows whether it is newer.
func (k keeper) nextWriter(ctx context.Context, units systemd, w writer, version string) (writer, error) {
	running, err := units.running(ctx, Server)
	if err != nil || running {
		if w.K3s == "" {
			w.K3s = version
		}
		return w, err // else its program was replaced while it ran: the copy is made before this agent starts it
	}
	if err := units.stop(ctx, Server); err != nil { // it may be about to start again
		return w, err
	}
	taken, err := k.copy(snapshot.Snapshot{K3s: w.K3s, Reason: "before K3s " + version})
	switch {
	case errors.Is(err, snapshot.ErrNone):
	case err != nil && w.K3s != "":
		return w, fmt.Errorf("%w: %w", ErrNoCopy, err)
	case err != nil: // it may be the K3s that was there before
		k.log.Warn("no snapshot of the datastore was taken", "error", err)
	default:
		k.log.Info("took a snapshot of the datastore", "reason", taken.Reason)
	}
	return writer{K3s: version, Former: taken.Name, Trial: taken.Name != ""}, nil
}

// copy takes a snapshot of the datastore of a server that does not run.
func (k keeper) copy(one snapshot.Snapshot) (snapshot.Snapshot, error) {
	one.Cluster, _ = caHash(k.snapshots.Root + upstream.ServerCA) // without a CA nobody knows whose it is
	one.Damaged = errors.Is(checkDatastore(k.snapshots.Root), etcd.ErrDamaged)
	return k.snapshots.Copy(one)
}

// setPresentAside takes a snapshot of what is there, once: what a restore that was cut off left is worth nothing.
func (k keeper) setPresentAside(one snapshot.Snapshot) error {
	w, err := k.writer()
	if err != nil || w.Restoring == one.Name {
		return err
	}
	k.snapshots.Spare = one.Name // this once: k is a copy
	_, err = k.copy(snapshot.Snapshot{K3s: w.K3s, Reason: "before it went back to " + one.Name, Keep: true})
	if err != nil && !errors.Is(err, snapshot.ErrNone) {
		return err
	}
	w.Restoring = one.Name
	return k.setWriter(w)
}

// accept says that the K3s that wrote the datastore last stays.
func (k keeper) accept() error {
	w, err := k.writer()
	if err != nil || !w.Trial {
		return err
	}
	w.Trial = false
	return k.setWriter(w)
}
