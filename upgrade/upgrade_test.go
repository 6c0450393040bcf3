package upgrade

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

var bootedActive = Boot{Slot: Active, Image: imageID("v1")}

// bootFresh boots a new machine (v1 in active, v0 in passive, both good) for the duration of a test.
func bootFresh(t *testing.T, boot Boot) (testDisk, bootedMachine) {
	t.Helper()
	d := newDisk(t, "v1", "v0")
	m := d.start(t, boot)
	t.Cleanup(m.powerOff)
	return d, m
}

func (m bootedMachine) env(t testing.TB) grub.Env {
	t.Helper()
	env, err := grub.ReadEnv(envPath(m.OEM))
	require.NoError(t, err)
	return env
}

func (m bootedMachine) updateEnv(t testing.TB, change func(*grub.Env)) {
	t.Helper()
	env := m.env(t)
	change(&env)
	require.NoError(t, env.Write(envPath(m.OEM)))
}

// setBooted simulates a boot from another slot.
func (m bootedMachine) setBooted(t testing.TB, slot, version string) {
	t.Helper()
	require.NoError(t, os.WriteFile(filepath.Join(m.Run, "boot.json"),
		[]byte(`{"slot":"`+slot+`","image":"`+imageID(version)+`"}`), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(m.Root, ImageDir, fileImage),
		[]byte(`{"id":"`+imageID(version)+`"}`), 0o600))
}

func (m bootedMachine) versions(t testing.TB) map[string]string {
	t.Helper()
	s, err := m.State(t.Context(), true)
	require.NoError(t, err)
	all := map[string]string{}
	for name, slot := range s.Slots {
		require.Empty(t, slot.Problem, name)
		require.True(t, *slot.Verified, name)
		all[name] = slot.Version
	}
	return all
}

var initialVersions = map[string]string{Active: "v1", Passive: "v0", Recovery: "recovery"}

func TestUpgrade_IsRefusedOnTrial(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.updateEnv(t, func(e *grub.Env) { e.Good = []string{imageID("v0")} })
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{Force: true})
	require.ErrorIs(t, err, ErrRefused)
	require.Equal(t, initialVersions, m.versions(t))
}

func TestUpgrade_SkipsInstalledImage(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	r, err := m.Upgrade(t.Context(),
		&fakeImage{version: "v1", chunk: func() error { return errors.New("unpacked") }}, Options{})
	require.NoError(t, err)
	require.True(t, r.Unchanged)
}

func TestUpgrade_CallsInspectWithCompleteTree(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	var seen []string
	inspect := func(root string) {
		entries, err := os.ReadDir(root)
		require.NoError(t, err)
		require.NotEmpty(t, entries)
		seen = append(seen, root)
	}
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{Inspect: inspect})
	require.NoError(t, err)
	require.Len(t, seen, 1)
}

func TestUpgrade_ReusesFilesFromSlots(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	img := &fakeImage{version: "v2"}
	_, err := m.Upgrade(t.Context(), img, Options{})
	require.NoError(t, err)
	require.Equal(t, []string{"v1", "v0"}, img.trees)
}

func TestUpgrade_RepeatedBeforeRebootKeepsRunningImage(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	for _, version := range []string{"v2", "v3"} {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: version}, Options{})
		require.NoError(t, err)
	}
	require.Equal(t, map[string]string{Active: "v3", Passive: "v1", Recovery: "recovery"}, m.versions(t))
}

// capacity returns the size in bytes of the file system on a device.
func capacity(t testing.TB, device string) int64 {
	t.Helper()
	var fs unix.Statfs_t
	require.NoError(t, withVolume(device, func(v volume) error { return unix.Statfs(v.dir(), &fs) }))
	return int64(fs.Blocks) * fs.Bsize
}

