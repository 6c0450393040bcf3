package grub

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub/grubtest"
)

var threeSlots = map[string]SlotView{SlotActive: goodSlot(idA), SlotPassive: goodSlot(idB), SlotRecovery: goodSlot(idC)}

func encode(t *testing.T, env Env) []byte {
	block, err := env.Encode()
	require.NoError(t, err)
	return block
}

// passwordFile returns a PasswordFile for the password "secret".
func passwordFile(t *testing.T) string {
	cmd := exec.Command("grub-mkpasswd-pbkdf2", "--iteration-count=10")
	cmd.Stdin = strings.NewReader("secret\nsecret\n")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it prefers /dev/tty
	out, err := cmd.Output()
	require.NoError(t, err)
	return string(EncodePassword(string(regexp.MustCompile(`grub\.pbkdf2\.\S+`).Find(out))))
}

func TestGRUB_PassesOnlyTheBootedSlotsArguments(t *testing.T) {
	e := newEmulator(t)
	env := encode(t, Env{ExtraCmdline: "quiet"})
	_, console := e.run(t, env, threeSlots)
	require.Contains(t, stripWhitespace(console), stripWhitespace("softlockup_panic=1 "+slotCmdline+" quiet END"))
	d, console := e.run(t, env, map[string]SlotView{SlotActive: refusedSlot(idA), SlotPassive: goodSlot(idB)})
	require.Equal(t, SlotPassive, d.Slot)
	require.Contains(t, stripWhitespace(console), "softlockup_panic=1quietEND")
}

func TestGRUB_AddsSerialConsoleOnlyInVMs(t *testing.T) {
	e := newEmulator(t)
	const both = "console=tty1 console=ttyS0,115200n8"
	for name, test := range map[string]struct {
		vendor, product, extra, want string
		noPort                       bool
	}{
		"a PC":                {vendor: "LENOVO", product: "ThinkCentre M70q"},
		"a Surface":           {vendor: "Microsoft Corporation", product: "Surface Go"},
		"QEMU":                {vendor: "QEMU", product: "Standard PC (Q35 + ICH9, 2009)", want: both},
		"Hyper-V":             {vendor: "Microsoft Corporation", product: "Virtual Machine", want: both},
		"a VM without a port": {vendor: "VMware, Inc.", noPort: true},
		"a configured port":   {vendor: "QEMU", extra: "console=ttyS1"},
	} {
		t.Run(name, func(t *testing.T) {
			e.prelude = fmt.Sprintf("function smbios { set vendor=%q; set product=%q; }\nfunction serial { %t; }\n",
				test.vendor, test.product, !test.noPort)
			_, console := e.run(t, encode(t, Env{ExtraCmdline: test.extra}), threeSlots)
			require.Contains(t, stripWhitespace(console), stripWhitespace("muster.image="+idA+test.want+"gpt"))
		})
	}
	for _, script := range [][]byte{Config(MenuTimeout), MediumConfig()} {
		require.NotContains(t, string(script), "terminal_input", "only the firmware's console may stop the boot")
	}
}

func TestGRUB_LocksOnlyEditorShellAndReset(t *testing.T) {
	e, password := newEmulator(t), passwordFile(t)
	const lastEntry, reset = "COS_PERSISTENT)", "vvvv\r"
	openMenu, user := exchange{"Press Esc", "\x1b"}, exchange{"Enter username", "admin\r"}
	guess := func(keys, password string) []exchange {
		return []exchange{openMenu, {lastEntry, keys}, user, {"Enter password", password + "\r"}, {lastEntry, "\x01\r"}}
	}
	for name, test := range map[string]struct {
		password string
		env      Env
		dialogue []exchange
		slot     string
		reset    bool
	}{
		"one stray Esc":                       {dialogue: []exchange{openMenu}, slot: SlotActive},
		"editor, no password":                 {dialogue: guess("e", ""), slot: SlotActive},
		"shell, no password":                  {dialogue: guess("c", ""), slot: SlotActive},
		"reset, no password":                  {dialogue: guess(reset, ""), slot: SlotActive},
		"fallback, no password":               {dialogue: []exchange{openMenu, {lastEntry, "vv\r"}}, slot: SlotPassive},
		"recovery, no password":               {dialogue: []exchange{openMenu, {lastEntry, "vvv\r"}}, slot: SlotRecovery},
		"shell, password file without a hash": {password: signature, dialogue: guess("c", ""), slot: SlotActive},
		"unattended boot":                     {password: password, slot: SlotActive},
		"damaged password":                    {password: password[:len(password)/2], slot: SlotActive},
		"automatic fallback":                  {password: password, env: Env{Active: Trial{idA, 2}}, slot: SlotPassive},
		"requested recovery":                  {password: password, env: Env{NextEntry: SlotRecovery}, slot: SlotRecovery},
		"requested reset":                     {password: password, env: Env{NextEntry: "reset2"}, slot: SlotRecovery, reset: true},
		"fallback entry": {
			password: password, dialogue: []exchange{openMenu, {lastEntry, "vv\r"}}, slot: SlotPassive,
		},
		"editor, wrong password": {password: password, dialogue: guess("e", "guess"), slot: SlotActive},
		"shell, wrong password":  {password: password, dialogue: guess("c", "guess"), slot: SlotActive},
		"reset, wrong password":  {password: password, dialogue: guess(reset, "guess"), slot: SlotActive},
		"reset, right password": {
			password: password, dialogue: []exchange{openMenu, {lastEntry, reset}, user, {"Enter password", "secret\r"}},
			slot: SlotRecovery, reset: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := *e
			e.password, e.dialogue = test.password, test.dialogue
			d, console := e.run(t, encode(t, test.env), threeSlots)
			require.Equal(t, test.slot, d.Slot, console)
			require.Equal(t, test.reset, d.Reset, console)
		})
	}
}

// A loader that finds no grub.cfg ends at GRUB's shell.
func TestLoaderScripts_LockShellWithoutConfig(t *testing.T) {
	systemtest.Needs(t, "GRUB")
	for _, name := range []string{"embedded.cfg", "signed.cfg"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			script, err := os.ReadFile(name)
			require.NoError(t, err)
			dir := t.TempDir()
			// The shell would ask forever, so the script makes the same check once.
			writeFile(t, dir+"/tree/loader/grub.cfg", string(script)+"if authenticate; then echo UNLOCKED; fi\nhalt\n")
			runTool(t, "mkfs.ext4", "-q", "-F", "-d", dir+"/tree", dir+"/disk.img", "1M")
			writeFile(t, dir+"/device.map", "(hd0) "+dir+"/disk.img\n")
			console := grubtest.Run(t, dir+"/device.map", "hd0", "/loader",
				exchange{"Enter username", superuser + "\r"}, exchange{"Enter password", "\r"})
			require.NotContains(t, console, "UNLOCKED")
		})
	}
}
