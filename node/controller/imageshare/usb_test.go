package imageshare

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestAStickIsLookedAtOnce(t *testing.T) {
	plugged, looks, changes := "", 0, 0
	failure := errors.New("image is not signed")
	o := &USBWatcher{
		Drives: func() string { return plugged }, Changed: func() { changes++ },
		Import: func(context.Context) (rollout.Image, error) {
			looks++
			return rollout.Image{Digest: "sha256:1", Version: "v2", Source: "site:sha256:1"}, failure
		},
	}
	reported := func() site.OfferedImage {
		var f site.Facts
		o.ReportFacts(&f)
		return f.Rollout.Offered
	}
	run := func() error {
		_, err := o.Run(t.Context(), &site.Snapshot{})
		return err
	}
	require.NoError(t, run())
	require.Zero(t, looks)

	plugged = "/dev/sdb1 17"
	require.ErrorIs(t, run(), failure)
	require.ErrorIs(t, run(), failure, "it is said for as long as the stick is there")
	require.Equal(t, 1, looks)
	require.Empty(t, reported())

	failure, plugged = nil, "/dev/sdb1 18"
	require.NoError(t, run())
	require.NoError(t, run())
	require.Equal(t, 2, looks)
	require.Equal(t, site.OfferedImage{Digest: "sha256:1", Version: "v2", Source: "site:sha256:1"}, reported())

	failure, plugged = errors.New("image is not signed"), "/dev/sdb1 19"
	require.Error(t, run())
	require.Empty(t, reported(), "the stick before is gone")

	plugged = ""
	require.NoError(t, run())
	require.Empty(t, reported())
	require.Equal(t, 4, changes)
}
