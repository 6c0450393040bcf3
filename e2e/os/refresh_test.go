package os_test

import (
	"archive/zip"
	"bytes"
	"encoding/base64"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade/grub"
)

// hangingStage times out, and then fails at once, which saves the five minutes of the retry.
const hangingStage = `  rootfs.before:
    - commands: ["[ -e /oem/repaired ] || { mkdir /run/tried && sleep 600; }"]
`

// The subjects share their boots. Package upgrade cuts the power at every other step of a refresh.
func TestBootPath_FailsClosedAndRefreshes(t *testing.T) {
	parallel(t)
	admin := client.Config{Dir: t.TempDir()}
	adminKey, err := admin.Key()
	require.NoError(t, err)
	config := strings.Replace(withEncryption(t, siteConfig(t, 1, false)), "\np2p:\n",
		"\np2p:\n  users: [{name: anna, role: admin, key: "+adminKey.ID().String()+"}]\n", 1)
	disk := newOverlay(t, bareSystem.disk(t, testName(t), config+hangingStage))
	m, began := startMachine(t, vm.Options{Disk: disk, TPM: true, Firmware: vm.UEFI, CPUs: 2}), time.Now()
	done := func(step string) { t.Logf("%s: %s", time.Since(began).Round(time.Second), step) }

	m.waitConsole(bootTimeout, "timed out after 1m0s")
	m.waitOutput(bootTimeout, "cat /run/muster/agent-error", "stage rootfs")
	assert.Equal(t, "tmpfs", m.sh("findmnt -no FSTYPE /usr/local"))
	assert.Regexp(t, `Mount count: +0\n`, m.sh("tune2fs -l /dev/vda6"))
	assert.NotContains(t, m.sh("ps -e -o args"), "sleep 600")
	done("a stage has timed out, and the partition is unused")

	oldScript, newScript := grub.Config(1), grub.Config(grub.MenuTimeout)
	m.ageBootPath(oldScript)
	m.editBootEnv(func(env *grub.Env) { env.ExtraCmdline += " muster.refresh_after=1ns" })
	m.sh("touch /oem/repaired && sync")
	m.PowerCut()
	m.powerOn()
	// The seventh field counts the sectors written to COS_RECOVERY. The agent is stopped, so that the copy cannot finish.
	m.runLong(`until read -r _ _ _ _ _ _ n _ </sys/class/block/vda4/stat && [ "$n" -gt 50000 ]; do sleep 0.2; done
		kill -STOP $(cat /sys/fs/cgroup/system.slice/muster.service/cgroup.procs)`)
	assert.Equal(t, "recovery.img\ntransition.img", m.sh("mount /dev/vda4 /mnt && ls /mnt/cOS"))
	m.PowerCut()
	done("the power has failed during the refresh")

	m.powerOn()
	m.waitReady()
	assert.Contains(t, m.sh("cat /proc/cmdline"), "muster.script="+grub.ScriptID(newScript))
	assert.Empty(t, m.bootReport().Problems)
	assert.Contains(t, m.sh("findmnt -no SOURCE /var/lib/owner"), persistentDevice)
	key, err := admin.OpenRecoveryKey(api.RecoveryKey{Key: m.sh("muster node recovery-key " + m.status().ID)})
	assert.NoError(t, err)
	_, err = m.try("printf " + key + " | cryptsetup open --test-passphrase --key-file - /dev/vda6")
	assert.NoError(t, err)
	assert.Contains(t, m.supportFile("tpm-event-log.bin"), "Spec ID Event03")
	m.waitOutput(upgradeTimeout, "muster os status", "fallback of recovery")
	m.sh("flock /run/muster/upgrade.lock true")
	requireEncrypted(t, m)
	assert.Contains(t, m.sh("tail -n 1 /run/initramfs/cos-state/"+grub.ConfigFile), grub.ScriptID(newScript))
	done("the disk is encrypted, and the refresh is complete")

	running := m.bootReport().Image
	m.setNextBoot(grub.SlotRecovery)
	m.PowerCut()
	m.powerOn()
	m.waitBooted(grub.SlotRecovery, bootTimeout)
	assert.Equal(t, bootReport{Slot: grub.SlotRecovery, Image: running, Problems: []string{}}, m.bootReport())
	assert.NotContains(t, m.sh("cat /proc/cmdline"), "muster.script=")
	assert.Contains(t, m.sh("tail -n 1 /run/initramfs/cos-state/"+grub.ConfigFile), grub.ScriptID(oldScript))
	done("the new script has booted the new recovery system")
}

// ageBootPath makes the script and the recovery system differ from those of the running image, as after an upgrade.
func (m *machine) ageBootPath(script []byte) {
	m.t.Helper()
	m.sh(`set -e
		state=/run/initramfs/cos-state
		mount -o remount,rw $state
		echo ` + base64.StdEncoding.EncodeToString(script) + ` | base64 -d >$state/grub2/grub.cfg
		mount -o remount,ro $state
		mkdir /run/slot
		mount /dev/vda4 /mnt
		mount -o loop /mnt/cOS/recovery.img /run/slot
		(cd /run/slot/usr/lib/muster/image && sed -i -E 's/[0-9a-f]{64}/` + strings.Repeat("0", 64) + `/; s/v1/v0/' grub.cfg image.json)
		umount /run/slot
		umount --lazy /mnt`)
}

// supportFile returns a file of the machine's support bundle, or "" if it has none of that name.
func (m *machine) supportFile(name string) string {
	m.t.Helper()
	data, err := base64.StdEncoding.DecodeString(m.sh("muster support --out - 2>/dev/null | base64 -w 0"))
	require.NoError(m.t, err)
	bundle, err := zip.NewReader(bytes.NewReader(data), int64(len(data)))
	require.NoError(m.t, err)
	text, _ := fs.ReadFile(bundle, m.sh("hostname")+"/"+name)
	return string(text)
}
