package grub

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub/grubtest"
)

// emulator runs the script in grub-emu, on three small file systems.
type emulator struct {
	dir   string
	slots map[SlotView]string

	prelude  string     // runs before the script
	password string     // contents of PasswordFile
	dialogue []exchange // if not empty, GRUB waits for it at the first prompt
}

type exchange = grubtest.Exchange

// slotCmdline is the kernel arguments of image A.
const slotCmdline = "pcie_aspm=off memmap=4K$0x1000 pci=a;b* x=(y)"

func goodSlot(id string) SlotView    { return SlotView{ID: id, Match: true} }
func refusedSlot(id string) SlotView { return SlotView{ID: id, Match: true, Refused: true} }

func newEmulator(t *testing.T) *emulator {
	systemtest.Needs(t, "GRUB")
	e := &emulator{dir: t.TempDir(), slots: map[SlotView]string{}}
	for _, id := range []string{idA, idB, idC, "short"} {
		for _, view := range []SlotView{goodSlot(id), {ID: id}, refusedSlot(id)} {
			e.slots[view] = filepath.Join(e.dir, fmt.Sprintf("%.8s-%v-%v.img", id, view.Match, view.Refused))
			makeSlot(t, e.slots[view], view)
		}
	}
	return e
}

func runTool(t *testing.T, name string, args ...string) string {
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
	return string(out)
}

func writeFile(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
}

func makeSlot(t *testing.T, out string, view SlotView) {
	tree := t.TempDir()
	writeFile(t, tree+"/boot/vmlinuz", "kernel")
	writeFile(t, tree+"/boot/initrd", "initrd")
	kernel := "kernel"
	if !view.Match {
		kernel = "another"
	}
	script := "set image_id=" + view.ID + "\nset image_version=\"1.0\"\n"
	if view.ID == idA {
		script += "set image_cmdline='" + slotCmdline + "'\n"
	}
	writeFile(t, tree+"/usr/lib/muster/image/grub.cfg", script)
	writeFile(t, tree+"/usr/lib/muster/image/boot.sha256", fmt.Sprintf("%x  /boot/vmlinuz\n%x  /boot/initrd\n",
		sha256.Sum256([]byte(kernel)), sha256.Sum256([]byte("initrd"))))
	if view.Refused {
		writeFile(t, tree+"/refused", "")
	}
	runTool(t, "mkfs.ext4", "-q", "-F", "-O", "^has_journal", "-d", tree, out, "1M")
}

// run returns GRUB's decision.
func (e *emulator) run(t *testing.T, env []byte, slots map[string]SlotView) (d Decision, console string) {
	dir, err := os.MkdirTemp(e.dir, "run")
	require.NoError(t, err)
	script := e.prelude + grubtest.Stub(string(Config(60*len(e.dialogue))))
	if len(e.dialogue) == 1 { // the menu is opened and left alone
		script = strings.Replace(script, "timeout=30", "timeout=1", 1)
	}
	writeFile(t, dir+"/state/grub2/grub.cfg", script)
	require.NoError(t, os.MkdirAll(dir+"/oem", 0o755))
	if env != nil {
		writeFile(t, dir+"/oem/grubenv", string(env))
	}
	if e.password != "" {
		writeFile(t, dir+"/oem/"+PasswordFile, e.password)
	}
	for slot, view := range slots {
		path := dir + "/state/cOS/" + slot + ".img"
		if isRecovery(slot) {
			path = dir + "/recovery/cOS/" + slot + ".img"
		}
		data, err := os.ReadFile(e.slots[view])
		require.NoError(t, err)
		writeFile(t, path, string(data))
	}
	require.NoError(t, os.MkdirAll(dir+"/recovery", 0o755))
	devices := ""
	for i, label := range []string{"STATE", "OEM", "RECOVERY"} {
		name := dir + "/" + strings.ToLower(label)
		runTool(t, "mkfs.ext4", "-q", "-F", "-L", "COS_"+label, "-d", name, name+".img", "8M")
		devices += fmt.Sprintf("(hd%d) %s.img\n", i, name)
	}
	writeFile(t, dir+"/device.map", devices)
	console = grubtest.Run(t, dir+"/device.map", "hd0", "/grub2", e.dialogue...)

	last := console[max(0, strings.LastIndex(console, "MUSTER-GRUB skip")):] // ignore slots that were refused
	if m := regexp.MustCompile(`MUSTER-GRUB boot (\w+) try (\d) (muster.reset)?`).FindStringSubmatch(last); m != nil {
		d.Slot, d.Reset, d.LastResort = m[1], m[3] != "", strings.Contains(console, "muster.last_resort")
		d.Try, err = strconv.Atoi(m[2])
		require.NoError(t, err)
		d.ID = slots[d.Slot].ID
	}
	if env != nil {
		block, err := exec.Command("grub-fstest", dir+"/oem.img", "cat", "/grubenv").Output()
		require.NoError(t, err)
		if after, err := DecodeEnv(block); err == nil {
			d.Env = &after
			want, err := after.Encode()
			require.NoError(t, err)
			if isEncoded(env) {
				require.Equal(t, string(want), string(block), "GRUB updates values in place")
			}
		}
	}
	require.NoError(t, os.RemoveAll(dir))
	return d, console
}

