package imagesource

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// fakeRegistry publishes one tag, and records the polls and the rollouts that were started.
type fakeRegistry struct {
	rollout.PublishedTag
	unreachable error  // returned by ResolveTag
	corrupt     string // the digest of an image that fails its download
	refusal     error  // returned by ChangeRollout
	polls       int
	site        *fixture
	started     []string
}

func (r *fakeRegistry) ResolveTag(context.Context, string) (rollout.PublishedTag, error) {
	r.polls++
	return r.PublishedTag, r.unreachable
}

// ChangeRollout does what `muster rollout start` does.
func (r *fakeRegistry) ChangeRollout(ctx context.Context, req api.RolloutRequest) (api.Rollout, error) {
	r.started = append(r.started, r.Image.Digest)
	if r.Image.Digest == r.corrupt {
		return api.Rollout{}, image.ErrDigest
	}
	if r.refusal != nil {
		return api.Rollout{}, r.refusal
	}
	s := r.site.snapshot()
	_, err := s.CommitRollout(ctx, r.site.ledger, s.Rollout(time.Now()).StartFollowed(req.Tag, r.Image.Digest, r.Image)...)
	return api.Rollout{}, err
}

func newTagFollower(b *fixture, r *fakeRegistry) *TagFollower {
	r.site = b
	b.follow("oci:registry.example/box:stable")
	return &TagFollower{Env: controllertest.Env(b.ledger), SiteID: "5a17e", Registry: r, Rollouts: r}
}

// follow sets upgrade.follow.
func (b *fixture) follow(source string) {
	value := sitetest.Record(b.t, roles.KeySettings, 0, roles.Settings{Follow: source}).Value
	_, err := b.ledger.Propose(b.t.Context(), decisions.Txn{}.Set(roles.KeySettings, value))
	require.NoError(b.t, err)
}

// advance runs the controller once a minute for d, and returns its last conditions.
func (b *fixture) advance(f *TagFollower, d time.Duration) (waiting condition.List) {
	b.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Minute) {
		s := b.snapshot()
		if !s.IsCoordinator() {
			continue
		}
		result, err := f.Reconcile(b.t.Context(), s)
		require.NoError(b.t, err)
		waiting = result.Conditions
	}
	return waiting
}

func TestTagFollower_StartsRolloutOfTaggedImage(t *testing.T) {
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
		conditiontest.MatchAll(t, condition.TypeUpdateUnavailable.Warning("image tag", "tag", f.tag, "error", at.unreachable).List(),
			b.advance(f, 2*time.Hour))
		require.Empty(t, at.started, "who cannot look does not know whether the image is held")
		at.unreachable = nil
		b.advance(f, time.Hour)
		require.Equal(t, []string{"sha256:8"}, at.started)
		require.Equal(t, "sha256:8", b.snapshot().RolloutState.Target.Digest)
		b.advance(f, 24*time.Hour)
		require.Len(t, at.started, 1)

		// While another node is the coordinator, this one does not poll.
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

func TestTagFollower_WarnsWhenChannelEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		until := time.Now().Add(6 * time.Hour).Format(time.RFC3339)
		at := &fakeRegistry{PublishedTag: rollout.PublishedTag{
			Image:  rollout.Image{Digest: "sha256:8"},
			Claims: []map[string]string{{"channel": "stable", "seq": "1", "until": until}},
		}}
		f := newTagFollower(b, at)
		require.Empty(t, b.advance(f, 5*time.Hour))
		require.Equal(t, []string{"sha256:8"}, at.started)
		require.Equal(t, []condition.Code{condition.ReleasePolicyExpired}, b.advance(f, 3*time.Hour).Codes())

		at.Claims = []map[string]string{{"channel": "stable", "seq": "2", "hold": "it is for later"}}
		require.Empty(t, b.advance(f, 2*time.Hour))

		at.Image.Digest, at.Claims = "sha256:9", []map[string]string{{"channel": "stable", "seq": "3"}}
		require.Empty(t, b.advance(f, 2*time.Hour))
		require.Equal(t, []string{"sha256:8", "sha256:9"}, at.started)
	})
}

