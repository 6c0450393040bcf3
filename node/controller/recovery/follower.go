package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// Follower switches this node to a newer generation of its site's ledger, which a recovery has started. It does so only
// if a master started that generation or the recovery was confirmed, and otherwise only reports it. After the switch,
// the node no longer votes or commits in its old generation.
type Follower struct {
	controller.Env

	Generations Ledger
	// Host lists the connected peers and the generation that each claims.
	Host   ledger.Host
	Member Reopener

	// The result of the last probe. Only Reconcile uses these fields.
	probed   []peer.ID
	probedAt time.Time
	waiting  condition.List
}

// Reopener changes the ledger on disk.
type Reopener interface {
	// Reopen closes the ledger, calls change, and opens the ledger again. Controllers stop meanwhile.
	Reopen(ctx context.Context, change func(ledger.Config) error) error
}

// probeInterval is how often this node checks whether a newer generation that it has not accepted has been confirmed.
const probeInterval = 5 * time.Second

// Ledger is the part of the ledger that [Follower] needs. *ledger.Ledger implements it.
type Ledger interface {
	Site() ledger.Site
	Status() ledger.Status
	Successors(ctx context.Context, peers []peer.ID, confirmed peer.ID) []ledger.Successor
}

// Reconcile implements [controller.Reconciler].
func (f *Follower) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	ahead, behind := f.peers()
	if len(ahead) == 0 && len(behind) == 0 {
		return controller.Result{}, nil
	}
	if len(ahead) == 0 {
		return controller.Result{Conditions: f.pendingConfirmations(s, behind), Next: probeInterval}, nil
	}
	if slices.Equal(ahead, f.probed) && time.Since(f.probedAt) < probeInterval {
		return controller.Result{Conditions: f.waiting, Next: probeInterval}, nil
	}
	f.probed, f.probedAt, f.waiting = ahead, time.Now(), nil
	switch all := f.Generations.Successors(ctx, ahead, ""); {
	case len(all) == 0:
	case all[0].Valid:
		return controller.Result{Next: probeInterval}, f.follow(ctx, all[0])
	default:
		// An attacker may have started the generation, so the remedy deliberately omits the command that would confirm
		// it.
		f.waiting = condition.RecoveryUnconfirmed.New(
			"node", all[0].By, "generation", generations.Format(all[0].Generation)).List()
	}
	return controller.Result{Conditions: f.waiting, Next: probeInterval}, nil
}

// Confirm switches only this node to the ledger generation that another node has started, and returns that generation.
// It is meant for root on this node. The error wraps api.ErrRefused if no master of such a generation is connected. If
// the new ledger cannot be fetched, the node stays in its current generation.
func (f *Follower) Confirm(ctx context.Context, by peer.ID) (uint64, error) {
	ahead, _ := f.peers()
	for _, next := range f.Generations.Successors(ctx, ahead, by) {
		if next.By == by && len(next.Masters) > 0 {
			decisions, err := f.fetch(ctx, next)
			if err != nil {
				return 0, err
			}
			return next.Generation, f.adopt(ctx, next, decisions)
		}
	}
	return 0, fmt.Errorf("%w: there is no recovery by %s to confirm: it is unreachable, or this node is up to date. "+
		"Run `muster why` to list the recoveries that await confirmation", api.ErrRefused, f.NodeName(site.NodeID(by)))
}

// peers returns the connected peers of this site that claim a higher and a lower generation, sorted.
func (f *Follower) peers() (ahead, behind []peer.ID) {
	own := f.Generations.Site()
	for _, p := range f.Host.Peers() {
		switch {
		case p.Info.Site != own.ID:
		case generations.Supersedes(p.Info.Generation, own.Generation):
			ahead = append(ahead, p.ID)
		case generations.Supersedes(own.Generation, p.Info.Generation):
			behind = append(behind, p.ID)
		}
	}
	slices.Sort(ahead)
	slices.Sort(behind)
	return ahead, behind
}

// follow replaces the local ledger with that of a valid newer generation. If no master of that generation supplies a
// copy, the node stops voting until one does.
func (f *Follower) follow(ctx context.Context, next ledger.Successor) error {
	var err error
	if len(next.Masters) > 0 {
		var decisions ledger.Snapshot
		if decisions, err = f.fetch(ctx, next); err == nil {
			return f.adopt(ctx, next, decisions)
		}
	}
	if f.Generations.Status().Yielded {
		return err
	}
	return errors.Join(err, f.Member.Reopen(ctx, func(cfg ledger.Config) error { return ledger.Yield(cfg, f.siteOf(next)) }))
}

func (f *Follower) siteOf(next ledger.Successor) ledger.Site {
	return ledger.Site{ID: f.Generations.Site().ID, Generation: next.Generation}
}

// fetch returns a copy of the ledger from the first master of next that supplies one. next must have a master.
func (f *Follower) fetch(ctx context.Context, next ledger.Successor) (_ ledger.Snapshot, failed error) {
	for _, master := range next.Masters {
		decisions, err := ledger.FetchSnapshot(ctx, f.Host, master, f.siteOf(next))
		if err == nil {
			return decisions, nil
		}
		failed = errors.Join(failed, err)
	}
	return ledger.Snapshot{}, failed
}

func (f *Follower) adopt(ctx context.Context, next ledger.Successor, decisions ledger.Snapshot) error {
	own := f.Generations.Site()
	what := fmt.Sprintf("ledger generation %s replaces %s",
		generations.Format(next.Generation), generations.Format(own.Generation))
	f.Log.Warn("switching to a recovered ledger", "site", own.ID, "reason", what)
	f.Event("generation", what, "started by "+f.NodeName(site.NodeID(next.By)))
	return f.Member.Reopen(ctx, func(cfg ledger.Config) error { return ledger.Adopt(cfg, decisions) })
}

// pendingConfirmations reports the members that have not switched to the new generation. It applies only on the worker
// that ran the recovery. A stored confirmation is not enough for a member whose copy of the ledger predates the key
// that verifies it.
func (f *Follower) pendingConfirmations(s *site.Snapshot, behind []peer.ID) condition.List {
	behind = slices.DeleteFunc(behind, func(id peer.ID) bool { return !ledger.IsMember(s.View, id) })
	if len(behind) == 0 {
		return nil
	}
	recovery, _ := ledger.LastRecovery(s.View)
	if !recovery.ByWorker || recovery.By != string(s.Self) {
		return nil
	}
	return condition.RecoveryNotFollowed.New(
		"nodes", roles.SortedNames(behind, peer.ID.String), "statement", recovery.Statement(), "node", s.Self).List()
}

// K3sBlockedReason returns a condition if this node must switch to another ledger generation before it may start
// Kubernetes.
func (f *Follower) K3sBlockedReason() condition.Condition {
	superseded := f.Generations.Status().Superseded
	if superseded == 0 {
		return condition.Condition{}
	}
	return condition.TypeRecovering.Pending(
		"Kubernetes will start once the node has received the recovered ledger (generation {generation}).",
		"generation", generations.Format(superseded))
}
