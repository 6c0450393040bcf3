package kubernetes

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Restore has the cluster go back to a snapshot that this master has. Data puts the snapshot in the datastore's place;
// what comes before and after that is done here.
type Restore struct {
	StateDir string
	Ledger   interface {
		site.Proposer
		site.LedgerReader
	}
	Distro interface {
		State() k3s.State
		Accept() error
	}
	// Proved tells whether the image that runs is good.
	Proved func() bool
	// Cluster forgets what the snapshot knows of nodes that are others by now.
	Cluster Forgetful
	Event   func(kind, what, reason string)
	Log     *slog.Logger

	older time.Time // since when K3s here is one that may not read its datastore
}

// Forgetful is a cluster that nodes can be taken out of, or their passwords.
type Forgetful interface {
	Forget(ctx context.Context, name string, still func(context.Context) error) error
	ForgetPassword(ctx context.Context, name string) error
}

// K3s does not read what a newer one left if it has ended again and again for refusedTime, or has run without serving
// for silentTime: whatever else a machine lacks when it starts is there by then.
const (
	refusedTime = 2 * time.Minute
	silentTime  = 10 * time.Minute
)

// Run takes the next step.
func (r *Restore) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	last := s.State.Restore
	if !last.InProgress() {
		return r.afterFallback(ctx, s)
	}
	r.older = time.Time{}
	noted, err := ReadNote(filepath.Join(r.StateDir, NoteFile))
	if err != nil || last.Node != s.Self || last.Step != roles.RestoreStarted || noted.Restored != last.N ||
		!r.Distro.State().Serving {
		return nil, err
	}
	if err := r.forgetOthers(ctx, s); err != nil {
		return nil, err
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return nil, err
	}
	record.Value.Step = roles.RestoreServing
	if committed, err := site.Commit(ctx, r.Ledger, roles.KeyRestore, record, decisions.Txn{}); err != nil || !committed {
		return nil, err
	}
	site.LogDecisions(r.Log, r.Event, "restore", "the cluster went back to the snapshot "+last.Snapshot)
	return nil, nil
}

// forgetOthers takes out of the cluster who left the site since the snapshot was taken (history S37), or was a master
// then, and the passwords by which it knows the nodes: who began anew has another one.
func (r *Restore) forgetOthers(ctx context.Context, s *site.Snapshot) error {
	var members, gone []string
	for id, name := range s.State.Names {
		if s.State.Roles[id] == roles.Worker && s.State.RoleGenerations[id].N > 0 {
			gone = append(gone, name)
		} else {
			members = append(members, name)
		}
	}
	for _, removed := range roles.All[roles.Removed](s.View, roles.PrefixRemoved) {
		gone = append(gone, removed.Name)
	}
	for _, outcast := range site.RevokedNodes(s.View) {
		gone = append(gone, outcast.Record.Hostname)
	}
	still := site.UnchangedCheck(r.Ledger, s.View, roles.KeyRestore)
	for _, name := range gone {
		if name == "" || slices.Contains(members, name) {
			continue
		}
		if err := r.Cluster.Forget(ctx, name, still); err != nil {
			return err
		}
	}
	for _, name := range members {
		if err := r.Cluster.ForgetPassword(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// afterFallback has the cluster go back by itself in one case: this machine fell back from an image that never proved
// good, its old K3s does not read what the new one made of the datastore, and no other master has it (history S25).
func (r *Restore) afterFallback(ctx context.Context, s *site.Snapshot) ([]string, error) {
	now := r.Distro.State()
	if now.Serving && !now.Datastore.Older && now.Datastore.Trial && r.Proved() {
		return nil, r.Distro.Accept()
	}
	if !now.Datastore.Older || now.Serving || !s.State.Roles[s.Self].IsMaster() {
		r.older = time.Time{}
		return nil, nil
	}
	if r.older.IsZero() {
		r.older = time.Now()
	}
	if since := time.Since(r.older); since < refusedTime || (now.Running && since < silentTime+now.Datastore.RewriteTime) {
		return nil, nil
	}
	const why = "K3s does not serve, and may not read a datastore that a newer version has changed"
	former, last := now.Datastore.Former, s.State.Restore
	switch {
	case former == "":
		return []string{why + ": start an image with that version (`muster rollback`, `muster upgrade`)"}, nil
	case !now.Datastore.Trial, len(roles.Masters(s.View)) > 1, last != nil && last.Snapshot == former:
		return []string{fmt.Sprintf("%s: start an image with that version, or have the whole cluster go back (`muster cluster restore %s`)",
			why, former)}, nil
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return nil, err
	}
	record.Value = record.Value.Next(s.Self, former, why, time.Now())
	committed, err := site.Commit(ctx, r.Ledger, roles.KeyRestore, record, decisions.Txn{})
	if committed {
		site.LogDecisions(r.Log, r.Event, "restore", "the cluster goes back to the snapshot "+former+": "+why)
	}
	return nil, err
}
