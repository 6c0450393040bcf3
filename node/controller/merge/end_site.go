package merge

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// closedFor is how long the Kubernetes API has to be closed before the last look: longer than the other masters' API
// servers take to hear of it, and than a request that they have in hand.
const closedFor = 3 * time.Second

// Ending is the coordinator's: it ends this site in another one with the same token, where the rules want that
// (histories S30 to S34). A site that carries nothing loses nothing. What is done can be done again, by this
// coordinator or the next one, up to the decision itself.
type Ending struct {
	Ledger  EndingLedger
	Cluster Closable
	Serving func() bool      // whether this node's API server answers
	Stays   func(why string) // is told once that the site never ends by itself
	Changed func()           // has it look again

	term   time.Time     // when this coordinator's term began
	steps  time.Duration // of it, that were counted down
	closed time.Time     // since when the Kubernetes API takes nothing from people
	opened bool          // it was seen to in this term
}

// EndingLedger is the part of a *ledger.Ledger that ends a site.
type EndingLedger interface {
	View() decisions.View
	Claim() ledger.Claim
	QuerySite(ctx context.Context, via peer.ID) (ledger.Claim, *roles.Merge, error)
	RequestMerge(ctx context.Context, via peer.ID, asked bool) error
	EndMergeGracePeriod(ctx context.Context) error
	Propose(ctx context.Context, t decisions.Txn) (uint64, error)
}

// Closable is a cluster that can say what people made in it, and take nothing more from them.
type Closable interface {
	Made(ctx context.Context) ([]string, error)
	CloseAPI(ctx context.Context, closed bool) error
}

// Grow counts down how long the site may still end by itself. office is how long this node has been the coordinator.
func (e *Ending) Grow(ctx context.Context, office time.Duration) error {
	view := e.Ledger.View()
	youth, young, err := roles.Read[roles.MergeGracePeriod](view, roles.KeyMergeGracePeriod)
	if err != nil || !young {
		return err
	}
	if what := roles.ManualChange(view); what != "" {
		return e.settle(ctx, what)
	}
	if office-e.steps < roles.MergeGraceStep {
		return nil
	}
	e.steps += roles.MergeGraceStep
	if youth.Value.StepsLeft--; youth.Value.StepsLeft < 1 {
		return e.settle(ctx, "it is an hour old")
	}
	value, err := youth.Encode()
	if err == nil {
		_, err = e.Ledger.Propose(ctx, decisions.Txn{}.If(roles.KeyMergeGracePeriod, youth.Index).Set(roles.KeyMergeGracePeriod, value))
	}
	return err
}

func (e *Ending) settle(ctx context.Context, why string) error {
	if err := e.Ledger.EndMergeGracePeriod(ctx); err != nil {
		return fmt.Errorf("settle the site: %w", err)
	}
	e.Stays(why)
	return nil
}

// Begin is called with the time at which this node's present term began. What it did in an earlier one another
// coordinator may have undone.
func (e *Ending) Begin(term time.Time) {
	if !e.term.Equal(term) {
		e.term, e.steps, e.closed, e.opened = term, 0, time.Time{}, false
	}
}

