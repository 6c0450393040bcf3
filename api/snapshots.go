package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/muster-edge/muster/roles"
)

// Snapshot is a copy of the cluster's datastore on a master's disk, as `muster cluster snapshot list -o json` shows it.
type Snapshot struct {
	Name      string    `json:"name"`
	CreatedAt time.Time `json:"created_at"`
	// K3s is the version that had written the data, "" if nobody knows.
	K3s    string `json:"k3s"`
	Reason string `json:"reason"`
	// Keep says that only a person removes it.
	Keep bool `json:"keep"`
	// Sealed says that it takes the key of the site's snapshots to read it.
	Sealed bool `json:"sealed"`
	// Datastore is etcd or sqlite, Size in bytes, Path the folder that holds it.
	Datastore string `json:"datastore"`
	Size      int64  `json:"size"`
	Path      string `json:"path"`
}

// RestoreRequest asks to have the cluster go back to a snapshot.
type RestoreRequest struct {
	// Snapshot is the name of one, or the path of a file that K3s or etcdctl made.
	Snapshot string `json:"snapshot"`
	// Key opens one that is sealed. A master knows it.
	Key string `json:"key,omitempty"`
	// Confirm does it; else only the plan is made. Cancel calls off the restore that is under way.
	Confirm bool `json:"confirm"`
	Cancel  bool `json:"cancel,omitempty"`
	// LoseNewer is [RecoveryRequest.LoseNewer], for a site whose only master is lost.
	LoseNewer bool `json:"lose_newer,omitempty"`
}

// Restore is what that comes to, or how far it has come.
type Restore struct {
	Snapshot string `json:"snapshot"`
	// Node is the master that has it.
	Node string `json:"node"`
	// Locked says that nothing was done because it takes the key of the site's snapshots.
	Locked bool `json:"locked,omitempty"`
	// Effects are what it comes to, in sentences.
	Effects []string `json:"effects"`
	// Step is empty while nothing was asked for.
	Step roles.RestoreStep `json:"step"`
}

// SnapshotKey opens the sealed snapshots of a site.
type SnapshotKey struct {
	// Key is empty where only masters and admins can say it. Sealed then has it, for the admins' own keys.
	Key    string         `json:"key,omitempty"`
	Sealed []roles.Sealed `json:"sealed,omitempty"`
}

// HashSnapshotKey returns the SHA-256 of a snapshot key in hex, or "" for an empty key. Unlike the key's public half,
// with which a snapshot can be forged, the hash is no secret.
func HashSnapshotKey(key string) string {
	if key == "" {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
}

// WaitForRestore returns when the restore of that snapshot is done, which was begun. The error is an ExitError with ExitTimeout when ctx
// ends before; it goes on. Progress hears what this node waits for.
func (c *Client) WaitForRestore(ctx context.Context, snapshot string, progress func(string)) (last Restore, err error) {
	err = poll(ctx, progress, func() (waiting []string, done bool, err error) {
		// A node that enters another generation of its site may still say what there was before.
		if current, err := Call(ctx, c, GetRestore, nil); err == nil && current.Snapshot == snapshot {
			last = current
		}
		if last.Step == roles.RestoreCancelled {
			return nil, false, errors.New("the restore was called off")
		}
		status, _ := Call(ctx, c, GetStatus, nil) // a master that restarts is back soon
		return status.Conditions.Blocking().Strings(), last.Step == roles.RestoreDone, nil
	})
	return last, err
}

// WriteSnapshots writes the table of `muster cluster snapshot list`.
func WriteSnapshots(w io.Writer, all []Snapshot) error {
	return WriteTable(w, []string{"SNAPSHOT", "K3S", "DATASTORE", "SIZE", "REASON"}, all, func(item Snapshot) []string {
		return []string{item.Name, item.K3s, item.Datastore, fmt.Sprintf("%.1f MB", float64(item.Size)/1e6), item.Reason}
	})
}

// WriteRestore writes a restore for a person.
func WriteRestore(w io.Writer, r Restore) error {
	var b printer
	switch r.Step {
	case roles.RestoreDone:
		b.line("The cluster went back to %s of %s. `muster nodes` shows who is Ready again.", r.Snapshot, r.Node)
	case "":
		b.line("The cluster goes back to %s of %s:", r.Snapshot, r.Node)
		b.list(r.Effects)
		b.line("Nothing was changed: --yes does it.")
	case roles.RestoreCancelling, roles.RestoreCancelled:
		b.line("Called off: the cluster goes on with what the other masters have, and %s joins them anew. If they are no majority, "+
			"or there are none, have it go back to what was there before: `muster cluster snapshot list` on a master names it.", r.Node)
	default:
		b.line("The cluster goes back to %s of %s; `muster why` says what it waits for.", r.Snapshot, r.Node)
	}
	return b.flush(w)
}
