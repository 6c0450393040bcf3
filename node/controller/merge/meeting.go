package merge

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

const (
	// meetPause is between two questions of a coordinator to another site, strangerPause between those of anybody else.
	meetPause, strangerPause = 2 * time.Second, 30 * time.Second
)

// Meeting is what happens when sites with one token meet: a young one that nobody uses ends, and its
// machines join the other.
type Meeting struct {
	Ledger MeetingLedger
	Ending *Ending
	Sites  *Sites
	// Settled tells that the image which runs is not on trial.
	Settled func() bool
	// Greet says anew to which site this node belongs.
	Greet func()
	// Enrol is what this node says of itself when it asks to be let in, Move takes it from a site to
	// another that has done so.
	Enrol   ledger.EnrolmentRequest
	Move    func(ctx context.Context, from string, to ledger.Site) error
	Changed func()
	Log     *slog.Logger

	heard atomic.Pointer[roles.Merge] // of this site, from another one

	asked time.Time // when other sites were last asked
	times int       // how often
	waits []string  // what that is waiting for
}

// MeetingLedger is what of the ledger it needs; *ledger.Ledger is one.
type MeetingLedger interface {
	EndingLedger
	Merged() (roles.Merge, bool)
	VerifyMerge(roles.Merge) bool
	SignMerge(ctx context.Context) error
	HasAbsorbed(ctx context.Context, via peer.ID, site string) bool
	EnrolAfterMerge(ctx context.Context, via peer.ID, r ledger.EnrolmentRequest, end roles.Merge) (ledger.Site, error)
}

// Ended tells how this node's site has ended, by its own decisions or by what another site has shown.
func (m *Meeting) Ended() (roles.Merge, bool) {
	if heard := m.heard.Load(); heard != nil {
		return *heard, true
	}
	return m.Ledger.Merged()
}

// Run takes the next step.
func (m *Meeting) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if roles.IsRemoved(s.View, s.Self) {
		return nil, nil
	}
	others := m.Sites.Foreign()
	if end, over := m.Ended(); over {
		return m.moveOn(ctx, end, others)
	}
	if s.View.IndexOf(roles.KeyMerge) > 0 {
		return []string{"this site has ended; a majority of its masters has to sign that"}, m.Ledger.SignMerge(ctx)
	}
	coordinates := !s.LeaderSince.IsZero()
	young := coordinates && s.View.IndexOf(roles.KeyMergeGracePeriod) > 0
	if coordinates {
		m.Ending.Begin(s.LeaderSince)
		if err := m.Ending.Grow(ctx, time.Since(s.LeaderSince)); err != nil {
			return nil, err
		}
		if len(others) == 0 || !young {
			if err := m.Ending.Open(ctx, s.State); err != nil {
				return nil, err
			}
		}
	}
	if len(others) == 0 { // what the last one was to do is no matter any more
		m.waits = nil
		return nil, nil
	}
	pause := strangerPause
	if young {
		pause = meetPause
	}
	if time.Since(m.asked) < pause {
		return m.waits, nil
	}
	m.asked, m.waits = time.Now(), nil
	if young {
		time.AfterFunc(pause, m.Changed)
	}
	return m.meet(ctx, s, others, young)
}

func (m *Meeting) meet(ctx context.Context, s *site.Snapshot, others []Foreigner, young bool) ([]string, error) {
	for _, other := range others {
		via := other.Nodes[m.times%len(other.Nodes)] // not always the same, which may not answer
		claim, end, err := m.Ledger.QuerySite(ctx, via)
		switch {
		case err != nil:
			m.Log.Debug("ask another site", "site", other.Site.ID, "error", err)
		case end != nil && m.Ledger.VerifyMerge(*end):
			m.heard.Store(end)
			return m.moveOn(ctx, *end, others)
		case end != nil:
			m.waits = append(m.waits, fmt.Sprintf("site %s says that this site has ended in it, and this node knows too few of those who signed that: "+
				"`muster reset` makes it a new node", other.Site.ID))
		case young:
			waiting, err := m.Ending.Meet(ctx, s, via, claim)
			if err != nil || waiting != "" {
				m.waits = api.OptionalMessage(waiting)
				return m.waits, err
			}
		}
	}
	m.times++
	return m.waits, nil
}

// moveOn takes this node from a site that has ended into the other one: that one lets it in first, then one rename
// changes its site, and then it wipes what was Kubernetes's (history S33).
func (m *Meeting) moveOn(ctx context.Context, end roles.Merge, others []Foreigner) ([]string, error) {
	m.Greet()
	to := slices.IndexFunc(others, func(f Foreigner) bool { return f.Site.ID == end.Into })
	if to < 0 { // that one may have ended as well
		to = slices.IndexFunc(others, func(f Foreigner) bool { return m.Ledger.HasAbsorbed(ctx, f.Nodes[0], end.Into) })
	}
	switch {
	case to < 0:
		return []string{
			fmt.Sprintf("this site has ended, and this node joins site %s as soon as it sees one of its nodes; "+
				"`muster reset` makes it a new node instead", end.Into),
		}, nil
	case !m.Settled():
		return []string{"this node joins site " + end.Into + " once its image has proved good"}, nil
	}
	joined, err := m.enrolAt(ctx, others[to], end)
	if err != nil {
		return []string{fmt.Sprintf("this site has ended, and site %s has yet to let this node in: %s",
			others[to].Site.ID, sanitize.Line(err.Error()))}, nil
	}
	return nil, m.Move(ctx, end.Site, joined)
}

func (m *Meeting) enrolAt(ctx context.Context, other Foreigner, end roles.Merge) (ledger.Site, error) {
	var all error
	for _, id := range other.Nodes {
		joined, err := m.Ledger.EnrolAfterMerge(ctx, id, m.Enrol, end)
		if err == nil || ctx.Err() != nil {
			return joined, err
		}
		all = errors.Join(all, err)
	}
	return ledger.Site{}, all
}
