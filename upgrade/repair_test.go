package upgrade

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub"
)

// corruptSuperblock damages a file system so that it cannot be mounted, but e2fsck can repair it.
func corruptSuperblock(t *testing.T, file string) {
	t.Helper()
	require.NoError(t, os.Truncate(file, 20*mib))
	// Grow it to include the backup superblock at 8 MiB.
	out, err := exec.Command("sh", "-c", `e2fsck -fp "$0"; resize2fs "$0"`, file).CombinedOutput()
	require.NoError(t, err, "%s", out)
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(make([]byte, 1024), 1024)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

func TestRetrySlots_RepairsStateFileSystem(t *testing.T) {
	systemtest.Needs(t, "root") // to damage a file system
	d := newDisk(t, "v1", "v0")
	corruptSuperblock(t, d.file("state"))
	require.Equal(t, Recovery, d.simulateGRUB(t).Slot)
	m := d.start(t, bootedRecovery)
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.NotEmpty(t, s.Slots[Active].Problem)
	require.NoError(t, m.RetrySlots(t.Context(), Options{}))
	require.Equal(t, initialVersions, m.versions(t))
	m.powerOff()
	require.Equal(t, Active, d.simulateGRUB(t).Slot)
}

func TestRetrySlots_CopiesRecoveryIfNoSlotIsIntact(t *testing.T) {
	d := newDisk(t, "v1", "v0")
	m := d.start(t, bootedRecovery)
	require.NoError(t, withVolume(m.StateDevice, func(v volume) error {
		return v.writable(t.Context(), func() error {
			return errors.Join(os.Truncate(v.path(Active), 1000), os.Remove(v.path(Passive)))
		})
	}))
	require.NoError(t, m.RetrySlots(t.Context(), Options{}))
	m.powerOff()
	expectSlot(Active, "recovery")(t, d)
	require.Equal(t, Active, d.simulateGRUB(t).Slot)
}

func TestUpgrade_RecreatesStateFileSystemInRecovery(t *testing.T) {
	systemtest.Needs(t, "root") // to damage a file system
	d := newDisk(t, "v1", "v0")
	require.NoError(t, os.Truncate(d.file("state"), 0))
	require.NoError(t, os.Truncate(d.file("state"), 6*mib))
	m := d.start(t, bootedRecovery)
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err)
	m.powerOff()
	expectSlot(Active, "v2")(t, d)
	require.Equal(t, Active, d.simulateGRUB(t).Slot)
	at := tempDirIn(t, d.dir)
	mountLoop(t, d.file("state"), at, unix.MS_RDONLY, "noload", func() {
		script, err := os.ReadFile(filepath.Join(at, grub.ConfigFile))
		require.NoError(t, err)
		require.NotEmpty(t, script)
	})
}

func TestMarkGood_DoesNotQuarantinePreviouslyGoodImage(t *testing.T) {
	d, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	m.updateEnv(t, func(e *grub.Env) {
		e.FellBack, e.Active = "active:tries", grub.Trial{ID: imageID("v1"), Tries: grub.GoodTries}
	})
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Empty(t, s.Quarantined)
	require.Equal(t, condition.GoodImageNotBooting.New("count", 9), s.FallbackReason)
	require.NoError(t, syncFS(m.OEM))
	next := d.copyTo(t, filepath.Join(tempDir(t), "copy"))
	require.Equal(t, Active, next.simulateGRUB(t).Slot, "power failures may have exhausted the attempts")
	require.Equal(t, Passive, next.simulateGRUB(t).Slot)

	// The slot is intact, so an upgrade to the same image makes it boot again.
	r, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{})
	require.NoError(t, err)
	require.True(t, r.Unchanged)
	require.NoError(t, syncFS(m.OEM))
	require.Equal(t, Active, d.copyTo(t, filepath.Join(tempDir(t), "copy")).simulateGRUB(t).Slot)
}