func TestUpgrade_FailureLeavesMachineUnchanged(t *testing.T) {
	interrupted, cancel := context.WithCancel(t.Context())
	calls := 0
	for name, c := range map[string]struct {
		ctx  context.Context
		img  *fakeImage
		want error
	}{
		"the source fails": {
			t.Context(), &fakeImage{version: "v2", chunk: func() error { return image.ErrUnreachable }},
			image.ErrUnreachable,
		},
		"an interrupt": {interrupted, &fakeImage{version: "v2", chunk: func() error {
			if calls++; calls == 4 {
				cancel()
			}
			return nil
		}}, context.Canceled},
		"no space": {t.Context(), &fakeImage{version: "v2"}, ErrNoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			d, m := bootFresh(t, bootedActive)
			if errors.Is(c.want, ErrNoSpace) {
				m.slotSize = capacity(t, m.StateDevice) + mib
			}
			before := m.env(t)
			_, err := m.Upgrade(c.ctx, c.img, Options{})
			require.ErrorIs(t, err, c.want)
			require.Equal(t, initialVersions, m.versions(t))
			require.Equal(t, before, m.env(t))
			expectSlot(Active, "v1")(t, d) // also checks that no transition image remains
			require.Equal(t, !errors.Is(c.want, ErrNoSpace), c.img.pulled, "an image that does not fit is not pulled")
		})
	}
}

func TestUpgrade_StopsBeforeSwapIfOEMIsFull(t *testing.T) {
	systemtest.Needs(t, "root") // to fill a file system
	_, m := bootFresh(t, bootedActive)
	f, err := os.Create(filepath.Join(m.OEM, "full"))
	require.NoError(t, err)
	for _, size := range []int{64 << 10, 1 << 10} { // fill the last blocks too
		for err = nil; err == nil; {
			if _, err = f.Write(make([]byte, size)); err == nil {
				err = f.Sync()
			}
		}
		require.ErrorIs(t, err, unix.ENOSPC)
	}
	require.NoError(t, f.Close())
	_, err = m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.ErrorIs(t, err, unix.ENOSPC)
	require.Equal(t, slotsWithStaged("v2"), m.versions(t), "once there is space, it need not be written again")
}

func TestUpgrade_ExcludesOtherOperations(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2", chunk: func() error {
		require.ErrorIs(t, m.Rollback(Options{}), ErrBusy)
		_, err := m.State(t.Context(), false)
		return err // State does not need the lock
	}}, Options{})
	require.NoError(t, err)
}

// The agent marks the image good shortly after each boot, even if it already is.
func TestUpgrade_WaitsForBriefLock(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	ctx, stop := context.WithCancel(t.Context())
	var agent sync.WaitGroup
	defer agent.Wait()
	defer stop()
	agent.Go(func() {
		for ctx.Err() == nil {
			_ = m.MarkGood(Options{}) // ErrBusy during the upgrade
		}
	})
	for range 20 {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{Stage: true})
		require.NoError(t, err)
	}
}

func TestQuarantine_FollowsHealthyFallback(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	m.updateEnv(t, func(e *grub.Env) {
		e.Good, e.FellBack, e.Active = []string{imageID("v0")}, "active:tries", grub.Trial{ID: imageID("v1"), Tries: 3}
	})
	upgrade := func(force bool) error {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{Force: force})
		return err
	}
	require.NoError(t, m.MarkGood(Options{}))
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Len(t, s.Quarantined, 1)
	require.Equal(t, imageID("v1"), s.Quarantined[0].ID)
	require.Equal(t, condition.BootAttemptsExhausted, s.FallbackReason.Code)
	require.Empty(t, m.env(t).FellBack)

	require.ErrorIs(t, upgrade(false), ErrRefused)
	require.NoError(t, m.Unquarantine("sha256:"+imageID("v1"), "it was the switch", Options{}))
	require.ErrorIs(t, m.Unquarantine(imageID("v1"), "again", Options{}), ErrRefused)
	m.updateEnv(t, func(e *grub.Env) { e.FellBack = "active:tries" }) // a reboot
	require.NoError(t, m.MarkGood(Options{}))
	s, err = m.State(t.Context(), false)
	require.NoError(t, err)
	require.Empty(t, s.Quarantined, "the image was unquarantined")
	require.ErrorIs(t, upgrade(false), ErrRefused, "the image exhausted its boot attempts")
	require.NoError(t, upgrade(true))
	require.Empty(t, m.env(t).Active, "the boot counter is reset")
}