// isEncoded reports whether the block is in Encode's canonical form.
func isEncoded(block []byte) bool {
	env, err := DecodeEnv(block)
	if err != nil {
		return false
	}
	again, err := env.Encode()
	return err == nil && string(again) == string(block)
}

func TestGRUB_MatchesChoose(t *testing.T) {
	e := newEmulator(t)
	a, b, c := goodSlot(idA), goodSlot(idB), goodSlot(idC)
	all := map[string]SlotView{SlotActive: a, SlotPassive: b, SlotRecovery: c}
	with := func(slot string, view SlotView) map[string]SlotView {
		slots := map[string]SlotView{SlotActive: a, SlotPassive: b, SlotRecovery: c}
		slots[slot] = view
		return slots
	}
	for name, test := range map[string]struct {
		env   Env
		slots map[string]SlotView
		boots string // SLOT TRY
		fell  string
	}{
		"a good image is counted, too":       {Env{Good: []string{idB, idA}}, all, "active 1", ""},
		"a new image is counted":             {Env{Good: []string{idB}}, all, "active 1", ""},
		"another image's tries do not count": {Env{Active: Trial{idB, 3}}, all, "active 1", ""},
		"the last try":                       {Env{Active: Trial{idA, 2}}, all, "active 3", ""},
		"after the last try comes passive": {
			Env{Good: []string{idB}, Active: Trial{idA, 3}}, all, "passive 1", "active:tries",
		},
		"nine tries": {Env{MaxTries: 9, Active: Trial{idA, 8}}, all, "active 9", ""},
		"nine tries are enough": {
			Env{MaxTries: 9, Active: Trial{idA, 9}}, all, "passive 1", "active:tries",
		},
		"a good image has more tries": {
			Env{Good: []string{idA}, Active: Trial{idA, 3}}, all, "active 4", "",
		},
		"a good image that never boots": {
			Env{Good: []string{idA, idB}, Active: Trial{idA, 9}}, all, "passive 1", "active:tries",
		},
		"both good, neither boots": {
			Env{Good: []string{idA, idB}, Active: Trial{idA, 9}, Passive: Trial{idB, 9}},
			all, "recovery 0", "passive:tries",
		},
		"both exhaust their attempts": {
			Env{Active: Trial{idA, 3}, Passive: Trial{idB, 3}}, all, "recovery 0", "passive:tries",
		},
		"kernel hash mismatch": {
			Env{Good: []string{idA, idB}}, with(SlotActive, SlotView{ID: idA}), "passive 1", "active:hash",
		},
		"a hash mismatch is not counted": {
			Env{}, with(SlotActive, SlotView{ID: idA}), "passive 1", "active:hash",
		},
		"invalid image ID": {
			Env{}, with(SlotActive, goodSlot("short")), "passive 1", "active:unreadable",
		},
		"a kernel that GRUB refuses is counted": {
			Env{Good: []string{idB}}, with(SlotActive, refusedSlot(idA)), "passive 1", "active:refused",
		},
		"both refused": {
			Env{},
			map[string]SlotView{SlotActive: refusedSlot(idA), SlotPassive: refusedSlot(idB), SlotRecovery: c},
			"recovery 0", "passive:refused",
		},
		"refused after its tries": {
			Env{Active: Trial{idA, 3}}, with(SlotActive, refusedSlot(idA)), "passive 1", "active:tries",
		},
		"passive once, on trial beyond its tries": {
			Env{NextEntry: SlotPassive, Passive: Trial{idB, 3}}, all, "passive 4", "",
		},
		"active once, unreadable": {
			Env{NextEntry: SlotActive}, with(SlotActive, goodSlot("short")), "passive 1", "active:unreadable",
		},
		"recovery once":            {Env{NextEntry: SlotRecovery}, all, "recovery 0", ""},
		"reset":                    {Env{NextEntry: EntryStateReset}, all, "recovery 0", ""},
		"reset that has not begun": {Env{NextEntry: "reset3"}, all, "recovery 0", ""},
		"reset that never begins":  {Env{NextEntry: "reset1"}, all, "recovery 0", ""},
		"the reason stays until it is read": {
			Env{Good: []string{idA}, FellBack: "passive:hash"}, all, "active 1", "passive:hash",
		},
		"no slot at all": {Env{}, nil, " 0", "passive:unreadable"},
		"no recovery: the counters are reset": {
			Env{Active: Trial{idA, 3}, Passive: Trial{idB, 3}},
			map[string]SlotView{SlotActive: a, SlotPassive: b},
			" 0", "passive:tries",
		},
		"recovery requested but missing": {
			Env{NextEntry: SlotRecovery, Active: Trial{idA, 3}}, map[string]SlotView{SlotActive: a}, " 0", "",
		},
		"a damaged recovery falls back to the previous one": {
			Env{}, map[string]SlotView{SlotRecovery: {ID: idC}, SlotPrevious: b}, "previous 0", "passive:unreadable",
		},
		"reset with only the previous recovery": {
			Env{NextEntry: EntryStateReset}, map[string]SlotView{SlotActive: a, SlotPrevious: b}, "previous 0", "",
		},
		"the next script is missing": {Env{NextScript: idA[:widthScriptID]}, all, "active 1", ""},
		"only recovery": {
			Env{}, map[string]SlotView{SlotRecovery: c}, "recovery 0", "passive:unreadable",
		},
		"same image in both slots, separate counters": {
			Env{Active: Trial{idA, 3}}, with(SlotPassive, a), "passive 1", "active:tries",
		},
		"passive does not match and is not counted": {
			Env{NextEntry: SlotPassive}, with(SlotPassive, SlotView{ID: idB}), "active 1", "passive:hash",
		},
	} {
		t.Run(name, func(t *testing.T) {
			test.env.MaxTries = cmp.Or(test.env.MaxTries, 3)
			test.env.ExtraCmdline = `quiet a\b`
			block, err := test.env.Encode()
			require.NoError(t, err)
			want := Choose(&test.env, test.slots)
			require.Equal(t, test.boots, fmt.Sprint(want.Slot, " ", want.Try))
			require.Equal(t, test.fell, want.Env.FellBack)
			got, console := e.run(t, block, test.slots)
			require.Equal(t, want, got, console)
		})
	}
	t.Run("a reset that never begins is started four times", func(t *testing.T) {
		env := Env{NextEntry: EntryStateReset, Good: []string{idA}}
		for range 4 {
			d := Choose(&env, all)
			require.True(t, d.Reset)
			env = *d.Env
		}
		require.Equal(t, SlotActive, Choose(&env, all).Slot)
	})
	t.Run("an environment that cannot be read means passive, uncounted", func(t *testing.T) {
		got, console := e.run(t, []byte(strings.Repeat("x", EnvSize)), all)
		require.Equal(t, Choose(nil, all), got, console)
		require.Equal(t, Decision{Slot: SlotPassive, ID: idB}, got)
	})
	t.Run("no environment, no passive", func(t *testing.T) {
		slots := map[string]SlotView{SlotActive: a, SlotRecovery: c}
		got, console := e.run(t, nil, slots)
		require.Equal(t, Choose(nil, slots), got, console)
		require.Equal(t, SlotActive, got.Slot)
	})
	t.Run("invalid values", func(t *testing.T) {
		block := []byte(signature + "good=x" + idA +
			"y\nactive_id=zz\nactive_tries=77\nmax_tries=0\nnext_entry=rm -rf\nfell_back=so\n")
		block = append(block, strings.Repeat("#", EnvSize-len(block))...)
		env, err := DecodeEnv(block)
		require.NoError(t, err)
		got, console := e.run(t, block, all)
		require.Equal(t, Choose(&env, all).Slot, got.Slot, console)
		require.Equal(t, 1, got.Try)
	})
	for seed := range uint64(12) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			env, slots := randomState(rand.New(rand.NewPCG(seed, 1)))
			block, err := env.Encode()
			require.NoError(t, err)
			got, console := e.run(t, block, slots)
			require.Equal(t, Choose(&env, slots), got, "%+v %+v %s", env, slots, console)
		})
	}
}

