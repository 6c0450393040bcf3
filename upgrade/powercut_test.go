package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub"
)

// cutScenario is an operation during which the power fails.
type cutScenario struct {
	name    string
	disk    func(t testing.TB) testDisk
	boot    Boot
	run     func(m *Machine, o Options) error
	verify  func(t testing.TB, d testDisk) // postcondition of the operation, also when repeated
	mayBoot []string                       // versions that may boot after a power failure
}

func upgradeTo(version string, recovery bool) func(*Machine, Options) error {
	return func(m *Machine, o Options) error {
		o.Recovery, o.Source = recovery, "dir:"+version
		_, err := m.Upgrade(context.Background(), &fakeImage{version: version}, o)
		return err
	}
}

func expectSlot(slot, version string) func(testing.TB, testDisk) {
	return func(t testing.TB, d testDisk) {
		partition := "state"
		if slot == Recovery {
			partition = "recovery"
		}
		at := tempDirIn(t, d.dir)
		mountLoop(t, d.file(partition), at, unix.MS_RDONLY, "noload", func() {
			require.NoError(t, VerifySlot(t.Context(), filepath.Join(at, SlotFile(slot))))
			id, err := ReadSlot(filepath.Join(at, SlotFile(slot)))
			require.NoError(t, err)
			require.Equal(t, version, id.Version)
			require.NoFileExists(t, filepath.Join(at, SlotFile(transitionSlot)))
		})
	}
}

func cutScenarios() []cutScenario {
	fresh := func(t testing.TB) testDisk { return newDisk(t, "v1", "v0") }
	return []cutScenario{
		{
			"upgrade from active", fresh,
			Boot{Slot: Active, Image: imageID("v1")},
			upgradeTo("v2", false),
			func(t testing.TB, d testDisk) { expectSlot(Active, "v2")(t, d); expectSlot(Passive, "v1")(t, d) },
			[]string{"v1", "v2"},
		},
		{
			"upgrade from passive", fresh,
			Boot{Slot: Passive, Image: imageID("v0")},
			upgradeTo("v2", false),
			func(t testing.TB, d testDisk) { expectSlot(Active, "v2")(t, d); expectSlot(Passive, "v0")(t, d) },
			[]string{"v1", "v2"},
		},
		{
			"upgrade of recovery", fresh,
			Boot{Slot: Active, Image: imageID("v1")},
			upgradeTo("v2", true),
			func(t testing.TB, d testDisk) { expectSlot(Recovery, "v2")(t, d); expectSlot(Active, "v1")(t, d) },
			[]string{"v1"},
		},
		{
			"upgrade over a stale transition", func(t testing.TB) testDisk {
				d := fresh(t)
				m := d.start(t, Boot{Slot: Active, Image: imageID("v1")})
				require.NoError(t, withVolume(m.StateDevice, func(v volume) error {
					return v.writable(t.Context(), func() error {
						return os.WriteFile(v.path(transitionSlot), make([]byte, testSlotSize/2), 0o600)
					})
				}))
				m.powerOff()
				return d
			},
			Boot{Slot: Active, Image: imageID("v1")},
			upgradeTo("v3", false),
			func(t testing.TB, d testDisk) { expectSlot(Active, "v3")(t, d); expectSlot(Passive, "v1")(t, d) },
			[]string{"v1", "v3"},
		},
		{
			"stage over a staged image", func(t testing.TB) testDisk { return diskWithStaged(t, "v2") },
			bootedActive,
			func(m *Machine, o Options) error { o.Stage = true; return upgradeTo("v3", false)(m, o) },
			expectStaged("v3"),
			[]string{"v1"},
		},
		{
			"arm a staged image", func(t testing.TB) testDisk { return diskWithStaged(t, "v2") },
			bootedActive,
			func(m *Machine, o Options) error {
				_, err := m.Arm(context.Background(), imageID("v2"), o)
				return err
			},
			func(t testing.TB, d testDisk) { expectSlot(Active, "v2")(t, d); expectSlot(Passive, "v1")(t, d) },
			[]string{"v1", "v2"},
		},
		{
			"reset with a damaged active", func(t testing.TB) testDisk {
				d := fresh(t)
				m := d.start(t, Boot{Slot: Active, Image: imageID("v1")})
				require.NoError(t, m.RequestReset(Options{}))
				m.powerOff()
				require.True(t, d.simulateGRUB(t).Reset)
				at := tempDirIn(t, d.dir)
				mountLoop(t, d.file("state"), at, 0, "", func() {
					require.NoError(t, os.Truncate(filepath.Join(at, SlotFile(Active)), testSlotSize/2))
				})
				return d
			},
			Boot{Slot: Recovery, Image: imageID("recovery"), Reset: true},
			func(m *Machine, o Options) error { return m.Reset(context.Background(), o) },
			func(t testing.TB, d testDisk) {
				expectSlot(Active, "recovery")(t, d)
				at := tempDirIn(t, d.dir)
				mountLoop(t, d.file("persistent"), at, unix.MS_RDONLY, "noload", func() {
					require.NoFileExists(t, filepath.Join(at, "data"))
				})
				mountLoop(t, d.file("oem"), at, unix.MS_RDONLY, "noload", func() {
					require.FileExists(t, filepath.Join(at, "90_site.yaml"))
					env, err := grub.ReadEnv(filepath.Join(at, "grubenv"))
					require.NoError(t, err)
					require.Empty(t, env.NextEntry)
				})
			},
			[]string{"v0", "recovery"},
		},
		{
			"reset with a lost COS_STATE", func(t testing.TB) testDisk {
				d := fresh(t)
				// Leave space for a 4 MiB journal.
				require.NoError(t, os.WriteFile(d.file("state"), make([]byte, 10*mib), 0o600))
				m := d.start(t, bootedRecovery)
				require.NoError(t, m.RequestReset(Options{}))
				m.powerOff()
				require.True(t, d.simulateGRUB(t).Reset)
				return d
			},
			Boot{Slot: Recovery, Image: imageID("recovery"), Reset: true},
			func(m *Machine, o Options) error { return m.Reset(context.Background(), o) },
			expectSlot(Active, "recovery"),
			[]string{"recovery"},
		},
	}
}

