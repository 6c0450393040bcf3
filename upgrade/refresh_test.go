package upgrade

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/grub/grubtest"
)

// namedScript returns Muster's script for grub-emu. It adds its name to the kernel command line.
func namedScript(name string) []byte {
	script := strings.Replace(grubtest.Stub(string(grub.Config(0))), "LINUX", "LINUX name="+name, 1)
	return grub.WithScriptID([]byte(script))
}

// edit changes the files of a partition while the machine is off.
func (d testDisk) edit(t testing.TB, partition string, change func(dir string)) {
	at := tempDirIn(t, d.dir)
	mountLoop(t, d.file(partition), at, 0, "", func() { change(at) })
}

// newRefreshedDisk returns a disk that has both fallbacks. Its scripts are named "old" and "older".
func newRefreshedDisk(t testing.TB) testDisk {
	systemtest.Slow(t)
	systemtest.Needs(t, "GRUB")
	d := newDisk(t, "v1", "v0")
	loader, err := os.ReadFile("grub/embedded.cfg")
	require.NoError(t, err)
	d.edit(t, "persistent", func(dir string) { writeFile(t, dir+"/loader/grub.cfg", string(loader)+"halt\n") })
	d.edit(t, "state", func(dir string) { writeFile(t, scriptPath(dir), string(namedScript("old"))) })
	d.edit(t, "recovery", func(dir string) {
		writeFile(t, scriptPath(dir), string(namedScript("older")))
		path := filepath.Join(dir, SlotFile(Previous))
		require.NoError(t, WriteSlot(t.Context(), &fakeImage{version: "older"}, path, SlotOptions{Size: testSlotSize}))
	})
	return d
}

// runGRUB powers the machine on, and returns the kernel's parameters. There are none if nothing boots.
func (d testDisk) runGRUB(t testing.TB) map[string]string {
	var devices strings.Builder
	for i, partition := range []string{"persistent", "state", "oem", "recovery"} {
		fmt.Fprintf(&devices, "(hd%d) %s\n", i, d.file(partition))
	}
	writeFile(t, d.dir+"/device.map", devices.String())
	console := grubtest.Run(t, d.dir+"/device.map", "hd0", "/loader")
	parameters := map[string]string{}
	// GRUB wraps long lines anywhere.
	pattern := regexp.MustCompile(`name=(\w+).*filename=(.*)muster.slot=(\w+)muster.image=(\w{64})(?:muster.script=(\w{12}))?`)
	if found := pattern.FindStringSubmatch(strings.Join(strings.Fields(console), "")); found != nil {
		for i, name := range []string{"name", "file", "slot", "image", "script"} {
			parameters[name] = found[i+1]
		}
	}
	return parameters
}

// bootWithGRUB boots the active slot, whose image has the given script. It returns the name of the script that ran.
func (d testDisk) bootWithGRUB(t testing.TB, script []byte) (_ bootedMachine, name string) {
	kernel := d.runGRUB(t)
	require.Equal(t, Active, kernel["slot"])
	m := d.start(t, Boot{Slot: Active, Image: kernel["image"], Script: kernel["script"]})
	m.script = script
	require.NoError(t, m.MarkBooted(0))
	return m, kernel["name"]
}

// bootAndRefresh is one healthy boot. It returns the name of the script that ran.
func (d testDisk) bootAndRefresh(t testing.TB, script []byte) (name string) {
	m, name := d.bootWithGRUB(t, script)
	defer m.powerOff()
	require.NoError(t, m.Refresh(t.Context(), Options{}))
	return name
}

// requireRecoveryBoots requests recovery without replaying its journal, and returns the version that boots.
func (d testDisk) requireRecoveryBoots(t testing.TB) (version string) {
	for range 2 { // muster-init reboots if GRUB has seen the names from before a rename
		d.edit(t, "oem", func(dir string) {
			require.NoError(t, metadataStore{dir, func(string) {}}.setNextEntry(Recovery))
		})
		kernel := d.runGRUB(t)
		require.Equal(t, Recovery, kernel["slot"])
		d.edit(t, "recovery", func(dir string) {
			if id, err := ReadSlot(dir + kernel["file"]); err == nil && id.ID == kernel["image"] {
				require.NoError(t, VerifySlot(t.Context(), dir+kernel["file"]))
				version = id.Version
			}
		})
		if version != "" {
			break
		}
	}
	require.NotEmpty(t, version)
	return version
}

// requireRefreshed boots the new script and recovery, and then damages them to boot their fallbacks.
func (d testDisk) requireRefreshed(t testing.TB) {
	kernel := d.runGRUB(t)
	require.Equal(t, "new", kernel["name"])
	require.Empty(t, kernel["script"], "its trial is over")
	require.Equal(t, "v1", d.requireRecoveryBoots(t))
	d.edit(t, "state", func(dir string) { require.NoError(t, os.Truncate(scriptPath(dir), 3000)) })
	d.edit(t, "recovery", func(dir string) { require.NoError(t, os.Truncate(dir+"/"+SlotFile(Recovery), 3000)) })
	require.Equal(t, "old", d.runGRUB(t)["name"])
	require.Equal(t, "recovery", d.requireRecoveryBoots(t))
}

