package imagesource

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeRegistry is a registry's, with what the agent did about it.
type fakeRegistry struct {
	rollout.PublishedTag
	unreachable error // why nobody can look
	polls       int
	started     []string
}

func newTagFollower(b *fixture, t *fakeRegistry) *TagFollower {
	f := &TagFollower{
		Tag: "oci:registry.example/box:stable", SiteID: "5a17e", Ledger: b.ledger, Event: func(_, _, _ string) {},
		Log: slog.New(slog.DiscardHandler),
		Resolve: func(context.Context, string) (rollout.PublishedTag, error) {
			t.polls++
			return t.PublishedTag, t.unreachable
		},
	}
	// What `muster rollout start` comes to.
	f.Start = func(ctx context.Context, req api.RolloutRequest) error {
		t.started = append(t.started, t.Image.Digest)
		s := b.snapshot()
		_, err := s.CommitRollout(ctx, b.ledger, s.RolloutState.StartFromOrigin(req.Tag, t.Image, time.Now()))
		return err
	}
	return f
}

// advance has the controller run each minute for as long, and returns what it waits for then.
func (b *fixture) advance(f *TagFollower, d time.Duration) (waiting []string) {
	b.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Minute) {
		var err error
		waiting, err = f.Run(b.t.Context(), b.snapshot())
		require.NoError(b.t, err)
	}
	return waiting
}

func TestASiteFollowsItsTag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		begin := time.Now().Add(6 * time.Hour)
		at := &fakeRegistry{PublishedTag: rollout.PublishedTag{
			Image:  rollout.Image{Digest: "sha256:8", Version: "v8"},
			Claims: []map[string]string{{"channel": "stable", "seq": "1", "start": begin.Format(time.RFC3339)}},
		}}
		f := newTagFollower(b, at)
		require.Empty(t, b.advance(f, 5*time.Hour))
		require.Empty(t, at.started)
		require.InDelta(t, 5, at.polls, 2, "once an hour")
		require.Equal(t, "v8", b.snapshot().RolloutState.Followed.Image.Version, "every machine can say what comes")

		at.unreachable = errors.New("the registry does not answer")
		require.Contains(t, b.advance(f, 2*time.Hour)[0], "the registry does not answer")
		require.Empty(t, at.started, "who cannot look does not know whether the image is held")
		at.unreachable = nil
		b.advance(f, time.Hour)
		require.Equal(t, []string{"sha256:8"}, at.started)
		require.Equal(t, "sha256:8", b.snapshot().RolloutState.Target.Image.Digest)
		b.advance(f, 24*time.Hour)
		require.Len(t, at.started, 1)

		// Another node has the office for a while: this one asks nobody.
		b.ledger.NoQuorum = true
		polls := at.polls
		at.Image.Digest, at.Claims[0]["seq"] = "sha256:9", "2"
		b.advance(f, 24*time.Hour)
		require.Equal(t, polls, at.polls)
		b.ledger.NoQuorum = false
		b.advance(f, 2*time.Minute)
		require.Equal(t, []string{"sha256:8", "sha256:9"}, at.started)
	})
}
