package imagesource

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Follow brings the site to what a tag names, when the tag's publisher says that it is this site's turn. The
// coordinator looks; nothing outside of the site knows that it exists.
type Follow struct {
	Tag string // upgrade.follow; "": the site follows nobody
	ID  string // the site's
	// Look returns what the registry has under the tag now.
	Look func(ctx context.Context, tag string) (rollout.PublishedTag, error)
	// Start starts the rollout of an image that the tag names, as a person would on this master, which fetches it first.
	Start  func(context.Context, api.RolloutRequest) error
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	next    time.Time // when to look again
	problem string
}

const (
	// followEvery is between two looks, give or take a quarter: many sites ask one registry.
	followEvery = time.Hour
	// followAgain is after a look, or a start, that failed.
	followAgain = 10 * time.Minute
)

// Run looks when it is time, and starts the rollout in the site's turn.
func (f *Follow) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if f.Tag == "" || s.LeaderSince.IsZero() {
		f.next, f.problem = time.Time{}, ""
		if s.LeaderSince.IsZero() || s.RolloutState.Followed.Tag == "" {
			return nil, nil
		}
		_, err := s.CommitRollout(ctx, f.Ledger, rollout.ObserveTag{})
		return nil, err
	}
	if time.Now().Before(f.next) {
		return f.waiting(), nil
	}
	found, err := f.Look(ctx, f.Tag)
	if f.say(err); err != nil {
		return f.waiting(), nil
	}
	view := s.Rollout(time.Now())
	heed := rollout.ObserveTag{State: view.EvaluateTag(f.ID, f.Tag, found)}
	if !reflect.DeepEqual(heed.State, view.State.Followed) {
		committed, err := s.CommitRollout(ctx, f.Ledger, heed)
		if err != nil || !committed {
			f.next = time.Time{}
			return nil, err
		}
		f.Log.Info("the site follows a tag", "reason", heed.Describe(view.Name))
		f.Event("rollout", heed.Describe(view.Name), "")
		view.State = rollout.Apply(view.State, heed)
	}
	if view.IsTagDue() {
		f.say(f.Start(ctx, api.RolloutRequest{Action: api.RolloutStart, Tag: f.Tag, Target: &rollout.Target{
			Image: rollout.Image{Source: found.Image.Source}, LimitRate: view.State.Target.LimitRate,
		}}))
	} else if turn := heed.State.StartAt; turn.After(view.Now) && turn.Before(f.next) {
		f.next = turn // its publisher may hold it until then
	}
	return f.waiting(), nil
}

// say keeps what is wrong, and when to look again.
func (f *Follow) say(err error) {
	pause := followEvery
	if f.problem = ""; err != nil {
		pause, f.problem = followAgain, err.Error()
		f.Log.Warn("the site cannot follow its tag", "error", err)
	}
	f.next = time.Now().Add(pause*3/4 + rand.N(pause/2))
}

func (f *Follow) waiting() []string {
	if f.problem == "" {
		return nil
	}
	return []string{fmt.Sprintf("the site follows %s, and this coordinator cannot: %s", f.Tag, f.problem)}
}
