package grub

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub/grubtest"
)

func TestMediumConfig_InstallsUnlessDiskIsComplete(t *testing.T) {
	systemtest.Needs(t, "mkfs.ext4")
	// Stub out the commands that need hardware. The selection logic is unchanged.
	script := string(MediumConfig())
	for from, to := range map[string]string{
		`(?m)^ +linux (.*)$`: "echo LINUX $1", `(?m)^ +initrd .*$`: "true", `(?m)^ +(boot|reboot)$`: "halt",
		`(?m)^ +sleep .*$`: "true",
	} {
		script = regexp.MustCompile(from).ReplaceAllString(script, to)
	}
	env, err := Env{ExtraCmdline: `console=ttyS1 a="b c"`}.Encode()
	require.NoError(t, err)
	const finished = "echo CHOSEN-disk from $root\nhalt\n"
	for name, test := range map[string]struct {
		slot       SlotView
		disk       map[string]string // files on COS_STATE
		oem        string            // a directory on COS_OEM
		noPassword bool
		want       []string
		dialogue   []exchange
	}{
		"an empty disk": {
			slot: goodSlot(idA),
			want: []string{
				"Installing Muster in 5 seconds", "root=LABEL=MUSTER_LIVE muster.fs=2", "muster.slot=live",
				"muster.image=" + idA, slotCmdline + " console=ttyS1", "MUSTER-GRUB boot live",
			},
		},
		"a complete installation": {
			slot: goodSlot(idA), disk: map[string]string{"grub2/grub.cfg": finished}, oem: "muster",
			want: []string{"Booting the existing Muster installation in 5 seconds", "CHOSEN-disk from hd1"},
		},
		"an encrypted installation": {
			slot: goodSlot(idA), disk: map[string]string{"grub2/grub.cfg": finished}, oem: "muster-secrets",
			want: []string{"CHOSEN-disk"},
		},
		"the installer needs the disk's password": {
			slot: goodSlot(idA), disk: map[string]string{"grub2/grub.cfg": finished}, oem: "muster",
			dialogue: []exchange{
				{"Press Esc", "\x1b"}, {"local disk", "^\r"}, {"Enter username", "admin\r"}, {"Enter password", "secret\r"},
			},
			want: []string{"MUSTER-GRUB boot live"},
		},
		"without a password, the installer boots but cannot be edited": {
			slot: goodSlot(idA), disk: map[string]string{"grub2/grub.cfg": finished}, oem: "muster", noPassword: true,
			dialogue: []exchange{
				{"Press Esc", "\x1b"},
				{"local disk", "^e"},
				{"Enter username", "admin\r"},
				{"Enter password", "\r"},
				{"local disk", "\x01\r"},
			},
			want: []string{"MUSTER-GRUB boot live"},
		},
		"a Kairos disk": {
			slot: goodSlot(idA), disk: map[string]string{"grub2/grub.cfg": finished}, oem: "kairos",
			want: []string{"MUSTER-GRUB boot live"},
		},
		"an incomplete installation": {
			slot: goodSlot(idA), disk: map[string]string{"cOS/active.img": ""}, want: []string{"MUSTER-GRUB boot live"},
		},
		"corrupt media": {
			slot: SlotView{ID: idA}, want: []string{"MUSTER-GRUB the installation media is damaged"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, tree := t.TempDir(), t.TempDir()
			writeFile(t, tree+"/grub2/grub.cfg",
				strings.Replace(script, "interruptible 5", fmt.Sprint("interruptible ", 60*len(test.dialogue)), 1))
			writeFile(t, tree+"/oem/grubenv", string(env))
			require.NoError(t, os.Mkdir(tree+"/cOS", 0o755))
			makeSlot(t, tree+"/cOS/live.img", test.slot)
			runTool(t, "xorriso", "-as", "mkisofs", "-quiet", "-R", "-V", "MUSTER_LIVE", "-o", dir+"/medium.iso", tree)
			devices := "(hd0) " + dir + "/medium.iso\n"
			if test.disk != nil {
				state := t.TempDir()
				for path, text := range test.disk {
					writeFile(t, filepath.Join(state, path), text)
				}
				runTool(t, "mkfs.ext4", "-q", "-F", "-L", "COS_STATE", "-d", state, dir+"/disk.img", "8M")
				oem := t.TempDir()
				require.NoError(t, os.MkdirAll(filepath.Join(oem, test.oem), 0o755))
				if !test.noPassword {
					writeFile(t, filepath.Join(oem, PasswordFile), passwordFile(t))
				}
				runTool(t, "mkfs.ext4", "-q", "-F", "-L", "COS_OEM", "-d", oem, dir+"/oem.img", "8M")
				devices += "(hd1) " + dir + "/disk.img\n(hd2) " + dir + "/oem.img\n"
			}
			writeFile(t, dir+"/device.map", devices)
			console := grubtest.Run(t, dir+"/device.map", "hd0", "/grub2", test.dialogue...)
			for _, want := range test.want {
				require.Contains(t, stripWhitespace(console), stripWhitespace(want), console)
			}
			bootsDisk := strings.HasPrefix(test.oem, "muster") && test.dialogue == nil
			require.Equal(t, bootsDisk, strings.Contains(console, "CHOSEN-disk"))
		})
	}
}

// stripWhitespace removes all whitespace, because GRUB wraps lines anywhere.
func stripWhitespace(text string) string { return strings.Join(strings.Fields(text), "") }