// cutRounds returns how often each scenario is repeated. Rounds differ only in what the kernel has written back. With
// the race detector, which is seven times slower, a single round is enough because it covers every step.
func cutRounds() int {
	if raceEnabled {
		return 1
	}
	return 8
}

func TestSlots_StayBootableAfterPowerCutAtAnyStep(t *testing.T) {
	systemtest.Needs(t, "root")
	var total, checked atomic.Int64
	var writtenBack atomic.Int64
	t.Cleanup(func() { // runs after the parallel subtests
		t.Logf("power-cut: %d cuts, %d different disks; %d times GRUB and Linux would have seen different images",
			total.Load(), checked.Load(), mixedBoots.Load())
		if !raceEnabled {
			require.GreaterOrEqual(t, total.Load(), int64(1000))
			require.NotZero(t, writtenBack.Load(), "no file system was mounted that could be written back")
		}
	})
	for _, s := range cutScenarios() {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel() // most of the time is spent waiting for unmounts
			cuts, different := 0, map[[4]uint64]bool{}
			origin := s.disk(t)
			cutsDir, free := tempDir(t), make(chan struct{}, 12)
			var checkers sync.WaitGroup
			defer checkers.Wait()
			for round := range cutRounds() {
				work := origin.copyTo(t, filepath.Join(tempDir(t), "work"))
				random := rand.New(rand.NewPCG(uint64(round), 1)) //nolint:gosec // a test that can be repeated
				m := work.start(t, s.boot)
				err := s.run(m.Machine, Options{Step: func(step string) {
					// The kernel may write back dirty data at any time, so cut the power both before and after a sync.
					for _, writeBack := range []bool{false, true} {
						if writeBack {
							if round == 0 || random.IntN(2) == 0 {
								continue
							}
							require.NoError(t, syncFS(m.OEM))
							for _, device := range []string{m.StateDevice, m.RecoveryDevice} {
								writtenBack.Add(int64(syncMounted(t, device)))
							}
						}
						cuts++
						now := work.snapshot(t)
						if different[now.sum] {
							continue
						}
						different[now.sum] = true
						cut := now.write(t, filepath.Join(cutsDir, fmt.Sprint(cuts)))
						free <- struct{}{}
						checkers.Go(func() {
							defer func() { <-free }()
							checkAfterCut(t, s, cut, fmt.Sprintf("round %d, after %q, write back %v", round, step, writeBack))
							require.NoError(t, os.RemoveAll(cut.dir))
						})
					}
				}})
				require.NoError(t, err)
				m.powerOff()
				s.verify(t, work)
			}
			checkers.Wait()
			total.Add(int64(cuts))
			checked.Add(int64(len(different)))
			t.Logf("%d cuts", cuts)
		})
	}
}

