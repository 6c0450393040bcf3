package upgrade

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

func (m bootedMachine) stage(t testing.TB, version string) {
	t.Helper()
	r, err := m.Upgrade(t.Context(), &fakeImage{version: version}, Options{Stage: true})
	require.NoError(t, err)
	require.Equal(t, Result{Slot: Staged, ID: imageID(version), Version: version}, r)
}

func (m bootedMachine) requirePending(t testing.TB, digest string) {
	t.Helper()
	waiting, err := m.PendingDigest()
	require.NoError(t, err)
	require.Equal(t, digest, waiting)
}

// slotsWithStaged returns initialVersions with a staged version added.
func slotsWithStaged(version string) map[string]string {
	all := maps.Clone(initialVersions)
	all[Staged] = version
	return all
}

// diskWithStaged returns a disk with v1 and v0 in its slots, and the given version staged.
func diskWithStaged(t testing.TB, version string) testDisk {
	t.Helper()
	d := newDisk(t, "v1", "v0")
	m := d.start(t, bootedActive)
	m.requirePending(t, "")
	m.stage(t, version)
	m.powerOff()
	return d
}

func TestWithImage_ReadsAStagedOrArmedImage(t *testing.T) {
	m := diskWithStaged(t, "v2").start(t, bootedActive)
	defer m.powerOff()
	identity := func(root string) error {
		text, err := os.ReadFile(filepath.Join(root, ImageDir, fileImage))
		require.Contains(t, string(text), imageID("v2"))
		return err
	}
	require.NoError(t, m.WithImage(imageID("v2"), identity))
	require.ErrorIs(t, m.WithImage(imageID("v3"), identity), ErrRefused)
	_, err := m.Arm(t.Context(), imageID("v2"), Options{})
	require.NoError(t, err)
	require.NoError(t, m.WithImage(imageID("v2"), identity))
}

func TestStagedImage_SurvivesRebootsUntilArmed(t *testing.T) {
	gone := &fakeImage{version: "v2", chunk: func() error { return image.ErrUnreachable }}
	for name, arm := range map[string]func(bootedMachine) (Result, error){
		"by its id":           func(m bootedMachine) (Result, error) { return m.Arm(t.Context(), imageID("v2"), Options{}) },
		"by the same upgrade": func(m bootedMachine) (Result, error) { return m.Upgrade(t.Context(), gone, Options{}) },
	} {
		t.Run(name, func(t *testing.T) {
			d := diskWithStaged(t, "v2")
			for range 3 {
				require.Equal(t, Active, d.simulateGRUB(t).Slot)
			}
			m := d.start(t, bootedActive)
			require.Equal(t, slotsWithStaged("v2"), m.versions(t))
			m.requirePending(t, "sha256:"+imageID("v2"))
			r, err := arm(m)
			require.NoError(t, err)
			m.requirePending(t, "sha256:"+imageID("v2"))
			require.Equal(t, Result{Slot: Active, ID: imageID("v2"), Version: "v2"}, r)
			require.False(t, gone.pulled)
			require.Equal(t, map[string]string{Active: "v2", Passive: "v1", Recovery: "recovery"}, m.versions(t))
			m.powerOff()
			require.Equal(t, imageID("v2"), d.simulateGRUB(t).ID)
		})
	}
}

func TestStagedImage_IsNotArmedIfCorrupt(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	rot := func() {
		require.NoError(t, withVolume(m.StateDevice, func(v volume) error {
			return v.writable(t.Context(), func() error {
				data, err := os.ReadFile(v.path(transitionSlot))
				require.NoError(t, err)
				at := bytes.Index(data, []byte("v2usr/lib/a"))
				require.Positive(t, at)
				require.NoError(t, os.Chmod(v.path(transitionSlot), 0o600)) // only root can open it otherwise
				f, err := os.OpenFile(v.path(transitionSlot), os.O_WRONLY, 0)
				require.NoError(t, err)
				require.NoError(t, f.Chmod(completeMode))
				_, err = f.WriteAt([]byte("?"), int64(at))
				return errors.Join(err, f.Close())
			})
		}))
	}
	m.stage(t, "v2")
	rot()
	_, err := m.Arm(t.Context(), imageID("v2"), Options{})
	require.ErrorIs(t, err, ErrRefused)
	require.Equal(t, initialVersions, m.versions(t), "nobody counts on it any more")

	m.stage(t, "v2")
	rot()
	img := &fakeImage{version: "v2"}
	_, err = m.Upgrade(t.Context(), img, Options{})
	require.NoError(t, err)
	require.True(t, img.pulled, "the image is written again")
	require.Equal(t, "v2", m.versions(t)[Active])
}

// unreachableImage is an image whose registry is down.
type unreachableImage struct{ fakeImage }

func (*unreachableImage) Pull(context.Context) error { return image.ErrUnreachable }

