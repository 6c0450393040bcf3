package commands

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

func TestChangeRollout_FetchesImageOnlyForAdmin(t *testing.T) {
	view := sitetest.Site(t)
	state, err := roles.ReadState(view)
	require.NoError(t, err)
	var fetched []string
	c := &Commands{
		Watch: siteFunc(func() (*site.Snapshot, error) {
			return &site.Snapshot{Self: sitetest.A, View: view, State: state}, nil
		}),
		FetchImage: func(_ context.Context, source string, _ int64) (rollout.Image, error) {
			fetched = append(fetched, source)
			return rollout.Image{}, errors.New("the registry does not answer")
		},
	}
	req := api.RolloutRequest{Action: api.RolloutStart, Target: &rollout.Image{Source: "oci:box:v8"}}
	as := func(right roles.AccessLevel) context.Context {
		return api.WithCaller(t.Context(), &api.Caller{Me: api.Me{Name: "anna", Role: right}})
	}
	_, err = c.ChangeRollout(as(roles.LevelOperator), req)
	require.ErrorIs(t, err, api.ErrRefused)
	require.Empty(t, fetched)
	other := req
	other.Action = api.RolloutResume
	_, err = c.ChangeRollout(as(roles.LevelOperator), other)
	require.ErrorContains(t, err, "nothing is paused")
	require.Empty(t, fetched, "other actions must not fetch an image")
	_, err = c.ChangeRollout(as(roles.LevelAdmin), req)
	require.EqualError(t, err, "oci:box:v8: the registry does not answer")
	require.Len(t, fetched, 1)

	// An admin is removed during the fetch, while the connection stays open.
	const laptop roles.NodeID = "laptop"
	without := view
	view = decisions.NewView(9, append(view.List(""), sitetest.Record(t, roles.UserKey(laptop), 9,
		roles.User{Name: "anna", Level: roles.LevelAdmin}))...)
	c.FetchImage = func(context.Context, string, int64) (rollout.Image, error) {
		view = without
		return rollout.Image{Digest: "sha256:1"}, nil
	}
	anna := &api.Caller{Me: api.Me{Name: "anna", Role: roles.LevelAdmin}, Key: laptop}
	_, err = c.ChangeRollout(api.WithCaller(t.Context(), anna), req)
	require.ErrorIs(t, err, api.ErrRefused)
	require.ErrorContains(t, err, "the role of anna is none (user removed)")
}

func TestChangeRollout_ReportsRefusedImageAsRefusal(t *testing.T) {
	inNewShop(t, func(s *shop) {
		s.FetchImage = func(context.Context, string, int64) (rollout.Image, error) {
			return rollout.Image{}, upgrade.ErrRefused
		}
		_, err := s.ChangeRollout(s.t.Context(), api.RolloutRequest{Action: api.RolloutStart, Target: &rollout.Image{Source: "os:v2"}})
		var exit *api.ExitError
		require.ErrorAs(s.t, err, &exit)
		require.Equal(s.t, api.ExitRefused, exit.Code)
	})
}

// contendedLedger simulates a write of the rollout record by the coordinator just before each of the first proposals.
type contendedLedger struct {
	Ledger
	proposed  *sitetest.Ledger
	conflicts int
}

func (l *contendedLedger) Sync(context.Context) error { return nil }

func (l *contendedLedger) Propose(ctx context.Context, txn decisions.Txn) (uint64, error) {
	if l.conflicts > 0 {
		l.conflicts--
		record, _, err := roles.Read[rollout.State](l.proposed.View(), roles.KeyRollout)
		if err != nil {
			return 0, err
		}
		record.Value.Staged = true
		if _, err := site.Commit(ctx, l.proposed, roles.KeyRollout, record, decisions.Txn{}); err != nil {
			return 0, err
		}
	}
	return l.proposed.Propose(ctx, txn)
}

func TestChangeRollout_RetriesAfterConflict(t *testing.T) {
	for faster, want := range map[int]error{1: nil, maxAttempts - 1: nil, maxAttempts: ledger.ErrConflict} {
		result := sitetest.NewLedger("", sitetest.Site(t))
		c := &Commands{
			Ledger: &contendedLedger{proposed: result, conflicts: faster}, Agent: new(controllertest.Agent),
			Watch: siteFunc(func() (*site.Snapshot, error) {
				view := result.View()
				state, err := roles.ReadState(view)
				require.NoError(t, err)
				record, _, err := roles.Read[rollout.State](view, roles.KeyRollout)
				return &site.Snapshot{Self: sitetest.A, View: view, State: state, RolloutState: record.Value}, err
			}),
		}
		_, err := c.ChangeRollout(t.Context(), api.RolloutRequest{Action: api.RolloutPause})
		require.ErrorIs(t, err, want)
		now, err := c.Watch.Snapshot()
		require.NoError(t, err)
		require.True(t, now.RolloutState.Staged, "the coordinator's decision stays")
		require.Equal(t, want == nil, len(now.RolloutState.Holds) == 1, "paused")
	}
}

func TestChangeRollout_RefusesBundleBeforeAnythingChanges(t *testing.T) {
	bundle := rollout.Image{Digest: "sha256:9", Version: "v9", Application: rollout.Application{
		Digest: "sha256:a", Version: "v9", Bundle: "sha256:9", Platforms: []string{"linux/amd64"},
	}}
	start := func(t rollout.Image) api.RolloutRequest {
		return api.RolloutRequest{Action: api.RolloutStart, Target: &t}
	}
	initial := start(rollout.Image{Digest: "sha256:8", Source: "oci:os"})
	initial.Release, initial.IsMedia = "oci:os", true
	for want, c := range map[string]struct {
		platform string
		request  api.RolloutRequest
	}{
		"no container images for box (linux/arm64)": {"linux/arm64", start(bundle)},
		"is an OS image, not a bundle":              {"linux/amd64", initial},
	} {
		b := controllertest.NewSingleNodeSite(t)
		b.Publish(func(f *site.Facts) { f.Rollout.Platform = c.platform })
		commands := &Commands{Ledger: &contendedLedger{proposed: b.Ledger}, Agent: new(controllertest.Agent), Watch: b.Watch}
		_, err := commands.commitRollout(t.Context(), b.Snapshot(), c.request)
		require.ErrorContains(t, err, want)
		require.Zero(t, b.Snapshot().RolloutState)
	}
}

func TestChangeRollout_RefusesBundleWithEmbeddedRegistry(t *testing.T) {
	bundle := rollout.Image{Digest: "sha256:9", Application: rollout.Application{Digest: "sha256:a"}}
	b := controllertest.NewSingleNodeSite(t)
	c := &Commands{Ledger: &contendedLedger{proposed: b.Ledger}, Watch: b.Watch, EmbeddedRegistry: true}
	_, err := c.commitRollout(t.Context(), b.Snapshot(), api.RolloutRequest{Action: api.RolloutStart, Target: &bundle})
	require.ErrorIs(t, err, api.ErrRefused)
	require.ErrorContains(t, err, "k3s.embedded_registry")
	require.Zero(t, b.Snapshot().RolloutState)
}
