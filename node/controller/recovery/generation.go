package recovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// Generation moves this node to a higher generation of its site's ledger, if a master started it or it is confirmed.
// From then on the node neither votes nor decides in its own. It only reports any other generation.
type Generation struct {
	Ledger GenerationLedger
	// Host tells who is connected and which generation each peer claims.
	Host ledger.Host
	// Reopen closes the ledger, calls change, and opens the ledger again. Controllers stop meanwhile.
	Reopen func(ctx context.Context, change func(ledger.Config) error) error
	Name   func(peer.ID) string
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	// The result of the last probe. Only Run uses these fields.
	probed   []peer.ID
	probedAt time.Time
	waiting  []string
}

// ProbeInterval is how often a generation that this node does not follow is checked for a confirmation.
const ProbeInterval = 5 * time.Second

// GenerationLedger is what of the ledger it needs; *ledger.Ledger is one.
type GenerationLedger interface {
	Site() ledger.Site
	Status() ledger.Status
	Successors(ctx context.Context, peers []peer.ID, confirmed peer.ID) []ledger.Successor
}

// Run looks for a higher generation.
func (g *Generation) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	ahead, behind := g.peers()
	if len(ahead) == 0 {
		return g.awaitsConfirmation(s, behind), nil
	}
	if slices.Equal(ahead, g.probed) && time.Since(g.probedAt) < ProbeInterval {
		return g.waiting, nil
	}
	g.probed, g.probedAt, g.waiting = ahead, time.Now(), nil
	switch all := g.Ledger.Successors(ctx, ahead, ""); {
	case len(all) == 0:
	case all[0].Valid:
		return nil, g.follow(ctx, all[0])
	default:
		g.waiting = []string{g.unconfirmed(all[0])}
	}
	return g.waiting, nil
}

// Confirm makes this node alone follow the generation that another node has started, and returns that generation. It is
// for root on this node. The error wraps api.ErrRefused if no master of such a generation is connected. If the copy
// cannot be fetched, the node goes on in its own generation.
func (g *Generation) Confirm(ctx context.Context, by peer.ID) (uint64, error) {
	ahead, _ := g.peers()
	for _, next := range g.Ledger.Successors(ctx, ahead, by) {
		if next.By == by && len(next.Masters) > 0 {
			decisions, err := g.fetch(ctx, next)
			if err != nil {
				return 0, err
			}
			return next.Generation, g.adopt(ctx, next, decisions)
		}
	}
	return 0, fmt.Errorf("%w: %s is not connected, or has not started a generation above this node's. "+
		"`muster why` shows recoveries that wait for a confirmation", api.ErrRefused, g.Name(by))
}

// peers returns the connected peers of this site that claim a higher and a lower generation, sorted.
func (g *Generation) peers() (ahead, behind []peer.ID) {
	own := g.Ledger.Site()
	for _, p := range g.Host.Peers() {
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

// follow adopts the copy of a valid generation. If none of its masters supplies one, the node stops voting meanwhile.
func (g *Generation) follow(ctx context.Context, next ledger.Successor) error {
	var err error
	if len(next.Masters) > 0 {
		var decisions ledger.Snapshot
		if decisions, err = g.fetch(ctx, next); err == nil {
			return g.adopt(ctx, next, decisions)
		}
	}
	if g.Ledger.Status().Yielded {
		return err
	}
	return errors.Join(err, g.Reopen(ctx, func(cfg ledger.Config) error { return ledger.Yield(cfg, g.siteOf(next)) }))
}

func (g *Generation) siteOf(next ledger.Successor) ledger.Site {
	return ledger.Site{ID: g.Ledger.Site().ID, Generation: next.Generation}
}

// fetch returns the copy of the first master of next that supplies one. next must have a master.
func (g *Generation) fetch(ctx context.Context, next ledger.Successor) (_ ledger.Snapshot, failed error) {
	for _, master := range next.Masters {
		decisions, err := ledger.FetchSnapshot(ctx, g.Host, master, g.siteOf(next))
		if err == nil {
			return decisions, nil
		}
		failed = errors.Join(failed, err)
	}
	return ledger.Snapshot{}, failed
}

func (g *Generation) adopt(ctx context.Context, next ledger.Successor, decisions ledger.Snapshot) error {
	own := g.Ledger.Site()
	what := fmt.Sprintf("generation %s replaces %s", generations.Format(next.Generation), generations.Format(own.Generation))
	g.Log.Warn("this node follows a recovered ledger", "site", own.ID, "reason", what)
	g.Event("generation", what, "started by "+g.Name(next.By))
	return g.Reopen(ctx, func(cfg ledger.Config) error { return ledger.Adopt(cfg, decisions) })
}

// unconfirmed reports a generation that this node does not follow. It may be an attacker's, so the message offers no
// command that could be pasted to confirm it.
func (g *Generation) unconfirmed(next ledger.Successor) string {
	return fmt.Sprintf("%s has started generation %s of the ledger. It is not a master, so this node does not follow it. "+
		"If you ran `muster ledger recover` there, see `muster ledger confirm --help`. "+
		"Otherwise treat that node as compromised and run `muster node revoke` on a master",
		g.Name(next.By), generations.Format(next.Generation))
}

// awaitsConfirmation tells the worker that started a generation which members do not follow it. A stored confirmation is
// not enough for a member whose copy is older than the key.
func (g *Generation) awaitsConfirmation(s *site.Snapshot, behind []peer.ID) []string {
	behind = slices.DeleteFunc(behind, func(id peer.ID) bool { return !ledger.IsMember(s.View, id) })
	if len(behind) == 0 {
		return nil
	}
	recovery, _ := ledger.LastRecovery(s.View)
	if !recovery.ByWorker || recovery.By != string(s.Self) {
		return nil
	}
	return []string{fmt.Sprintf("the recovery on this node is not followed by %s, for lack of a confirmation with a key known there. %s",
		roles.JoinNames(roles.SortedNames(behind, g.Name)), api.ConfirmationHint(recovery.Statement().String(), g.Name(g.Host.ID())))}
}

// Yields says that this node has to give way to another generation before it may start Kubernetes, "" if not.
func (g *Generation) Yields() string {
	superseded := g.Ledger.Status().Superseded
	if superseded == 0 {
		return ""
	}
	return fmt.Sprintf("Kubernetes is not started here before this node has the decisions of generation %s",
		generations.Format(superseded))
}