func TestQuarantine_SkipsInconclusiveImage(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.updateEnv(t, func(e *grub.Env) { e.Good = []string{imageID("v0")} })
	require.NoError(t, m.MarkInconclusive(Options{}))
	require.NoError(t, m.MarkInconclusive(Options{}))
	m.updateEnv(t, func(e *grub.Env) { e.FellBack, e.Active = "active:tries", grub.Trial{ID: imageID("v1"), Tries: 2} })
	m.setBooted(t, Passive, "v0")
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Empty(t, s.Quarantined)
	require.Equal(t, condition.BootAssessmentInconclusive, s.FallbackReason.Code)
	res, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{})
	require.NoError(t, err)
	require.False(t, res.Unchanged)
	require.Empty(t, m.env(t).Active, "the boot counter is reset")
	rec, err := metadataStore{oem: m.OEM}.readHistory()
	require.NoError(t, err)
	require.Empty(t, rec.Inconclusive)
}

func TestQuarantine_IsPerHardwareModel(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	require.NoError(t, metadataStore{m.OEM, func(string) {}}.writeHistory(
		history{Quarantined: []QuarantineEntry{{imageID("v2"), "an older box", condition.AgentUnresponsive.New(), time.Now()}}}))
	upgrade := func() error {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
		return err
	}
	here := m.Model
	m.Model = "an older box"
	require.ErrorIs(t, upgrade(), ErrRefused)
	m.Model = here
	require.NoError(t, upgrade())
}

func TestQuarantine_BadVerdictOverridesInconclusive(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.updateEnv(t, func(e *grub.Env) { e.Good = []string{imageID("v0")} })
	require.NoError(t, m.MarkInconclusive(Options{}))
	require.NoError(t, m.RecordBad(condition.AgentUnresponsive.New(), Options{}))
	require.NoError(t, m.MarkInconclusive(Options{}), "no effect after a verdict")
	m.updateEnv(t, func(e *grub.Env) { e.FellBack, e.Active = "active:tries", grub.Trial{ID: imageID("v1"), Tries: 2} })
	m.setBooted(t, Passive, "v0")
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Len(t, s.Quarantined, 1)
	require.Equal(t, condition.AgentUnresponsive, s.FallbackReason.Code)
}

func TestRollback_DoesNotQuarantine(t *testing.T) {
	d, m := bootFresh(t, bootedActive)
	require.NoError(t, m.Rollback(Options{}))
	require.NoError(t, syncFS(m.OEM))
	copied := d.copyTo(t, filepath.Join(tempDir(t), "copy"))
	decision := copied.simulateGRUB(t)
	require.Equal(t, Passive, decision.Slot)

	m.updateEnv(t, func(e *grub.Env) { e.FellBack = decision.Env.FellBack })
	m.setBooted(t, Passive, "v0")
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Empty(t, s.Quarantined)
}

func TestRollback_PreventsMarkGoodUntilReboot(t *testing.T) {
	for name, good := range map[string][]string{"on trial": {imageID("v0")}, "good before": {imageID("v1"), imageID("v0")}} {
		t.Run(name, func(t *testing.T) {
			d, m := bootFresh(t, bootedActive)
			m.updateEnv(t, func(e *grub.Env) { e.Good = good })
			require.NoError(t, m.Rollback(Options{}))
			require.NoError(t, m.MarkGood(Options{}))
			onTrial, err := m.IsOnTrial()
			require.NoError(t, err)
			require.False(t, onTrial)
			_, err = m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
			require.ErrorIs(t, err, ErrRefused)
			require.ErrorContains(t, err, "reboot")
			require.NoError(t, syncFS(m.OEM))
			require.Equal(t, Passive, d.copyTo(t, filepath.Join(tempDir(t), "copy")).simulateGRUB(t).Slot)
		})
	}
}

func TestRollback_FailureLeavesNoMarker(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	obstacle := filepath.Dir(historyPath(m.OEM)) // a dangling link: reads find nothing, and writes fail
	require.NoError(t, os.RemoveAll(obstacle))
	require.NoError(t, os.Symlink("nowhere", obstacle))
	require.Error(t, m.Rollback(Options{}))
	require.NoError(t, os.Remove(obstacle))
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err, "no reboot is pending")
}