func randomState(r *rand.Rand) (Env, map[string]SlotView) {
	ids := []string{idA, idB, idC}
	trial := func() Trial { return Trial{ids[r.IntN(3)], []int{0, 1, 2, 3, 4, 9}[r.IntN(6)]} }
	env := Env{Active: trial(), Passive: trial(), MaxTries: 1 + r.IntN(4)}
	for _, id := range ids {
		if r.IntN(4) == 0 {
			env.Good = append(env.Good, id)
		}
	}
	env.NextEntry = []string{
		"", "", "", "", SlotActive, SlotPassive, SlotRecovery, EntryStateReset, "reset2",
	}[r.IntN(9)]
	slots := map[string]SlotView{}
	for _, slot := range []string{SlotActive, SlotPassive, SlotRecovery} {
		if r.IntN(5) > 0 {
			id := ids[r.IntN(3)]
			slots[slot] = []SlotView{goodSlot(id), goodSlot(id), refusedSlot(id), {ID: id}}[r.IntN(4)]
		}
	}
	return env, slots
}

func TestGRUB_FallsBackToRecoveryConfig(t *testing.T) {
	systemtest.Needs(t, "mkfs.ext4")
	dir := t.TempDir()
	writeFile(t, dir+"/start/embedded/grub.cfg", embeddedScript)
	writeFile(t, dir+"/state/nothing", "")
	writeFile(t, dir+"/recovery/grub2/grub.cfg", "echo CHOSEN-recovery\nhalt\n")
	devices := ""
	for i, label := range []string{"START", "STATE", "RECOVERY"} {
		name := dir + "/" + strings.ToLower(label)
		runTool(t, "mkfs.ext4", "-q", "-F", "-L", "COS_"+label, "-d", name, name+".img", "8M")
		devices += fmt.Sprintf("(hd%d) %s.img\n", i, name)
	}
	writeFile(t, dir+"/device.map", devices)
	require.Contains(t, grubtest.Run(t, dir+"/device.map", "hd0", "/embedded"), "CHOSEN-recovery")
}

