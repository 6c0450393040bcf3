package upgrade

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub"
)

var bootedRecovery = Boot{Slot: Recovery, Image: imageID("recovery")}

// A few power failures during a machine's first boots must not require a site visit.
func TestRetrySlots_ResetsBootCounters(t *testing.T) {
	d := newDisk(t, "v1", "v1")
	m := d.start(t, Boot{Slot: Active, Image: imageID("v1")})
	m.updateEnv(t, func(e *grub.Env) { *e = grub.Env{MaxTries: 2} }) // as on a new disk
	m.powerOff()
	var started []string
	for range 5 { // the power fails each time
		started = append(started, d.simulateGRUB(t).Slot)
	}
	require.Equal(t, []string{Active, Active, Passive, Passive, Recovery}, started)

	m = d.start(t, bootedRecovery)
	require.NoError(t, m.RetrySlots(t.Context(), Options{}))
	require.NoError(t, m.RetrySlots(t.Context(), Options{}))
	m.powerOff()
	require.Equal(t, Active, d.simulateGRUB(t).Slot)
}

func TestRetrySlots_RequiresRecovery(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	require.ErrorIs(t, m.RetrySlots(t.Context(), Options{}), ErrRefused)
}

func TestRecovery_RecreatesLostEnvironment(t *testing.T) {
	for name, fn := range map[string]func(bootedMachine) error{
		"try again": func(m bootedMachine) error { return m.RetrySlots(t.Context(), Options{}) },
		"upgrade": func(m bootedMachine) error {
			_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
			return err
		},
		"reset": func(m bootedMachine) error { return m.Reset(t.Context(), Options{}) },
	} {
		t.Run(name, func(t *testing.T) {
			if name == "reset" {
				systemtest.Needs(t, "root") // to wipe COS_PERSISTENT
			}
			_, m := bootFresh(t, Boot{Slot: Recovery, Image: imageID("recovery"), Reset: name == "reset"})
			require.NoError(t, os.WriteFile(envPath(m.OEM), []byte("torn"), 0o600))
			require.NoError(t, fn(m))
			require.Empty(t, m.env(t).NextEntry)
		})
	}
}

func TestMarkGood_TakesEffectWithFullOEM(t *testing.T) {
	_, m := bootFresh(t, Boot{Slot: Passive, Image: imageID("v0")})
	m.updateEnv(t, func(e *grub.Env) {
		e.Good, e.FellBack, e.Active = nil, "active:tries", grub.Trial{ID: imageID("v1"), Tries: 3}
	})
	hist := filepath.Join(m.OEM, "muster")
	require.NoError(t, os.RemoveAll(hist))
	require.NoError(t, os.WriteFile(hist, nil, 0o600)) // blocks the history directory, simulating a full disk
	require.Error(t, m.MarkGood(Options{}))
	require.Equal(t, []string{imageID("v0")}, m.env(t).Good)

	require.NoError(t, os.Remove(hist))
	require.NoError(t, m.MarkGood(Options{}))
	s, err := m.State(t.Context(), false)
	require.NoError(t, err)
	require.Len(t, s.Quarantined, 1, "the quarantine is kept")
}

// Only three good image IDs are kept. The previous image must remain among them after the new one is added.
func TestUpgrade_KeepsRunningImageGood(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	m.updateEnv(t, func(e *grub.Env) { e.Good = []string{imageID("v4"), imageID("v3"), imageID("v1")} })
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v5"}, Options{})
	require.NoError(t, err)
	require.Equal(t, []string{imageID("v5"), imageID("v1"), imageID("v4")},
		markGood(m.env(t), Boot{Slot: Active, Image: imageID("v5")}).Good)
}

func TestUpgrade_InRecoveryKeepsOnlyGoodImage(t *testing.T) {
	_, m := bootFresh(t, bootedRecovery)
	m.updateEnv(t, func(e *grub.Env) { e.Good = []string{imageID("v1")} }) // v0 in passive was never marked good
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{Active: "v2", Passive: "v1", Recovery: "recovery"}, m.versions(t))
}

// The passive slot may hold the last image that worked, even if the list of good images has been lost.
func TestUpgrade_InRecoveryNeverMakesUnprovenImageTheFallback(t *testing.T) {
	_, m := bootFresh(t, bootedRecovery)
	m.updateEnv(t, func(e *grub.Env) { e.Good = nil })
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{Active: "v2", Passive: "v0", Recovery: "recovery"}, m.versions(t))
}

// killedEnv makes the test binary kill itself while it writes a slot on the named device.
const killedEnv = "MUSTER_TEST_KILLED"

func TestMain(m *testing.M) {
	if device := os.Getenv(killedEnv); device != "" {
		fmt.Println(crashWhileWritingSlot(device)) // reached only on error
		os.Exit(1)
	}
	systemtest.IsolateMounts()
	flag.Parse()
	if testing.Short() {
		simulateFileSystems()
	}
	os.Exit(m.Run())
}

func crashWhileWritingSlot(device string) error {
	return withVolume(device, func(v volume) error {
		return v.writable(context.Background(), func() error {
			slot := v.path(transitionSlot)
			if err := allocate(slot, testSlotSize); err != nil {
				return err
			}
			if err := process.Run(context.Background(), "mkfs.ext4", "-q", "-O", "^has_journal", slot); err != nil {
				return err
			}
			return WithSlot(slot, true, func(dir string) error {
				if err := os.WriteFile(filepath.Join(dir, "half"), make([]byte, 1000), 0o600); err != nil {
					return err
				}
				return unix.Kill(os.Getpid(), unix.SIGKILL)
			})
		})
	})
}

func TestUpgrade_SucceedsAfterKilledUpgrade(t *testing.T) {
	systemtest.Needs(t, "root") // for a loop device
	d := newDisk(t, "v1", "v0")
	m := d.start(t, bootedActive)
	killed := exec.Command(os.Args[0])
	killed.Env = append(os.Environ(), killedEnv+"="+m.StateDevice)
	out, err := killed.Output()
	var exit *exec.ExitError
	require.ErrorAs(t, err, &exit, "%s", out)
	require.Equal(t, syscall.SIGKILL, exit.Sys().(syscall.WaitStatus).Signal(), "%s", out)

	_, err = m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err)
	require.Equal(t, map[string]string{Active: "v2", Passive: "v1", Recovery: "recovery"}, m.versions(t))
	require.Eventually(t, func() bool {
		loops, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
		require.NoError(t, err)
		for _, l := range loops {
			if file, err := os.ReadFile(l); err == nil && strings.Contains(string(file), SlotFile(transitionSlot)) {
				return false
			}
		}
		return true
	}, 10*time.Second, 10*time.Millisecond, "the slot's loop device is still there")
	m.powerOff()
	runTool(t, "e2fsck", "-f", "-n", d.file("state"))
}