func TestStagedImage_IsReplacedOnlyAfterPull(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.slotSize = 2 * mib // only one fits
	m.stage(t, "v2")
	_, err := m.Upgrade(t.Context(), &unreachableImage{fakeImage{version: "v3"}}, Options{Stage: true})
	require.ErrorIs(t, err, image.ErrUnreachable)
	require.Equal(t, slotsWithStaged("v2"), m.versions(t))
	m.stage(t, "v3")
	require.Equal(t, slotsWithStaged("v3"), m.versions(t))
	_, err = m.Arm(t.Context(), imageID("v2"), Options{})
	require.ErrorIs(t, err, ErrRefused)
	require.Equal(t, slotsWithStaged("v3"), m.versions(t))
}

func TestStagedImage_SurvivesOtherOperations(t *testing.T) {
	for name, c := range map[string]struct {
		boot Boot
		do   func(m bootedMachine) error
	}{
		"a rollback": {bootedActive, func(m bootedMachine) error { return m.Rollback(Options{}) }},
		"an upgrade of recovery": {bootedActive, func(m bootedMachine) error {
			_, err := m.Upgrade(t.Context(), &fakeImage{version: "recovery"}, Options{Recovery: true, Force: true})
			return err
		}},
		"an upgrade to the running image": {bootedActive, func(m bootedMachine) error {
			_, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{})
			return err
		}},
		"the last resort": {bootedRecovery, func(m bootedMachine) error { return m.RetrySlots(t.Context(), Options{}) }},
		"a reset": {Boot{Slot: Recovery, Image: imageID("recovery"), Reset: true}, func(m bootedMachine) error {
			return m.Reset(t.Context(), Options{})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if c.boot.Reset {
				systemtest.Needs(t, "root") // to wipe COS_PERSISTENT
			}
			m := diskWithStaged(t, "v2").start(t, c.boot)
			defer m.powerOff()
			require.NoError(t, c.do(m))
			require.Equal(t, slotsWithStaged("v2"), m.versions(t))
		})
	}
}

func TestStagedImage_ReplacesFailedImageAfterFallback(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	m.stage(t, "v2")
	m.updateEnv(t, func(e *grub.Env) {
		e.Good, e.FellBack, e.Active = []string{imageID("v0")}, "active:tries", grub.Trial{ID: imageID("v1"), Tries: 2}
	})
	_, err := m.Arm(t.Context(), imageID("v2"), Options{})
	require.ErrorIs(t, err, ErrRefused, "the other is not quarantined yet")
	require.Equal(t, slotsWithStaged("v2"), m.versions(t))
	require.NoError(t, m.MarkGood(Options{}))
	_, err = m.Arm(t.Context(), imageID("v2"), Options{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{Active: "v2", Passive: "v0", Recovery: "recovery"}, m.versions(t))
}

// If a site rolls back and then retries the same version, its machines already hold the image.
func TestStagedImage_RetriesRolledBackImage(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	require.NoError(t, m.Rollback(Options{}))
	m.stage(t, "v1")
	_, err := m.Arm(t.Context(), imageID("v1"), Options{})
	require.NoError(t, err)
	require.Equal(t, grub.Trial{}, m.env(t).Active)
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Equal(t, OutcomeStarted, s.LastUpgrade.Outcome)
}

func TestStagedImage_ReplacesActiveAfterLossOfEnvironment(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	require.NoError(t, os.Remove(envPath(m.OEM)))
	require.NoError(t, m.MarkGood(Options{}))
	m.stage(t, "v1")
	for range 2 { // an agent that crashes arms it again
		_, err := m.Arm(t.Context(), imageID("v1"), Options{})
		require.NoError(t, err)
	}
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Equal(t, OutcomeStarted, s.LastUpgrade.Outcome)
	require.True(t, s.Slots[Passive].Good)
}

// An image whose attempts were exhausted by power failures is still in the active slot. Staging it must not make it
// boot.
func TestStagedImage_AlreadyActiveArmsNothing(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	m.updateEnv(t, func(e *grub.Env) { e.Active = grub.Trial{ID: imageID("v1"), Tries: grub.GoodTries} })
	before := m.env(t)
	r, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{Stage: true})
	require.NoError(t, err)
	require.True(t, r.Unchanged)
	require.Equal(t, before, m.env(t))
}

// expectStaged returns a check that the version is staged and the slots are unchanged.
func expectStaged(version string) func(testing.TB, testDisk) {
	return func(t testing.TB, d testDisk) {
		at := tempDirIn(t, d.dir)
		mountLoop(t, d.file("state"), at, unix.MS_RDONLY, "noload", func() {
			for slot, version := range map[string]string{Active: "v1", Passive: "v0", transitionSlot: version} {
				file := filepath.Join(at, SlotFile(slot))
				require.NoError(t, VerifySlot(t.Context(), file))
				id, err := ReadSlot(file)
				require.NoError(t, err)
				require.Equal(t, version, id.Version)
			}
			require.True(t, isComplete(filepath.Join(at, SlotFile(transitionSlot))))
		})
	}
}