// syncMounted syncs this process's mounts of a device and returns their number. It finds them by file descriptor,
// because they are detached.
func syncMounted(t testing.TB, device string) (found int) {
	t.Helper()
	var disk unix.Stat_t
	require.NoError(t, unix.Stat(device, &disk))
	open, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	for _, fd := range open {
		path := "/proc/self/fd/" + fd.Name()
		var st unix.Stat_t
		if unix.Stat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFDIR || st.Dev != disk.Rdev {
			continue
		}
		if syncFS(path+"/.") == nil { // it may have been closed concurrently
			found++
		}
	}
	return found
}

// checkAfterCut boots the machine from the disk that a power failure left, and repeats the operation.
func checkAfterCut(t testing.TB, s cutScenario, d testDisk, when string) {
	t.Helper()
	again := d.copyTo(t, filepath.Join(d.dir, "again"))

	if !checkBootable(t, s, d, when) {
		mixedBoots.Add(1)
		require.True(t, checkBootable(t, s, d, when+", second start"), "%s: no slot boots", when)
	}

	m := again.start(t, s.boot)
	// If power failed after the swap, the running image is the same but its slot has moved.
	err := s.run(m.Machine, Options{})
	m.powerOff()
	require.NoError(t, err, when)
	s.verify(t, again)
}

// checkBootable reports whether Linux finds the slot that GRUB chose, which must then be intact. GRUB may see the slot
// before a rename and Linux after it. muster-init then reboots, and the second boot is consistent.
func checkBootable(t testing.TB, s cutScenario, d testDisk, when string) (found bool) {
	t.Helper()
	decision := d.simulateGRUB(t)
	require.NotEmpty(t, decision.Slot, "%s: no slot boots", when)
	partition := "state"
	if decision.Slot == Recovery {
		partition = "recovery"
	}
	if s.boot.Reset && !decision.Reset {
		s.verify(t, d)
	}
	// Linux replays the journal, after which GRUB's choice must be intact.
	at := tempDirIn(t, d.dir)
	mountLoop(t, d.file(partition), at, unix.MS_RDONLY, "", func() {
		file := filepath.Join(at, SlotFile(decision.Slot))
		if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
			return
		}
		found = true
		require.NoError(t, VerifySlot(t.Context(), file), when)
		id, err := ReadSlot(file)
		require.NoError(t, err)
		if decision.Slot != Recovery {
			require.Contains(t, s.mayBoot, id.Version, when)
		}
		if id.ID != decision.ID {
			mixedBoots.Add(1) // GRUB saw the names from before the swap, Linux those after it
		}
	})
	return found
}

// mixedBoots counts the power failures after which the kernel of one image would boot with the root file system of
// another.
var mixedBoots atomic.Int64
