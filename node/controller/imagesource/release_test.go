package imagesource

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// fakeBundleSource resolves every reference to one image.
type fakeBundleSource struct {
	site    *controllertest.SingleNodeSite
	image   rollout.Image
	err     error
	fetches int
}

func (f *fakeBundleSource) ChangeRollout(ctx context.Context, req api.RolloutRequest) (api.Rollout, error) {
	f.fetches++
	if f.err != nil {
		return api.Rollout{}, f.err
	}
	s := f.site.Snapshot()
	start := s.Rollout(time.Now()).StartInitialBundle(f.image)
	if req.Release == s.Settings.Release {
		start = s.Rollout(time.Now()).StartRelease(f.image)
	}
	_, err := s.CommitRollout(ctx, f.site.Ledger, start)
	return api.Rollout{}, err
}

func (f *fakeBundleSource) set(t *testing.T, key string, record any) {
	_, err := f.site.Ledger.Propose(t.Context(), decisions.Txn{}.Set(key, sitetest.Record(t, key, 0, record).Value))
	require.NoError(t, err)
}

// run runs a ReleaseStarter for an hour, and returns its last conditions.
func (f *fakeBundleSource) run(t *testing.T, media string) (found condition.List) {
	b := &ReleaseStarter{Env: controllertest.Env(f.site.Ledger), Media: media, Rollouts: f}
	for range 60 {
		result, err := b.Reconcile(t.Context(), f.site.Snapshot())
		require.NoError(t, err)
		found = result.Conditions
		time.Sleep(time.Minute)
	}
	return found
}

var shopBundle = rollout.Image{
	Digest: "sha256:9", Version: "v9", Platforms: map[string]string{"linux/amd64": "sha256:8"},
	Application: rollout.Application{Digest: "sha256:a", Version: "v9", Bundle: "sha256:9"},
}

func TestReleaseStarter_StartsBundleOfMediaOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), image: shopBundle, err: errors.New("no uplink")}
		require.Empty(t, f.run(t, "oci:shop:v9"), "the settings may still name a release")
		f.set(t, roles.KeySettings, roles.Settings{})
		require.Empty(t, f.run(t, ""))
		require.Zero(t, f.fetches)
		require.Equal(t, condition.ReleaseStartFailed.New("error", f.err).List(), f.run(t, "oci:shop:v9"))
		require.Less(t, f.fetches, 15, "the retries back off")

		f.err, f.fetches = nil, 0
		require.Empty(t, f.run(t, "oci:shop:v9"))
		require.Equal(t, 1, f.fetches)
		require.Equal(t, shopBundle, f.site.Snapshot().RolloutState.Target)
		require.Empty(t, roles.ManualChange(f.site.Ledger.View()), "the site may still merge in its first hour")
	})
}

func TestReleaseStarter_NamesNextStepOfSiteThatIsFarBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), image: shopBundle, err: errors.New("no uplink")}
		f.set(t, roles.KeySettings, roles.Settings{Release: "shop:v9"})
		f.run(t, "")
		skip := condition.TargetSkipsK3sVersion.New("image", "v9", "version", 39, "current", 36, "skipped", "x", "next", 37)
		f.err = &rollout.HaltError{Reason: skip.List()}
		f.run(t, "")
		_, reason := f.site.Snapshot().Rollout(time.Now()).ReleaseStatus()
		require.Equal(t, condition.ReleaseTooFarAhead.New("image", "v9", "version", 39, "current", 36, "skipped", "x", "next", 37).List(), reason)
	})
}

func TestReleaseStarter_ReportsFailureAndKeepsTrying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), image: shopBundle, err: errors.New("unsigned")}
		state := func() rollout.ReleaseState {
			state, _ := f.site.Snapshot().Rollout(time.Now()).ReleaseStatus()
			return state
		}
		f.set(t, roles.KeySettings, roles.Settings{Release: "shop:v9"})
		require.Equal(t, rollout.ReleaseProgressing, state())
		require.True(t, f.run(t, "").Has(condition.ReleaseStartFailed))
		require.Equal(t, rollout.ReleaseHalted, state())

		f.err, f.fetches = nil, 0
		require.Empty(t, f.run(t, "oci:media"))
		require.Equal(t, 1, f.fetches)
		require.Equal(t, rollout.ReleaseProgressing, state())
	})
}

// Each run has a new controller, as after a change of coordinator.
func TestReleaseStarter_DoesNotDownloadCorruptReleaseAgainUnasked(t *testing.T) {
	for media, settings := range map[string]roles.Settings{"": {Release: "shop:v9"}, "oci:media": {}} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), image: shopBundle, err: image.ErrDigest}
			f.set(t, roles.KeySettings, settings)
			for range 3 {
				require.Equal(t, []condition.Code{condition.ReleaseCorrupt}, f.run(t, media).Codes())
			}
			require.Equal(t, 2, f.fetches)
			s := f.site.Snapshot()
			require.True(t, s.Rollout(time.Now()).IsStopped())

			f.err = nil
			_, err := s.CommitRollout(t.Context(), f.site.Ledger, rollout.Resume{})
			require.NoError(t, err)
			require.Empty(t, f.run(t, media))
			require.Equal(t, shopBundle, f.site.Snapshot().RolloutState.Target)
		})
	}
}

func TestReleaseStarter_WaitsForRestOfRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), image: shopBundle}
		revision := roles.Revision{Number: 2, Digest: "2"}
		f.set(t, roles.KeySettings, roles.Settings{Release: "shop:v9"})
		f.set(t, roles.KeyConfiguration, roles.Configuration{Target: "a", Slots: map[string]roles.Revision{"a": revision}})
		f.run(t, "")
		require.Zero(t, f.fetches)
		f.site.Publish(func(own *site.Facts) { own.Configuration.ID = revision.ID() })
		f.run(t, "")
		require.Equal(t, 1, f.fetches)
	})
}

// The registry has lost a layer (rauc-hawkbit-updater#158).
func TestReleaseStarter_RetriesMissingImageSlowlyUntilItIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), err: image.ErrNotFound}
		f.set(t, roles.KeySettings, roles.Settings{Release: "os:v2"})
		require.Contains(t, f.run(t, "").Explain(nil).Paragraph(), image.ErrNotFound.Error())
		require.Greater(t, f.fetches, 2)
		require.Less(t, f.fetches, 20, "in an hour")

		f.fetches = 0
		f.set(t, roles.KeySettings, roles.Settings{})
		require.Empty(t, f.run(t, ""))
		require.Zero(t, f.fetches)
	})
}
