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

// tag is a registry's, with what the agent did about it.
type tag struct {
	rollout.PublishedTag
	away   error // why nobody can look
	looked int
	took   []string
}

func newFollow(b *box, t *tag) *Follow {
	f := &Follow{
		Tag: "oci:registry.example/box:stable", ID: "5a17e", Ledger: b.ledger, Event: func(_, _, _ string) {},
		Log: slog.New(slog.DiscardHandler),
		Look: func(context.Context, string) (rollout.PublishedTag, error) {
			t.looked++
			return t.PublishedTag, t.away
		},
	}
	// What `muster rollout start` comes to.
	f.Start = func(ctx context.Context, asked api.RolloutRequest) error {
		t.took = append(t.took, t.Image.Digest)
		s := b.now()
		_, err := s.CommitRollout(ctx, b.ledger, s.RolloutState.StartFromOrigin(asked.Tag, t.Image, time.Now()))
		return err
	}
	return f
}

// passes has the controller run each minute for as long, and returns what it waits for then.
func (b *box) passes(f *Follow, d time.Duration) (waits []string) {
	b.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Minute) {
		var err error
		waits, err = f.Run(b.t.Context(), b.now())
		require.NoError(b.t, err)
	}
	return waits
}

func TestASiteFollowsItsTag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t)
		begin := time.Now().Add(6 * time.Hour)
		at := &tag{PublishedTag: rollout.PublishedTag{
			Image:  rollout.Image{Digest: "sha256:8", Version: "v8"},
			Claims: []map[string]string{{"channel": "stable", "seq": "1", "start": begin.Format(time.RFC3339)}},
		}}
		f := newFollow(b, at)
		require.Empty(t, b.passes(f, 5*time.Hour))
		require.Empty(t, at.took)
		require.InDelta(t, 5, at.looked, 2, "once an hour")
		require.Equal(t, "v8", b.now().RolloutState.Followed.Image.Version, "every machine can say what comes")

		at.away = errors.New("the registry does not answer")
		require.Contains(t, b.passes(f, 2*time.Hour)[0], "the registry does not answer")
		require.Empty(t, at.took, "who cannot look does not know whether the image is held")
		at.away = nil
		b.passes(f, time.Hour)
		require.Equal(t, []string{"sha256:8"}, at.took)
		require.Equal(t, "sha256:8", b.now().RolloutState.Target.Image.Digest)
		b.passes(f, 24*time.Hour)
		require.Len(t, at.took, 1)

		// Another node has the office for a while: this one asks nobody.
		b.ledger.NoQuorum = true
		looked := at.looked
		at.Image.Digest, at.Claims[0]["seq"] = "sha256:9", "2"
		b.passes(f, 24*time.Hour)
		require.Equal(t, looked, at.looked)
		b.ledger.NoQuorum = false
		b.passes(f, 2*time.Minute)
		require.Equal(t, []string{"sha256:8", "sha256:9"}, at.took)
	})
}
