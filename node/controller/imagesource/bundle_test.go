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
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// fakeBundleSource resolves every reference to one image.
type fakeBundleSource struct {
	site    *controllertest.SingleNodeSite
	image   rollout.Image
	err     error
	fetches int
}

func (f *fakeBundleSource) ChangeRollout(ctx context.Context, _ api.RolloutRequest) (api.Rollout, error) {
	f.fetches++
	if f.err != nil {
		return api.Rollout{}, f.err
	}
	s := f.site.Snapshot()
	_, err := s.CommitRollout(ctx, f.site.Ledger, s.RolloutState.StartInitialBundle(f.image, time.Now()))
	return api.Rollout{}, err
}

// run runs a BundleStarter for an hour, and returns its last conditions.
func (f *fakeBundleSource) run(t *testing.T, initial string) (found condition.List) {
	b := &BundleStarter{Env: controllertest.Env(f.site.Ledger), Initial: initial, Rollouts: f}
	for range 60 {
		var err error
		found, err = b.Reconcile(t.Context(), f.site.Snapshot())
		require.NoError(t, err)
		time.Sleep(time.Minute)
	}
	return found
}

var shopBundle = rollout.Image{
	Digest: "sha256:9", Version: "v9", Platforms: map[string]string{"linux/amd64": "sha256:8"},
	Application: rollout.Application{Digest: "sha256:a", Version: "v9", Bundle: "sha256:9"},
}

func TestBundleStarter_StartsBundleOfCloudConfigOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeBundleSource{site: controllertest.NewSingleNodeSite(t), image: shopBundle, err: errors.New("no uplink")}
		require.Empty(t, f.run(t, ""))
		require.Zero(t, f.fetches)
		require.Equal(t, condition.InitialBundleFailed.New("error", f.err).List(), f.run(t, "oci:shop:v9"))
		require.Less(t, f.fetches, 15, "the retries back off")

		f.err, f.fetches = nil, 0
		require.Empty(t, f.run(t, "oci:shop:v9"))
		require.Equal(t, 1, f.fetches)
		require.Equal(t, shopBundle, f.site.Snapshot().RolloutState.Target.Image)
		require.Empty(t, roles.ManualChange(f.site.Ledger.View()), "the site may still merge in its first hour")
	})
}