func TestRollback_ReinstalledImageIsAssessedAgain(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	require.NoError(t, m.Rollback(Options{}))
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v1"}, Options{Force: true})
	require.NoError(t, err)
	m.updateEnv(t, func(e *grub.Env) {
		e.FellBack, e.Active = "active:tries", grub.Trial{ID: imageID("v1"), Tries: 2}
	})
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Len(t, s.Quarantined, 1)
}

func TestUpgrade_WaitsForPendingQuarantine(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	m.updateEnv(t, func(e *grub.Env) {
		e.Good, e.FellBack, e.Active = []string{imageID("v0")}, "active:tries", grub.Trial{ID: imageID("v1"), Tries: 2}
	})
	v2 := func(o Options) error {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, o)
		return err
	}
	require.ErrorIs(t, v2(Options{}), ErrRefused)
	require.NoError(t, v2(Options{Recovery: true}), "a recovery upgrade is allowed")
	require.NoError(t, m.MarkGood(Options{}))
	require.NoError(t, v2(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Len(t, s.Quarantined, 1)
}

func TestMachineState_ReportsInterruptedUpgrade(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	rec, err := metadataStore{oem: m.OEM}.readHistory()
	require.NoError(t, err)
	rec.LastUpgrade = &LastUpgrade{Slot: Active, To: imageID("v2"), Outcome: OutcomeStarted}
	require.NoError(t, metadataStore{m.OEM, func(string) {}}.writeHistory(rec))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Equal(t, OutcomeInterrupted, s.LastUpgrade.Outcome)
}

func TestReset_WipesEvenIfActiveCannotBeRestored(t *testing.T) {
	systemtest.Needs(t, "root") // to wipe COS_PERSISTENT
	_, m := bootFresh(t, Boot{Slot: Recovery, Image: imageID("recovery"), Reset: true})
	m.updateEnv(t, func(e *grub.Env) { e.Good, e.Active = nil, grub.Trial{ID: imageID("v1"), Tries: 2} })
	require.NoError(t, withVolume(m.RecoveryDevice, func(v volume) error {
		return v.writable(t.Context(), func() error { return os.Truncate(v.path(Recovery), testSlotSize/2) })
	}))
	require.Error(t, m.Reset(t.Context(), Options{}))
	require.NoError(t, withVolume(m.PersistentDevice, func(v volume) error {
		_, err := os.Stat(filepath.Join(v.dir(), "data"))
		require.ErrorIs(t, err, os.ErrNotExist)
		return nil
	}))
	require.Empty(t, m.env(t).NextEntry)
}

func TestRollback_ToUnprovenImageNeedsForce(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.updateEnv(t, func(e *grub.Env) { e.Good = []string{imageID("v1")} })
	require.ErrorIs(t, m.Rollback(Options{}), ErrRefused)
	require.NoError(t, m.Rollback(Options{Force: true}))
}

func TestMarkGood_RejectsKernelOfOtherImage(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.updateEnv(t, func(e *grub.Env) { e.Good = nil })
	require.NoError(t, os.WriteFile(filepath.Join(m.Root, ImageDir, fileImage), []byte(`{"id":"other"}`), 0o600))
	require.ErrorIs(t, m.MarkGood(Options{}), ErrDamaged)
	require.Empty(t, m.env(t).Good)
}

func TestMarkGood_RecreatesLostEnvironment(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	require.NoError(t, os.Remove(envPath(m.OEM)))
	require.NoError(t, m.MarkGood(Options{}))
	require.Equal(t, []string{imageID("v1")}, m.env(t).Good)
}

func TestReset_RequiresRecovery(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	require.ErrorIs(t, m.Reset(t.Context(), Options{}), ErrRefused)
	require.NoError(t, m.RequestReset(Options{}))
	require.Equal(t, grub.EntryStateReset, m.env(t).NextEntry)
}

func TestDrift_ListsUnexpectedFiles(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	etc := filepath.Join(m.Root, "etc")
	require.NoError(t, os.Mkdir(etc, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(etc, "mine"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(etc, "hostname"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(m.OEM, "note.txt"), nil, 0o600))
	for _, path := range []string{"bin/tool", ".muster/identity.json", ".state/opt.bind/data"} {
		path = filepath.Join(m.Root, "usr/local", path)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, nil, 0o600))
	}
	found, err := m.Drift(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"/oem/note.txt", "/usr/local/bin/tool"}, found)
}

