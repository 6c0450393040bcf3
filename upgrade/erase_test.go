package upgrade

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/grub"
)

func TestErase_LeavesNoSecretOnDiskDespitePowerCut(t *testing.T) {
	systemtest.Needs(t, "root") // to wipe COS_PERSISTENT
	secret, inReset := []byte("the payment key"), Boot{Slot: Recovery, Image: imageID("recovery"), Reset: true}
	d := newDisk(t, "v1", "v0")
	at := tempDirIn(t, d.dir)
	for _, partition := range []string{"oem", "persistent"} {
		mountLoop(t, d.file(partition), at, 0, "", func() {
			require.NoError(t, os.WriteFile(filepath.Join(at, "90_custom.yaml"), secret, 0o600))
		})
	}
	m := d.start(t, inReset)
	defer m.powerOff()
	require.NoError(t, m.RequestErase(Options{}))
	steps := 0
	require.NoError(t, m.Reset(t.Context(), Options{Step: func(step string) {
		steps++
		cut := d.copyTo(t, filepath.Join(tempDir(t), "cut"))
		again := cut.start(t, inReset)
		defer again.powerOff()
		if again.env(t).NextEntry == grub.EntryStateReset {
			require.NoError(t, again.Reset(t.Context(), Options{}), step)
		}
		for _, partition := range []string{"oem", "persistent"} {
			raw, err := os.ReadFile(cut.file(partition))
			require.NoError(t, err)
			require.False(t, bytes.Contains(raw, secret), "%s, after %s", partition, step)
		}
	}}))
	require.GreaterOrEqual(t, steps, 3)
	require.Empty(t, m.env(t).NextEntry)
}

func TestErase_DoesNotOutliveItsRequest(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	for _, replace := range []func(Options) error{m.CancelReset, m.RequestReset} {
		require.NoError(t, m.RequestErase(Options{}))
		require.True(t, diskcrypt.IsEraseRequested(m.OEM))
		require.NoError(t, replace(Options{}))
		require.False(t, diskcrypt.IsEraseRequested(m.OEM))
	}
}
