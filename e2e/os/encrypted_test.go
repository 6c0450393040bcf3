package os_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade/grub"
)

const persistentDevice = "/dev/mapper/persistent"

// encryptedConfig returns a site configuration with disk encryption, and the owner's key file.
func encryptedConfig(t testing.TB, machines int) (config, owner string) {
	t.Helper()
	return withOwnerKey(t, withEncryption(t, siteConfig(t, machines, false)))
}

// withEncryption turns disk encryption on in a configuration from siteConfig.
func withEncryption(t testing.TB, config string) string {
	t.Helper()
	const install = "\ninstall:\n"
	require.Contains(t, config, install)
	return strings.Replace(config, install, install+"  encrypted_partitions: [COS_PERSISTENT]\n", 1)
}

// withOwnerKey adds an SSH key that can decrypt the recovery key, and returns the private key's path.
func withOwnerKey(t testing.TB, config string) (changed, owner string) {
	t.Helper()
	owner = filepath.Join(t.TempDir(), "id_ed25519")
	runCommand(t, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", owner)
	public, err := os.ReadFile(owner + ".pub")
	require.NoError(t, err)
	return strings.Replace(config, "ssh-ed25519 AAAA owner", strings.TrimSpace(string(public)), 1), owner
}

// startEncrypted starts a new machine that encrypts its disk.
func startEncrypted(t *testing.T) (m *machine, owner string) {
	t.Helper()
	config, owner := encryptedConfig(t, 1)
	disk := newOverlay(t, bareSystem.disk(t, testName(t), config))
	runCommand(t, "qemu-img", "resize", "-q", disk, "11G") // the partition grows before it is encrypted
	m = startMachine(t, vm.Options{Disk: disk, TPM: true})
	m.waitReady()
	require.Empty(t, m.bootReport().Problems)
	requireEncrypted(t, m)
	return m, owner
}

func TestEncryption_IsOffByDefault(t *testing.T) {
	parallel(t)
	config, _ := withOwnerKey(t, siteConfig(t, 1, false))
	m := startMachine(t, vm.Options{Disk: newOverlay(t, bareSystem.disk(t, testName(t), config)), TPM: true})
	m.waitReady()
	require.Empty(t, m.bootReport().Problems)
	require.NotEqual(t, persistentDevice, m.sh("findmnt -no SOURCE /usr/local"))
	require.Contains(t, m.sh("muster status"), "The disk is not encrypted")
}

func TestEncryption_UnlocksWithTPMOrRecoveryKey(t *testing.T) {
	parallel(t)
	m, owner := startEncrypted(t)
	secret := rand.Text()
	m.sh("yes " + secret + " | head -c 1M >/usr/local/secret")
	sealed := m.sh("su owner -c 'cat /oem/muster-disk/recovery.age'")
	token := m.sh("sed -n 's/.*network_token: //p' /oem/90_custom.yaml")
	require.NotEmpty(t, token)
	m.powerOff()

	// Inspect the raw disk with standard tools, as a thief or the owner could on any Debian machine.
	raw := filepath.Join(filepath.Dir(m.disk), "disk.raw")
	require.NoError(t, vm.Flatten(t.Context(), m.disk, raw))
	public, err := os.ReadFile(owner + ".pub")
	require.NoError(t, err)
	require.True(t, fileContains(t, raw, strings.TrimSpace(string(public))), "who may log in is found")
	for _, hidden := range []string{secret, token, token[:len(token)/2], token[len(token)/2:]} {
		require.False(t, fileContains(t, raw, hidden))
	}
	age := exec.Command("age", "-d", "-i", owner)
	age.Stdin = strings.NewReader(sealed)
	key, err := age.Output()
	require.NoError(t, err)
	begin, err := strconv.Atoi(runCommand(t, "partx", "--output", "START", "--noheadings", "--nr", "6", raw))
	require.NoError(t, err)
	partition := runCommand(t, "losetup", "--find", "--show", "--read-only", "--offset", strconv.Itoa(begin*512), raw)
	t.Cleanup(func() { runCommand(t, "losetup", "-d", partition) })
	try := exec.Command("cryptsetup", "open", "--test-passphrase", "--key-file", "-", partition)
	try.Stdin = bytes.NewReader(key)
	output, err := try.CombinedOutput()
	require.NoError(t, err, "%s", output)

	requireLocked(t, m.disk, string(key), secret)
}

func TestEncryption_LeavesNoPodDataInPlaintext(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	config, _ := withOwnerKey(t, withEncryption(t, siteConfig(t, 1, true)))
	m := startMachine(t, vm.Options{Disk: newOverlay(t, fullSystem.disk(t, testName(t), config)), TPM: true, CPUs: 2})
	m.waitReady()
	requireEncrypted(t, m)
	secret := rand.Text()
	m.eventually(readyTimeout, "a pod to have the file", func() bool {
		_, err := m.try("k3s kubectl apply -f - <<'E'\n" + strings.ReplaceAll(podWithFile, "SECRET", secret) + "E\n" +
			"k3s kubectl wait --for condition=Ready pod/shop")
		return err == nil
	})
	m.sh("grep -rq " + secret + " /var/lib/kubelet/pods")
	m.powerOff()
	raw := filepath.Join(filepath.Dir(m.disk), "disk.raw")
	require.NoError(t, vm.Flatten(t.Context(), m.disk, raw))
	require.False(t, fileContains(t, raw, secret))
}

// podWithFile has SECRET in a volume and in its environment, and therefore in the datastore and containerd's state.
const podWithFile = `apiVersion: v1
kind: ConfigMap
metadata: {name: shop}
data: {prices: "SECRET"}
---
apiVersion: v1
kind: Pod
metadata: {name: shop}
spec:
  volumes: [{name: files, configMap: {name: shop}}]
  containers:
  - name: shop
    image: muster.test/pod:1
    args: [serve]
    env: [{name: PRICES, value: "SECRET"}]
    volumeMounts: [{name: files, mountPath: /files}]
`

func TestEncryption_SurvivesUpgradeAndReset(t *testing.T) {
	parallel(t)
	m, _ := startEncrypted(t)
	m.waitGood()
	m.sh("echo mine >/usr/local/mine")
	v2 := bareSystem.push(t, "v2")
	m.upgrade(v2)
	m.rebootWith("muster node reboot")
	m.waitReady()
	m.waitGood()
	require.Equal(t, "v2", m.version())
	requireEncrypted(t, m)
	require.Equal(t, "mine", m.sh("cat /usr/local/mine"))

	// The recovery system, selected as from the boot menu, has the machine's configuration.
	m.setNextBoot(grub.SlotRecovery)
	m.reboot()
	m.waitBooted(grub.SlotRecovery, bootTimeout)
	require.Empty(t, m.bootReport().Problems)
	m.sh("grep network_token /oem/90_custom.yaml")
	m.waitOutput(bootTimeout, "id owner && cat /run/muster-keys/owner", "ssh-ed25519") // the boot stage may still run

	before := m.sh("cryptsetup luksUUID /dev/vda6")
	m.rebootWith("muster os reset --yes")
	m.eventually(readyTimeout, "the machine to be reset", func() bool {
		out, err := m.try("cryptsetup luksUUID /dev/vda6")
		return err == nil && strings.TrimSpace(out) != before && m.bootReport().Slot == "active"
	})
	m.waitReady() // the token survived the reset
	requireEncrypted(t, m)
	require.Empty(t, m.bootReport().Problems)
	require.Equal(t, "gone", m.sh("[ -e /usr/local/mine ] || echo gone"))

	t.Run("erase", func(t *testing.T) { requireErasure(t, m.withT(t)) })
}

// requireErasure erases an encrypted machine. It must power off, and leave neither keys nor logins on its disk.
func requireErasure(t *testing.T, m *machine) {
	boots := m.Boots()
	m.sh("muster os reset --erase --yes --no-reboot")
	m.reboot()
	ctx, cancel := context.WithTimeout(t.Context(), upgradeTimeout)
	defer cancel()
	require.NoError(t, m.WaitOff(ctx))
	require.Equal(t, boots+1, m.Boots())

	loop, detach := attachLoop(t, flatten(t, m.disk))
	defer detach()
	for _, text := range []string{`"disk_key":"`, "BEGIN AGE ENCRYPTED FILE", "ssh-ed25519"} {
		require.False(t, fileContains(t, loop+"p3", text), "COS_OEM contains %s", text)
	}
	require.Equal(t, "ext4", runCommand(t, "blkid", "--probe", "--match-tag", "TYPE", "--output", "value", loop+"p6"))
}

func TestEncryption_VMWithoutTPMSaysWhyItDoesNotStart(t *testing.T) {
	parallel(t)
	config, _ := encryptedConfig(t, 1)
	m := startMachine(t, vm.Options{Disk: newOverlay(t, bareSystem.disk(t, testName(t), config))})
	const reason = "install.encrypted_partitions is set, but this machine has no TPM 2.0"
	m.waitConsole(bootTimeout, reason)
	m.waitBooted(grub.SlotActive, bootTimeout)
	require.Contains(t, strings.Join(m.bootReport().Problems, "\n"), reason)
	m.waitOutput(bootTimeout, "journalctl -b -o cat -u muster", reason)
	_, err := m.try("muster status")
	require.Error(t, err, "the agent must not run")
	require.Equal(t, "tmpfs", m.sh("findmnt -no FSTYPE /usr/local"))
	m.sh("test ! -e /oem/muster-disk/unlock.json && test ! -e /oem/muster/disk.key")
	m.powerOff()

	// The partition was never mounted, so it holds no data, and a boot with a TPM can still encrypt it.
	m = startMachine(t, vm.Options{Name: testName(t) + "-tpm", Disk: m.disk, TPM: true})
	m.waitReady()
	require.Empty(t, m.bootReport().Problems)
	requireEncrypted(t, m)
}

func TestEncryption_SiteKeepsRecoveryKeysAndNodeBootsAlone(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	config, _ := encryptedConfig(t, 2)
	disk, net := bareSystem.disk(t, testName(t), config), newNetwork(t)
	var site []*machine
	for i := range 2 {
		site = append(site, startMachine(t, vm.Options{
			Name: fmt.Sprintf("%s-%d", testName(t), i+1), Disk: newOverlay(t, disk), Network: net, TPM: true,
		}))
	}
	for _, m := range site {
		m.waitReady()
		requireEncrypted(t, m)
	}
	name, sealed := site[0].sh("hostname"), site[0].sh("cat /oem/muster-disk/recovery.age")
	site[1].eventually(readyTimeout, "it to have the recovery key of another machine", func() bool {
		key, err := site[1].try("muster node recovery-key " + name)
		return err == nil && strings.TrimSpace(key) == sealed
	})
	for _, m := range site {
		m.PowerCut()
	}
	site[0].powerOn()
	site[0].waitBooted(grub.SlotActive, bootTimeout)
	require.Empty(t, site[0].bootReport().Problems)
	requireEncrypted(t, site[0])
}

func requireEncrypted(t *testing.T, m *machine) {
	t.Helper()
	require.Equal(t, persistentDevice, m.sh("findmnt -no SOURCE /usr/local"))
	require.Regexp(t, `Encrypted: +COS_OEM, COS_PERSISTENT`, m.sh("muster os status"))
	m.sh("[ $(df --output=size -B1 /usr/local | tail -n 1) -gt $(($(blockdev --getsize64 /dev/disk/by-partlabel/persistent) / 10 * 9)) ]") // fills the partition
}

// requireLocked boots a disk in a machine with a different TPM.
func requireLocked(t *testing.T, disk, key, secret string) {
	t.Helper()
	other := startMachine(t, vm.Options{Name: testName(t) + "-other", Disk: disk, TPM: true})
	other.waitConsole(bootTimeout, "LOCKED: this machine's TPM cannot unseal the disk key")
	other.waitConsole(bootTimeout, "LOCKED") // a minute later, beyond the watchdog timeout
	require.Equal(t, 1, other.Boots(), "a restart would be counted against the image")
	require.NoError(t, other.Type("ABCD"))
	other.waitConsole(bootTimeout, "wrong recovery key")
	require.NoError(t, other.Type(key))
	other.waitConsole(bootTimeout, "will unlock automatically from now on")
	other.waitReady()
	require.Equal(t, secret, other.sh("head -n 1 /usr/local/secret"))

	// Lock the disk again, this time without console input.
	other.sh("rm /oem/muster-disk/unlock.json")
	other.setNextBoot(grub.SlotRecovery)
	other.reboot()
	other.waitBooted(grub.SlotRecovery, 2*bootTimeout) // it boots without its configuration
	require.Contains(t, strings.Join(other.bootReport().Problems, "\n"), "/oem is locked")
	other.waitOutput(bootTimeout, "id owner && cat /run/muster-keys/owner", "ssh-ed25519")
	require.Equal(t, secret, other.sh("printf "+key+" | cryptsetup open --key-file - /dev/disk/by-partlabel/persistent box && "+
		"mount -o ro /dev/mapper/box /mnt && head -n 1 /mnt/secret && umount /mnt && cryptsetup close box"), "by Debian's tools alone")
	output, err := other.try("echo ABCD | muster os recover-disk")
	require.Error(t, err)
	require.Contains(t, output, "wrong recovery key")
	other.sh("echo " + key + " | muster os recover-disk")
	require.Equal(t, secret, other.sh("muster internal disk open /dev/disk/by-partlabel/persistent data >/dev/null && "+
		"mount /dev/mapper/data /mnt && head -n 1 /mnt/secret"))
	other.reboot()
	other.waitReady()
	require.Empty(t, other.bootReport().Problems)
	requireEncrypted(t, other)
}

// setNextBoot selects a slot for the next boot only, like the boot menu.
func (m *machine) setNextBoot(slot string) {
	m.t.Helper()
	m.editBootEnv(func(env *grub.Env) { env.NextEntry = slot })
}

func (m *machine) editBootEnv(edit func(*grub.Env)) {
	m.t.Helper()
	block, err := base64.StdEncoding.DecodeString(m.sh("base64 -w 0 /oem/grubenv"))
	require.NoError(m.t, err)
	env, err := grub.DecodeEnv(block)
	require.NoError(m.t, err)
	edit(&env)
	block, err = env.Encode()
	require.NoError(m.t, err)
	m.sh("echo " + base64.StdEncoding.EncodeToString(block) + " | base64 -d | dd of=/oem/grubenv conv=notrunc,fsync status=none")
}

// fileContains reports whether the file contains text.
func fileContains(t *testing.T, path, text string) bool {
	t.Helper()
	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	buf, kept := make([]byte, 4<<20), 0
	for {
		n, err := io.ReadFull(f, buf[kept:])
		if bytes.Contains(buf[:kept+n], []byte(text)) {
			return true
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return false
		}
		require.NoError(t, err)
		kept = copy(buf, buf[len(buf)-len(text):])
	}
}