func TestHistory_PreservesUnknownFields(t *testing.T) {
	r, err := decodeHistory([]byte(`{"future":{"a":1},"rolled_back":"x"}`))
	require.NoError(t, err)
	r.RolledBack = "y"
	data, err := r.encode()
	require.NoError(t, err)
	require.Contains(t, string(data), `"future"`)
	require.Contains(t, string(data), `"rolled_back": "y"`)
}

func FuzzDecodeRecord(f *testing.F) {
	f.Add([]byte(`{"quarantined":[{"id":"a","model":"b"}],"x":1}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := decodeHistory(data)
		if err != nil {
			return
		}
		again, err := r.encode()
		require.NoError(t, err)
		_, err = decodeHistory(again)
		require.NoError(t, err)
	})
}

func TestReset_ResumesAfterShutdown(t *testing.T) {
	systemtest.Needs(t, "root") // to wipe COS_PERSISTENT
	_, m := bootFresh(t, Boot{Slot: Recovery, Image: imageID("recovery"), Reset: true})
	m.updateEnv(t, func(e *grub.Env) { e.Active = grub.Trial{ID: imageID("v1"), Tries: grub.GoodTries} })
	ctx, cancel := context.WithCancel(t.Context())
	err := m.Reset(ctx, Options{Step: func(name string) {
		if name == "write chunk" {
			cancel()
		}
	}})
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, grub.EntryStateReset, m.env(t).NextEntry, "the next boot resumes the reset")
	require.NoError(t, m.Reset(t.Context(), Options{}))
	require.Empty(t, m.env(t).NextEntry)
}

func TestRollback_RebootedImageIsAssessedAgain(t *testing.T) {
	d, m := bootFresh(t, bootedActive)
	require.NoError(t, m.Rollback(Options{}))
	require.NoError(t, syncFS(m.OEM))
	// A reset, or recovery as the last resort, allows another attempt.
	again := d.copyTo(t, filepath.Join(tempDir(t), "again")).start(t, bootedActive)
	defer again.powerOff()
	again.updateEnv(t, func(e *grub.Env) { e.Active = grub.Trial{ID: imageID("v1"), Tries: 1} })
	onTrial, err := again.IsOnTrial()
	require.NoError(t, err)
	require.True(t, onTrial)
	require.NoError(t, again.MarkGood(Options{}))
	require.Contains(t, again.env(t).Good, imageID("v1"))
	_, err = again.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err)
}

func TestUpgrade_NeverUnlinksRunningSlot(t *testing.T) {
	systemtest.Needs(t, "root") // for a loop device
	_, m := bootFresh(t, bootedActive)
	require.NoError(t, withVolume(m.StateDevice, func(v volume) error {
		return WithSlot(v.path(Active), false, func(root string) error {
			m.Root = root // as on a real machine: the slot file on a loop device
			for _, version := range []string{"v2", "v1", "v3"} {
				_, err := m.Upgrade(t.Context(), &fakeImage{version: version}, Options{})
				require.NoError(t, err, version)
			}
			require.True(t, backsRoot(m.Root, v.path(Passive)))
			id, err := ReadSlot(v.path(Passive))
			require.NoError(t, err)
			require.Equal(t, imageID("v1"), id.ID)
			return nil
		})
	}))
}

func TestFeatureLevel_KeepsOutImagesThatAreTooOldForSite(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	running := `{"id":"` + imageID("v1") + `","feature_level":2}`
	require.NoError(t, os.WriteFile(filepath.Join(m.Root, ImageDir, fileImage), []byte(running), 0o600))
	require.NoError(t, m.SetSiteLevel(3)) // a machine that is behind needs only its own level
	old := &fakeImage{version: "old", level: "1"}

	for _, o := range []Options{{}, {Stage: true}} {
		_, err := m.Upgrade(t.Context(), old, o)
		require.ErrorIs(t, err, ErrRefused)
	}
	require.ErrorIs(t, m.Rollback(Options{}), ErrRefused)
	require.Equal(t, initialVersions, m.versions(t))

	retried := &fakeImage{version: "old", level: "1"}
	_, err := m.Upgrade(t.Context(), retried, Options{Stage: true})
	require.ErrorIs(t, err, ErrRefused)
	require.False(t, retried.pulled, "a rollout that retries must not unpack the image again")

	_, err = m.Upgrade(t.Context(), &fakeImage{version: "staged", level: "1"}, Options{Stage: true, Force: true})
	require.NoError(t, err)
	_, err = m.Arm(t.Context(), imageID("staged"), Options{})
	require.ErrorIs(t, err, ErrRefused, "the level may rise after an image was staged")
	_, err = m.Upgrade(t.Context(), &fakeImage{version: "v2", level: "2"}, Options{Stage: true})
	require.NoError(t, err)
	require.NoError(t, m.Rollback(Options{Force: true}))
}

func TestFeatureLevel_IgnoresSpecialFiles(t *testing.T) {
	tree := t.TempDir()
	path := filepath.Join(tree, fileFeatures)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, unix.Mkfifo(path, 0o600))
	require.Zero(t, featureLevel(tree), "a FIFO must not block")
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Symlink("/dev/zero", path))
	require.Zero(t, featureLevel(tree))
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.WriteFile(path, []byte("3\n"), 0o600))
	require.Equal(t, 3, featureLevel(tree))
}

func FuzzReadIdentity(f *testing.F) {
	f.Add([]byte(`{"id":"sha256:00","version":"v1"}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		tree := t.TempDir()
		require.NoError(t, os.MkdirAll(filepath.Join(tree, ImageDir), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(tree, ImageDir, fileImage), data, 0o600))
		if id, err := readIdentity(tree); err != nil {
			require.ErrorIs(t, err, ErrDamaged)
		} else {
			require.NotEmpty(t, id.ID)
		}
	})
}

