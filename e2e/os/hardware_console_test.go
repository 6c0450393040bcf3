package os_test

import (
	"context"
	"crypto/pbkdf2"
	"crypto/sha512"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
)

// This file has the keyboard, console, kernel argument and watchdog rows of the hardware matrix, in 7 boots.

// physicalArgs hide the hypervisor from GRUB and from Linux.
var physicalArgs = []string{"-smbios", "type=1,manufacturer=ACME,product=Till", "-global", "x86_64-cpu.hypervisor=off"}

// Two boots with Secure Boot. This firmware passes serial input to GRUB, as a server's does.
func TestHardware_LocksMenuAndReadsRecoveryKeyFromUSBKeyboards(t *testing.T) {
	parallel(t)
	hash, err := pbkdf2.Key(sha512.New, "secret", []byte("salt"), 1000, sha512.Size)
	require.NoError(t, err)
	config, _ := encryptedConfig(t, 1)
	config = strings.Replace(config, "\ninstall:\n",
		fmt.Sprintf("\ninstall:\n  grub_options: {password: grub.pbkdf2.sha512.1000.%X.%X}\n", "salt", hash), 1)
	m := startMachine(t, vm.Options{
		Disk: newOverlay(t, hardwareSystem.disk(t, testName(t), config)), Firmware: vm.SecureUEFI, TPM: true,
		Args: []string{
			"-machine", "i8042=off", "-device", "qemu-xhci,id=xhci", "-device", "ich9-usb-uhci1,id=uhci",
			"-device", "usb-kbd,id=keyboard,bus=xhci.0",
		},
	})
	respond := func(prompt, keys string) {
		t.Helper()
		m.waitConsole(bootTimeout, prompt)
		require.NoError(t, m.Send(keys))
	}
	// The firmware holds back a lone Esc for as long as GRUB waits for it, so it must be sent before GRUB's prompt.
	const loaderStarts = "BdsDxe: starting"
	respond(loaderStarts, "\x1b")
	m.waitConsole(shellTimeout, "executed automatically")
	m.waitReady()
	m.eventually(shellTimeout, "the password", func() bool {
		_, err := m.try("test -s /oem/" + grub.PasswordFile)
		return err == nil
	})
	key := m.sh("cat /oem/muster/disk.key && rm /oem/muster-disk/unlock.json")
	m.Console().Skip()
	m.reboot()

	respond(loaderStarts, "\x1b")
	respond("executed automatically", "vvvv\r") // the reset entry
	respond("Enter username", "admin\r")
	respond("Enter password", "guess\r")
	respond("wipes COS_PERSISTENT", "e")
	respond("Enter username", "admin\r")
	respond("Enter password", "secret\r")
	respond("setparams", "\x18") // Ctrl-X boots the edited entry

	m.waitConsole(bootTimeout, "type the recovery key")
	m.typeOnKeyboard("x", "wrong recovery key")
	require.NoError(t, m.Monitor(t.Context(), "device_del keyboard"))
	require.NoError(t, m.Monitor(t.Context(), "device_add usb-kbd,bus=uhci.0"))
	m.typeOnKeyboard(key, "Recovery key accepted")
	m.waitBooted(grub.SlotActive, bootTimeout)
	require.Equal(t, persistentDevice, m.sh("findmnt -no SOURCE /usr/local"))
	require.Contains(t, m.sh("cat /sys/kernel/security/lockdown"), "[integrity]")
	require.Equal(t, 2, m.Boots())
}

// typeOnKeyboard types a line of letters and digits until the serial console shows the response. A starved guest may
// drop or repeat a key.
func (m *machine) typeOnKeyboard(line, response string) {
	m.t.Helper()
	m.eventually(shellTimeout, response, func() bool {
		for _, key := range append(strings.Split(strings.ToLower(line), ""), "ret") {
			require.NoError(m.t, m.Monitor(m.t.Context(), "sendkey "+key+" 50"))
		}
		ctx, cancel := context.WithTimeout(m.t.Context(), 30*time.Second)
		defer cancel()
		_, err := m.WaitFor(ctx, regexp.MustCompile(response))
		return err == nil
	})
}

func TestHardware_BootsDespiteSerialInput(t *testing.T) {
	parallel(t)
	m := startMachine(t, vm.Options{Disk: hardwareDisk(t)})
	stopNoise := m.sendNoise()
	m.waitGood()
	stopNoise()
	require.Equal(t, 1, m.Boots())
	require.Equal(t, "0", m.sh("cat /proc/sys/kernel/sysrq"))
	m.powerOff()
}

