package imageshare

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

type fakeDrives struct {
	fingerprint string
	err         error
	imports     int
}

func (d *fakeDrives) USBFingerprint() string { return d.fingerprint }

func (d *fakeDrives) ImportUSB(context.Context) (rollout.Image, error) {
	d.imports++
	return rollout.Image{Digest: "sha256:1", Version: "v2", Source: "site:sha256:1"}, d.err
}

func TestUSBWatcher_ImportsEachDriveOnce(t *testing.T) {
	drives := &fakeDrives{err: errors.New("image is not signed")}
	rejected := condition.USBImageRejected.New("error", drives.err).List()
	w := &USBWatcher{Env: controllertest.Env(nil), Drives: drives}
	var reported site.OfferedImage
	run := func() condition.List {
		result, err := w.Reconcile(t.Context(), &site.Snapshot{})
		require.NoError(t, err)
		require.Equal(t, w.HostOS, result.Next == 0)
		require.NotNil(t, result.Facts)
		reported = result.ReportedFacts().Rollout.Offered
		return result.Conditions
	}
	require.Empty(t, run())
	require.Zero(t, drives.imports)

	drives.fingerprint = "/dev/sdb1 17"
	require.Equal(t, rejected, run())
	require.Equal(t, rejected, run(), "the condition lasts while the drive is plugged in")
	require.Equal(t, 1, drives.imports)
	require.Empty(t, reported)

	drives.err, drives.fingerprint = nil, "/dev/sdb1 18"
	require.Empty(t, run())
	require.Empty(t, run())
	require.Equal(t, 2, drives.imports)
	require.Equal(t, site.OfferedImage{Digest: "sha256:1", Version: "v2", Source: "site:sha256:1"}, reported)

	drives.err, drives.fingerprint = errors.New("image is not signed"), "/dev/sdb1 19"
	require.Equal(t, rejected, run())
	require.Empty(t, reported, "the previous drive is gone")

	drives.fingerprint = ""
	require.Empty(t, run())
	require.Empty(t, reported)

	w.HostOS, drives.fingerprint = true, "/dev/sdb1 20"
	require.Empty(t, run())
	require.Equal(t, 3, drives.imports, "a package installation ignores drives")
}