func TestTagFollower_DownloadsCorruptImageOnlyTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		at := &fakeRegistry{corrupt: "sha256:8", PublishedTag: rollout.PublishedTag{
			Image:  rollout.Image{Digest: "sha256:8", Source: "oci:box@sha256:8"},
			Claims: []map[string]string{{"channel": "stable", "seq": "1"}},
		}}
		f := newTagFollower(b, at)
		require.Equal(t, []condition.Code{condition.ReleaseCorrupt}, b.advance(f, 24*time.Hour).Codes())
		require.Len(t, at.started, 2)

		at.Image, at.Claims[0]["seq"] = rollout.Image{Digest: "sha256:9", Source: "oci:box@sha256:9"}, "2"
		require.Empty(t, b.advance(f, time.Hour))
		require.Equal(t, "sha256:9", b.snapshot().RolloutState.Target.Digest)
	})
}

func TestTagFollower_RetriesUnreadableSignatureSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		at := &fakeRegistry{PublishedTag: rollout.PublishedTag{Image: rollout.Image{Digest: "sha256:8"}, Unreadable: "503"}}
		f := newTagFollower(b, at)
		b.advance(f, time.Minute)
		require.Empty(t, at.started)
		require.Equal(t, "sha256:8", b.snapshot().RolloutState.Followed.HeldDigest)

		at.Unreadable, at.Claims = "", []map[string]string{{"channel": "stable", "seq": "1"}}
		b.advance(f, 2*time.Minute)
		require.Equal(t, []string{"sha256:8"}, at.started)
	})
}

// runFor runs the controller for d as often as it asks, as the loop does while nothing changes.
func (b *fixture) runFor(f *TagFollower, d time.Duration) {
	b.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		result, err := f.Reconcile(b.t.Context(), b.snapshot())
		require.NoError(b.t, err)
		time.Sleep(cmp.Or(result.Next, controller.DefaultPeriod))
	}
}

func TestTagFollower_RetriesFirstFailureWithinAMinute(t *testing.T) {
	failure := errors.New("not yet")
	for name, at := range map[string]*fakeRegistry{"poll": {unreachable: failure}, "start": {refusal: failure}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newFixture(t)
				at.Image, at.Claims = rollout.Image{Digest: "sha256:8"}, []map[string]string{{"channel": "stable", "seq": "1"}}
				f := newTagFollower(b, at)
				start := time.Now()
				b.runFor(f, time.Second)
				require.Empty(t, b.snapshot().RolloutState.Target.Digest)

				at.unreachable, at.refusal = nil, nil
				b.runFor(f, time.Minute-time.Since(start))
				require.Equal(t, "sha256:8", b.snapshot().RolloutState.Target.Digest)
			})
		})
	}
}

func TestTagFollower_BacksOffWhileRegistryIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		at := &fakeRegistry{unreachable: errors.New("the registry does not answer")}
		f := newTagFollower(b, at)
		b.runFor(f, time.Hour)
		at.polls = 0
		b.runFor(f, 10*time.Hour)
		require.InDelta(t, 64, at.polls, 17, "every ten minutes, with jitter")
	})
}

func TestTagFollower_KeepsStartTimeThatAnotherMasterRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		at := &fakeRegistry{PublishedTag: rollout.PublishedTag{Image: rollout.Image{Digest: "sha256:8"}}}
		f := newTagFollower(b, at)
		b.runFor(f, time.Minute)

		at.Claims = []map[string]string{{"channel": "stable", "seq": "1", "start": time.Now().Add(5 * time.Minute).Format(time.RFC3339)}}
		s := b.snapshot()
		_, err := s.CommitRollout(t.Context(), b.ledger,
			rollout.ObserveTag{State: s.Rollout(time.Now()).EvaluateTag(f.SiteID, f.tag, at.PublishedTag)})
		require.NoError(t, err)
		b.runFor(f, 4*time.Minute)
		require.Empty(t, at.started)
		b.runFor(f, 3*time.Minute)
		require.Equal(t, []string{"sha256:8"}, at.started)
	})
}