// One disk boots twice: the new image in a PC, and then the old one in a headless machine.
func TestHardware_RollsBackKernelArguments(t *testing.T) {
	parallel(t)
	bad, raw := hardwareSystem.push(t, "v2-bad-cmdline", "bad-cmdline"), flatten(t, hardwareDisk(t))
	// Save two boots: mark the installed image as good, and give the new one a single attempt.
	installed, err := loadImage(t, hardwareSystem.image(t).layout).Digest()
	require.NoError(t, err)
	loop, detach := attachLoop(t, raw)
	oem := t.TempDir()
	runCommand(t, "mount", loop+"p3", oem)
	env := grub.Env{Good: []string{installed.Hex}, MaxTries: 1, ExtraCmdline: emulatedCmdline}
	require.NoError(t, env.Write(oem+"/grubenv"))
	runCommand(t, "umount", oem)
	detach()
	upgradeDisk(t, raw, bad, func(string, int) {})
	disk := newOverlay(t, raw)
	pc := startMachine(t, vm.Options{
		Name: testName(t) + "-pc", Disk: disk, MaxResets: -1,
		Args: slices.Concat(physicalArgs, []string{"-device", "VGA", "-device", "i6300esb"}),
	})
	pc.waitScreen("watchdog: armed Software Watchdog")
	pc.waitScreen(`FATAL no executable init in the image; tried ["/missing"]`)
	pc.PowerCut()
	require.Len(t, pc.Console().Lines(), 1, "only the harness's own line: a PC leaves its serial port alone")

	headless := startMachine(t, vm.Options{Name: testName(t) + "-headless", Disk: disk, Args: physicalArgs})
	headless.waitConsole(bootTimeout, "slot passive")
	headless.waitConsole(bootTimeout, "login:")
	require.NotRegexp(t, "console=|init=/missing", headless.sh("cat /proc/cmdline"))
	requireFallback(t, headless, "v1", bad, condition.BootAttemptsExhausted)
	require.Equal(t, 1, headless.Boots())
}

// sendNoise sends to the serial port, until stop is called, what would stop GRUB, the console's output or the kernel.
func (m *machine) sendNoise() (stop func()) {
	ctx, cancel := context.WithCancel(m.t.Context())
	var sender sync.WaitGroup
	sender.Go(func() {
		for ticks := time.Tick(500 * time.Millisecond); ctx.Err() == nil; <-ticks {
			// Errors are ignored: the test notices a machine that is off.
			if strings.Contains(m.Console().String(), "[muster-init ") { // it turns SysRq off
				_ = m.Monitor(ctx, "chardev-send-break serial0")
			}
			_ = m.Send("o\x1bc 12.5 kg\r\x13") // SysRq's power off, GRUB's menu and shell, a login name, XOFF
		}
	})
	m.t.Cleanup(sender.Wait)
	return cancel
}

// waitScreen waits for text on a VGA screen.
func (m *machine) waitScreen(text string) {
	m.t.Helper()
	var screen string
	m.eventually(bootTimeout, text+" on the screen", func() bool {
		now, err := m.Screen(m.t.Context())
		require.NoError(m.t, err, "waiting for %q on the screen: %s", text, strings.Join(strings.Fields(screen), " "))
		screen = now
		return strings.Contains(screen, text)
	})
}

// flatten returns a raw copy of a disk.
func flatten(t *testing.T, disk string) string {
	t.Helper()
	raw := disk + ".raw"
	t.Cleanup(func() { _ = os.Remove(raw) })
	require.NoError(t, vm.Flatten(t.Context(), disk, raw))
	return raw
}

// Each machine boots once, without a serial port.
func TestHardware_WatchdogResetsHungInit(t *testing.T) {
	parallel(t)
	raw := flatten(t, hardwareDisk(t))
	loop, detach := attachLoop(t, raw)
	state, slot := t.TempDir(), t.TempDir()
	runCommand(t, "mount", loop+"p5", state)
	runCommand(t, "mount", "-o", "loop", filepath.Join(state, upgrade.SlotFile(upgrade.Active)), slot)
	runCommand(t, repoRoot+"/deploy/os/variants/hang", slot)
	runCommand(t, "umount", slot, state)
	detach()

	for identity, args := range map[string][]string{
		"i6300ESB": {"-device", "i6300esb"},
		"iTCO_wdt": {"-machine", "q35", "-global", "ICH9-LPC.noreboot=false"},
	} {
		t.Run(identity, func(t *testing.T) {
			m := startMachine(t, vm.Options{
				Disk: newOverlay(t, raw), NoSerial: true, MaxResets: -1, Args: append(args, "-device", "VGA"),
			})
			m.waitScreen("watchdog: armed " + identity)
			m.waitScreen("variant hang")
			ctx, cancel := context.WithTimeout(t.Context(), bootTimeout)
			defer cancel()
			require.ErrorIs(t, m.WaitBoots(ctx, 2), vm.ErrResetLoop)
		})
	}
}