// An old disk in the machine may have file systems with the same labels.
func TestGRUB_StaysOnBootDisk(t *testing.T) {
	systemtest.Needs(t, "sgdisk")
	dir := t.TempDir()
	for name, embed := range map[string]bool{"grub.cfg": false, "what is in the boot loader": true} {
		t.Run(name, func(t *testing.T) {
			devices := ""
			for n, disk := range []string{"old", "new"} {
				file := filepath.Join(dir, disk+".disk")
				require.NoError(t, os.WriteFile(file, nil, 0o600))
				require.NoError(t, os.Truncate(file, 40<<20))
				runTool(t, "sgdisk", "-n", "1:1M:+8M", "-n", "2:0:+8M", "-n", "3:0:+8M", file)
				for i, label := range []string{"STATE", "OEM", "RECOVERY"} {
					tree, part := t.TempDir(), filepath.Join(t.TempDir(), "part")
					writeFile(t, tree+"/which", disk)
					script := fmt.Sprintf("echo CHOSEN-%s\nhalt\n", disk)
					if !embed {
						script = strings.SplitAfter(string(Config(0)),
							"search --no-floppy --hint \"$disk,\" --label --set=rec COS_RECOVERY\n")[0] +
							"cat ($state)/which\ncat ($oem)/which\ncat ($rec)/which\nprobe --set=fs --fs-uuid $state\necho UUID $fs\nhalt\n"
					}
					if !embed || label == "STATE" {
						writeFile(t, tree+"/grub2/grub.cfg", script)
					}
					writeFile(t, tree+"/embedded/grub.cfg", embeddedScript)
					runTool(t, "mkfs.ext4", "-q", "-F", "-L", "COS_"+label, "-U",
						fmt.Sprintf("00000000-0000-0000-0000-0000000000%d%d", n, i), "-d", tree, part, "8M")
					runTool(t, "dd", "status=none", "conv=notrunc", "bs=1M", "if="+part, "of="+file,
						fmt.Sprintf("seek=%d", 1+8*i))
				}
				devices += fmt.Sprintf("(hd%d) %s\n", n, file)
			}
			writeFile(t, dir+"/device.map", devices)
			for root, want := range map[string]string{"hd0,gpt2": "old", "hd1,gpt2": "new"} {
				hostDir := "/grub2"
				if embed {
					hostDir = "/embedded"
				}
				out := grubtest.Run(t, dir+"/device.map", root, hostDir)
				if embed {
					require.Contains(t, out, "CHOSEN-"+want)
					continue
				}
				require.Equal(t, 3, strings.Count(out, want), "%s", out)
				require.Contains(t, out, "UUID 00000000-0000-0000-0000-0000000000"+root[2:3]+"0")
			}
		})
	}
}