// A rollout retries until every machine has staged the image. An unbootable one must be unpacked only once, and cost no
// reboot.
func TestUpgrade_QuarantinesUnbootableImageWhenStaging(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	checks := 0
	m.check = func(tree, platform string) []contract.Violation {
		checks++
		require.Equal(t, "linux/amd64", platform)
		require.FileExists(t, filepath.Join(tree, "usr/bin/muster"))
		return []contract.Violation{{Path: "/bin/sh", Reason: "is missing"}}
	}
	for _, o := range []Options{{}, {Stage: true}} {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, o)
		require.ErrorIs(t, err, ErrContract)
		require.ErrorContains(t, err, "/bin/sh: is missing")
		require.Equal(t, initialVersions, m.versions(t))
	}
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{Stage: true})
	require.ErrorIs(t, err, ErrRefused)
	require.ErrorContains(t, err, condition.ImageContractViolated.New("violations", "/bin/sh: is missing").String())
	require.Equal(t, 2, checks)
	state, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Equal(t, imageID("v2"), state.Quarantined[0].ID)

	m.check = nil
	_, err = m.Upgrade(t.Context(), &fakeImage{version: "v3"}, Options{Stage: true})
	require.NoError(t, err, "a fixed image is accepted")
}

// misreadImage simulates a faulty disk that corrupts the kernel after it is written.
type misreadImage struct{ *image.Image }

func (m misreadImage) Unpack(ctx context.Context, dir string, progress func(image.Progress)) error {
	if err := m.Image.Unpack(ctx, dir, progress); err != nil {
		return err
	}
	kernel := filepath.Join(dir, fileKernel)
	before, err := os.Stat(kernel)
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(kernel, make([]byte, before.Size()), 0), os.Chtimes(kernel, time.Time{}, before.ModTime()))
}

func TestUpgrade_DetectsCorruptionDuringWrite(t *testing.T) {
	tree := t.TempDir()
	require.NoError(t, (&fakeImage{version: "v2"}).Unpack(t.Context(), tree, func(image.Progress) {}))
	source, err := image.Parse("dir:" + tree)
	require.NoError(t, err)
	img, err := source.Open(t.Context(), image.Options{})
	require.NoError(t, err)
	defer img.Close()

	_, m := bootFresh(t, bootedActive)
	_, err = m.Upgrade(t.Context(), misreadImage{img}, Options{})
	require.ErrorIs(t, err, ErrDamaged)
	require.ErrorContains(t, err, fileKernel+" is missing or changed")
	require.Equal(t, initialVersions, m.versions(t))
}