// Meet compares this site with another one and ends it if that one stands. It returns what is missing until then, ""
// when this site stays.
func (e *Ending) Meet(
	ctx context.Context, s *site.Snapshot, via peer.ID, other ledger.Claim,
) (waiting string, err error) {
	state := s.State
	if e.Ledger.Claim().Outranks(other) {
		return "", e.Open(ctx, state)
	}
	why := func(what string) string {
		return fmt.Sprintf("this site is about to end: nobody uses it yet, and its machines join site %s, which has the same token; %s", other.Site.ID, what)
	}
	target, _, err := roles.Read[rollout.State](e.Ledger.View(), roles.KeyRollout)
	if err != nil {
		return "", err
	}
	lookLast := !e.closed.IsZero() && time.Since(e.closed) >= closedFor
	switch began := Began(state); {
	case state.Replacement != nil:
		return why("a change of members has to be done first"), e.Open(ctx, state)
	case len(target.Value.Leases) > 0:
		return why("a machine that restarts has to be back first"), e.Open(ctx, state)
	case TooFewSign(s) != "":
		return why(TooFewSign(s)), e.Open(ctx, state)
	case began && state.Policy.ExternalDB != "":
		return "", e.settle(ctx, "its cluster is in a database that outlives it")
	case began && !e.Serving():
		return why("this node's Kubernetes has to say first whether somebody does"), nil
	case began:
		made, err := e.Cluster.Made(ctx)
		if err != nil {
			return why("it has to be seen whether somebody uses its cluster: " + sanitize.Line(err.Error())), nil
		}
		if len(made) > 0 {
			return "", errors.Join(e.settle(ctx, "somebody uses its cluster: "+roles.JoinNames(made)), e.Open(ctx, state))
		}
	}
	if err := e.Ledger.RequestMerge(ctx, via, false); err != nil {
		return why("that site has to agree: " + sanitize.Line(err.Error())), e.Open(ctx, state)
	}
	if Began(state) && !lookLast {
		return why("its Kubernetes API takes nothing from people any more"), e.close(ctx)
	}
	if err := EndSite(ctx, e.Ledger, other.Site.ID, false); err != nil &&
		!errors.Is(err, ledger.ErrConflict) { // looked at again at once
		return "", errors.Join(err, e.Open(ctx, state))
	}
	return why("its masters sign that"), nil
}

// TooFewSign says why the end of the site would not count: a majority of its masters has to sign that. It is "" when they
// are there. Two masters have a third vote, by which one of them decides alone, and the third cannot sign.
func TooFewSign(s *site.Snapshot) string {
	masters := roles.Masters(s.View)
	var away []roles.NodeID
	for _, id := range masters {
		if _, alive := s.LiveFacts(id); !alive && id != s.Self {
			away = append(away, id)
		}
	}
	there := len(masters) - len(away)
	if there > len(masters)/2 {
		return ""
	}
	name := s.State.DisplayName(away[0])
	return fmt.Sprintf("%d of %d masters there, and more than half have to sign the site's end: power %s on, or `muster node remove %s --yes`",
		there, len(masters), name, name)
}

// EndSite commits the site's last decision. Nothing may have begun since the state was looked at that would be lost.
func EndSite(ctx context.Context, l EndingLedger, into string, asked bool) error {
	view := l.View()
	genesis, _ := view.Genesis()
	value, err := roles.EncodeRecord(roles.Merge{Site: genesis.Site, Into: into, Manual: asked})
	if err != nil {
		return err
	}
	_, err = l.Propose(ctx,
		decisions.Txn{}.If(roles.KeyMerge, 0).If(roles.KeyEpoch, view.IndexOf(roles.KeyEpoch)).Set(roles.KeyMerge, value))
	return err
}

func (e *Ending) close(ctx context.Context) error {
	if !e.closed.IsZero() {
		return nil
	}
	e.opened = false
	if err := e.Cluster.CloseAPI(ctx, true); err != nil {
		return err
	}
	e.closed = time.Now()
	time.AfterFunc(closedFor, e.Changed)
	return nil
}

// Open undoes close, and what a coordinator before this one may have left: once in a term.
func (e *Ending) Open(ctx context.Context, state roles.State) error {
	if e.opened || !Began(state) || !e.Serving() {
		return nil
	}
	if err := e.Cluster.CloseAPI(ctx, false); err != nil {
		return fmt.Errorf("open the Kubernetes API again: %w", err)
	}
	e.opened, e.closed = true, time.Time{}
	return nil
}

// Began tells whether anybody can have used the site's Kubernetes.
func Began(state roles.State) bool {
	return state.Policy.Kubernetes && state.Epoch != nil && state.Epoch.CAHash != ""
}
