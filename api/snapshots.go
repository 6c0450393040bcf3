package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// Snapshot is a copy of the cluster's datastore on a node's disk, as `muster snapshot list -o json` shows it.
type Snapshot struct {
	Name string `json:"name"`
	// Node is the name of the node that stores the snapshot.
	Node      string    `json:"node"`
	CreatedAt time.Time `json:"created_at"`
	// K3s is the version that wrote the data, or "" if unknown.
	K3s    string `json:"k3s"`
	Reason string `json:"reason"`
	// Cluster is the SHA-256 of the cluster's CA in hex, or "" if unknown.
	Cluster string `json:"cluster"`
	// Keep exempts the snapshot from automatic pruning.
	Keep bool `json:"keep"`
	// Sealed means that the snapshot is encrypted with the site's snapshot key.
	Sealed bool `json:"sealed"`
	// Datastore is "etcd" or "sqlite", Size is in bytes, and Path is the snapshot's directory, or its file if K3s took it.
	Datastore string `json:"datastore"`
	Size      int64  `json:"size"`
	Path      string `json:"path"`
}

// RestoreRequest requests a restore of the cluster from a snapshot.
type RestoreRequest struct {
	// Snapshot is a snapshot's name, or the path of a file created by K3s or etcdctl.
	Snapshot string `json:"snapshot"`
	// File asks for the plan for a snapshot that [ImportSnapshot] has yet to store. It excludes Confirm.
	File *Snapshot `json:"file,omitempty"`
	// Key decrypts a sealed snapshot. A master already has it.
	Key string `json:"key,omitempty"`
	// Confirm starts the restore; without it, the request is a dry run. Cancel aborts the restore in progress.
	Confirm bool `json:"confirm"`
	Cancel  bool `json:"cancel,omitempty"`
	// LoseNewer is [RecoveryRequest.LoseNewer], for a site whose only master is lost. It requires local root.
	LoseNewer bool `json:"lose_newer,omitempty"`
}

// Restore is the plan or the progress of a restore.
type Restore struct {
	Snapshot string `json:"snapshot"`
	// Node is the master that stores the snapshot.
	Node string `json:"node"`
	// Locked means that nothing was done because the site's snapshot key is required.
	Locked bool `json:"locked,omitempty"`
	// OtherCluster means that the snapshot is from another cluster, whose CA replaces that of the site's.
	OtherCluster bool `json:"other_cluster,omitempty"`
	// Effects describe the consequences of the restore.
	Effects []string `json:"effects"`
	// Step is empty if no restore was requested.
	Step roles.RestoreStep `json:"step"`
	// NodeID is the peer ID of Node, if the request has made it replace a lost master. Statement is then the text to
	// sign in order to confirm that for the other nodes, or empty if it has been confirmed.
	NodeID    string `json:"node_id,omitempty"`
	Statement string `json:"statement,omitempty"`
}

// SnapshotKey decrypts a site's sealed snapshots. It has one line for each time that it was created or replaced, newest
// first.
type SnapshotKey struct {
	// Key is empty if the responding node cannot read it. Sealed then holds it, encrypted to the admins' keys.
	Key    string         `json:"key,omitempty"`
	Sealed []roles.Sealed `json:"sealed,omitempty"`
}

// WaitUntilMaster waits until the node is a master and has quorum. If ctx is done first, it returns an [ExitError] with
// ExitTimeout.
func (c *Client) WaitUntilMaster(ctx context.Context) error {
	return poll(ctx, nil, func() (waiting []string, done bool, err error) {
		status, _ := Call(ctx, c, GetStatus, nil) // may fail while the node switches to a new ledger generation
		return nil, status.Role.IsMaster() && status.Quorum, nil
	})
}

// WaitForRestore waits until the restore of snapshot is done, and passes what the node is waiting for to progress. If
// ctx is done first, it returns an [ExitError] with ExitTimeout and the restore continues.
func (c *Client) WaitForRestore(ctx context.Context, snapshot string, progress func(string)) (last Restore, err error) {
	err = poll(ctx, progress, func() (waiting []string, done bool, err error) {
		// A node that is switching to a new ledger generation may still report an earlier restore.
		if current, err := Call(ctx, c, GetRestore, nil); err == nil && current.Snapshot == snapshot {
			last = current
		}
		if last.Step == roles.RestoreCancelled {
			return nil, false, errors.New("the restore was cancelled")
		}
		status, _ := Call(ctx, c, GetStatus, nil) // fails briefly while the master restarts
		for _, report := range status.Conditions.Blocking() {
			report.Remedy.Text = "" // it may advise the very restore that is running, or a recovery instead of it
			waiting = append(waiting, report.String())
		}
		return waiting, last.Step == roles.RestoreDone, nil
	})
	return last, err
}

// SortSnapshots sorts the newest snapshot first, and keeps the order of those of the same time.
func SortSnapshots(all []Snapshot) {
	slices.SortStableFunc(all, func(a, b Snapshot) int { return b.CreatedAt.Compare(a.CreatedAt) })
}

// WriteSnapshots writes the table of `muster snapshot list`.
func WriteSnapshots(w io.Writer, all []Snapshot) error {
	header := []string{"SNAPSHOT", "NODE", "K3S", "DATASTORE", "SIZE", "REASON"}
	return WriteTable(w, header, all, func(item Snapshot) []string {
		return []string{item.Name, item.Node, item.K3s, item.Datastore, fmt.Sprintf("%.1f MB", float64(item.Size)/1e6), item.Reason}
	})
}

// WriteRestore writes the plan or the state of a restore.
func WriteRestore(w io.Writer, r Restore) error {
	var b printer
	switch r.Step {
	case roles.RestoreDone:
		b.line("Restored the cluster from snapshot %s on %s. Run `muster nodes` to see which nodes are ready.", r.Snapshot, r.Node)
	case "":
		b.line("The cluster will be restored from snapshot %s on %s:", r.Snapshot, r.Node)
		b.list(r.Effects)
	case roles.RestoreCancelling, roles.RestoreCancelled:
		b.line("Restore cancelled. The cluster continues with the data of the other masters, and %s rejoins them. "+
			"If there are no other masters or they lack quorum, restore the snapshot that was taken before this restore. "+
			"Run `muster snapshot list` on a master to find it.", r.Node)
	default:
		b.line("Restoring the cluster from snapshot %s on %s. Run `muster why` to see the progress.", r.Snapshot, r.Node)
	}
	if r.OtherCluster && r.Step == roles.RestoreDone {
		b.line("The cluster has another CA now. Run `muster login` with the site's file on each computer that uses kubectl.")
	}
	if r.NodeID != "" {
		b.line("The snapshot key was replaced. Save the output of `muster snapshot key` again.")
	}
	if r.Statement != "" {
		b.paragraph()
		b.confirmationSteps(r.Node, r.NodeID, r.Statement)
	}
	return b.flush(w)
}