func TestLongRefresh_KeepsPreviousScriptAndRecoveryAsFallbacks(t *testing.T) {
	t.Parallel()
	d := newRefreshedDisk(t)
	for range 2 { // the second round repairs the damage, which must not replace the fallbacks
		require.Equal(t, "old", d.bootAndRefresh(t, namedScript("new")))
		require.Equal(t, "new", d.bootAndRefresh(t, namedScript("new")))
		d.requireRefreshed(t)
	}
}

func TestLongRefresh_GivesUpOnScriptThatDoesNotBoot(t *testing.T) {
	t.Parallel()
	for script, trialBoots := range map[string]string{"halt\n": "", "if then {\n": "old"} {
		d, script := newRefreshedDisk(t), grub.WithScriptID([]byte(script))
		for range maxScriptTrials {
			require.Equal(t, "old", d.bootAndRefresh(t, script))
			kernel := d.runGRUB(t)
			require.Equal(t, trialBoots, kernel["name"])
			require.Empty(t, kernel["script"])
		}
		m, _ := d.bootWithGRUB(t, script)
		require.ErrorIs(t, m.Refresh(t.Context(), Options{}), errScriptFailed)
		m.powerOff()
		require.Equal(t, "old", d.bootAndRefresh(t, namedScript("fixed")))
		require.Equal(t, "fixed", d.runGRUB(t)["name"])
	}
}

func TestRefresh_NeedsGoodImageAndKeepsChosenRecovery(t *testing.T) {
	_, m := bootFresh(t, bootedActive)
	require.NoError(t, upgradeTo("chosen", true)(m.Machine, Options{}))
	require.NoError(t, m.Refresh(t.Context(), Options{}))
	require.NoError(t, m.Refresh(t.Context(), Options{Step: func(step string) { t.Errorf("a repetition did %q", step) }}))
	require.NoError(t, upgradeTo("v2", false)(m.Machine, Options{}))
	m.setBooted(t, Active, "v2")
	require.ErrorIs(t, m.Refresh(t.Context(), Options{}), ErrRefused)
	require.Equal(t, "chosen", m.versions(t)[Recovery])
	require.NoError(t, m.MarkGood(Options{}))
	require.NoError(t, m.Refresh(t.Context(), Options{}))
	require.Equal(t, map[string]string{Active: "v2", Passive: "v1", Recovery: "v2", Previous: "chosen"}, m.versions(t))
}

// tornCheckpoints returns disks on which only one, or all but one, of the blocks of a journal checkpoint were written.
func tornCheckpoints(before, after snapshot) (all []snapshot) {
	const blockSize, superblock, journalMagic = 1024, 1024, "\xc0\x3b\x39\x98"
	for _, partition := range []string{"state", "recovery"} {
		old, next := before.data[partition], after.data[partition]
		var changed []int
		for at := 0; at < len(old); at += blockSize {
			// The kernel marks the journal as empty only after a flush.
			isLast := at == superblock || bytes.HasPrefix(next[at:], []byte(journalMagic))
			if !isLast && !bytes.Equal(old[at:at+blockSize], next[at:at+blockSize]) {
				changed = append(changed, at)
			}
		}
		for i := range changed {
			for _, written := range [][]int{changed[i : i+1], slices.Concat(changed[:i], changed[i+1:])} {
				torn := snapshot{data: maps.Clone(before.data)}
				torn.data[partition] = bytes.Clone(old)
				for _, at := range written {
					copy(torn.data[partition][at:], next[at:at+blockSize])
				}
				all = append(all, torn)
			}
		}
	}
	return all
}

func TestLongRefresh_SurvivesPowerCutAtAnyStep(t *testing.T) {
	t.Run("without writeback", func(t *testing.T) { cutRefresh(t, false) })
	t.Run("with writeback", func(t *testing.T) { cutRefresh(t, true) })
}

// cutRefresh boots GRUB on the disk that each step of a refresh leaves, and then lets the machine finish the refresh.
func cutRefresh(t *testing.T, writeBack bool) {
	d, script := newRefreshedDisk(t), namedScript("new")
	check := func(name string, s snapshot) {
		t.Run(name, func(t *testing.T) {
			require.Contains(t, []string{"recovery", "v1"}, s.write(t, tempDir(t)).requireRecoveryBoots(t))
			cut := s.write(t, tempDir(t))
			cut.bootAndRefresh(t, script)
			cut.bootAndRefresh(t, script)
			cut.requireRefreshed(t)
		})
	}
	for _, phase := range []string{"first boot", "trial boot"} {
		m, _ := d.bootWithGRUB(t, script)
		var last snapshot
		require.NoError(t, m.Refresh(t.Context(), Options{Step: func(step string) {
			if writeBack {
				require.NoError(t, syncFS(m.OEM))
				require.NotZero(t, syncMounted(t, m.StateDevice))
				require.NotZero(t, syncMounted(t, m.RecoveryDevice))
			}
			now := d.snapshot(t)
			check(phase+"/"+step, now)
			if step == "file system read-only" {
				for _, torn := range tornCheckpoints(last, now) {
					check(phase+"/torn checkpoint", torn)
				}
			}
			last = now
		}}))
		m.powerOff()
	}
	d.requireRefreshed(t)
}
