package datadisk

import (
	"context"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

const (
	firstKey  = "AAAABBBBCCCCDDDDEEEEFFFFGGGGHHHH"
	secondKey = "IIIIJJJJKKKKLLLLMMMMNNNNOOOOPPPP"
)

// loopEncryption uses the real cryptsetup for headers and keys. Its mapping is a loop device that does not encrypt,
// because the host may lack device-mapper. e2e/os covers the real one.
type loopEncryption struct {
	*diskcrypt.DataDisk
	keyFile string
	mapping string
	claim   *os.File // device-mapper has exclusive use of the disk
}

func (l *loopEncryption) Open(ctx context.Context, device string) (_ string, err error) {
	if err := l.TestKey(ctx, device); err != nil {
		return "", err
	}
	out, err := process.Output(ctx, "losetup", "-f", "--show", "--offset", strconv.Itoa(diskcrypt.HeaderSize), device)
	if err != nil {
		return "", err
	}
	l.mapping = strings.TrimSpace(out)
	l.claim, err = os.OpenFile(device, unix.O_EXCL, 0)
	return l.mapping, err
}

func (l *loopEncryption) Close(ctx context.Context) error {
	if l.mapping == "" {
		return nil
	}
	mapping := l.mapping
	l.mapping = ""
	_ = l.claim.Close() // read-only
	return process.Run(ctx, "losetup", "-d", mapping)
}

func newEncryptedMachine(t *testing.T) *machine {
	t.Helper()
	systemtest.Needs(t, "cryptsetup")
	m := newMachine(t)
	t.Cleanup(m.powerOff)
	m.install(firstKey)
	return m
}

// install gives the machine a new system disk with the given recovery key, or a plaintext one if that is empty.
func (m *machine) install(key string) {
	m.t.Helper()
	m.reset()
	m.luks, m.loop = nil, nil
	if key == "" {
		return
	}
	oem := m.t.TempDir()
	system := oem + "/persistent"
	m.loop = &loopEncryption{DataDisk: diskcrypt.NewDataDisk(system, oem), keyFile: diskcrypt.KeyPath(oem)}
	m.luks = m.loop
	writeFile(m.t, m.loop.keyFile, key)
	m.sh(`truncate -s 3M "$1"
		cryptsetup -q luksFormat --pbkdf pbkdf2 --pbkdf-force-iterations 1000 --offset 2048 "$1" "$2"`,
		system, m.loop.keyFile)
}

// reset erases the node's state, and keeps its key.
func (m *machine) reset() {
	m.t.Helper()
	m.powerOff()
	require.NoError(m.t, setImmutable(m.path, false))
	m.sh(`cd "$1"; rm -rf data state/*`, m.dir)
}

// opensWith reports whether a key opens the data disk with cryptsetup alone.
func (m *machine) opensWith(key string) bool {
	_, err := process.Pipe(m.t.Context(), key, "cryptsetup", "open", "--test-passphrase", "--key-file", "-", m.disks[0])
	return err == nil
}

func newEncryptedMachineWithSales(t *testing.T) *machine {
	t.Helper()
	m := newEncryptedMachine(t)
	m.boot("")
	m.writeSales()
	return m
}

func TestEnsure_EncryptsWithRecoveryKey(t *testing.T) {
	m := newEncryptedMachineWithSales(t)
	m.requireState("") // the agent restarts
	m.boot("")
	m.requireSalesOnDisk()
	require.True(t, m.opensWith(firstKey))
	require.False(t, m.opensWith(secondKey))
}

func TestEnsure_ResumesInterruptedEncryption(t *testing.T) {
	for name, script := range map[string]string{
		"before the header":   "",
		"before the key slot": `real; cryptsetup -q erase $disk`,
		"before it is opened": "real",
	} {
		t.Run(name, func(t *testing.T) {
			m := newEncryptedMachine(t)
			m.writeSales()
			require.NoError(t, m.choose(m.disks[0], false))
			m.bootUntil("cryptsetup", `[ "$2" = luksFormat ] || exec cryptsetup "$@"`+"\n"+script)
			m.boot("")
			m.requireSalesOnDisk()
			require.True(t, m.opensWith(firstKey))
		})
	}
}

func TestEnsure_ClosesMappingOfIncompleteAttempt(t *testing.T) {
	m := newEncryptedMachineWithSales(t)
	m.bootUntil("e2fsck", "")
	require.False(t, inspect(m.disks[0]).isBusy, "an admin can repair or replace it")

	_, err := m.luks.Open(t.Context(), m.disks[0]) // and then the agent is killed
	require.NoError(t, err)
	m.requireState("")
	m.requireSalesOnDisk()
}

func TestEnsure_NeverUsesDamagedKey(t *testing.T) {
	m := newEncryptedMachine(t)
	writeFile(t, m.loop.keyFile, secondKey)
	m.boot(condition.DataDiskFailed)
	require.Empty(t, uuidOf(m.disks[0]))

	writeFile(t, m.loop.keyFile, firstKey)
	m.boot("")
	m.writeSales()
	m.powerOff()
	writeFile(t, m.loop.keyFile, "")
	m.requireUntouched(func() {
		m.boot(condition.DataDiskFailed)
		require.Error(t, m.adopt(firstKey))
	})

	writeFile(t, m.loop.keyFile, firstKey)
	m.boot("")
	m.requireSalesOnDisk()
}

func (m *machine) adopt(key string) error {
	_, err := m.Choose(m.t.Context(), m.disks[0], false, admin{confirms: true, key: key})
	return err
}

func TestChoose_AdoptsEncryptedDiskAfterReset(t *testing.T) {
	m := newEncryptedMachineWithSales(t)
	m.reset()
	m.requireUntouched(func() {
		m.boot(condition.DataDiskNotEmpty)
		require.NoError(t, m.choose(m.disks[0], false))
	})
	m.requireState("")
	m.requireSalesOnDisk()
}

func TestChoose_AdoptsEncryptedDiskWithPreviousRecoveryKey(t *testing.T) {
	m := newEncryptedMachineWithSales(t)
	m.install(secondKey)
	m.requireUntouched(func() {
		for _, wrong := range []string{"", "ABCD", secondKey} {
			require.ErrorIs(t, m.adopt(wrong), diskcrypt.ErrWrongKey)
		}
		chosen, err := m.Choose(t.Context(), m.disks[0], false, admin{key: firstKey})
		require.NoError(t, err)
		require.False(t, chosen)
		m.boot(condition.DataDiskNotEmpty)
	})
	require.NoError(t, m.adopt(strings.ToLower(firstKey)+"\n"))
	require.True(t, m.opensWith(secondKey))
	require.False(t, m.opensWith(firstKey))

	m.reset() // like a power failure before the choice is recorded
	require.NoError(t, m.choose(m.disks[0], false))
	m.boot("")
	m.requireSalesOnDisk()
}

func TestChoose_RefusesDiskThatIsNotEncryptedLikeSystemDisk(t *testing.T) {
	for name, keys := range map[string][2]string{"plaintext": {"", firstKey}, "encrypted": {firstKey, ""}} {
		t.Run(name, func(t *testing.T) {
			m := newEncryptedMachine(t)
			m.install(keys[0])
			m.boot("")
			m.writeSales()
			m.install(keys[1])
			m.requireUntouched(func() {
				m.boot(condition.DataDiskNotEmpty)
				require.ErrorIs(t, m.adopt(firstKey), upgrade.ErrRefused)
			})
			require.NoError(t, m.choose(m.disks[0], true))
			m.boot("")
			require.NoDirExists(t, m.path+"/till")
			require.Equal(t, keys[1] != "", m.opensWith(firstKey))
		})
	}
}

func TestChoose_AcceptsPlaintextDiskAfterItsRemedy(t *testing.T) {
	m := newEncryptedMachine(t)
	m.install("")
	m.boot("")
	m.writeSales()
	m.install(firstKey)
	m.boot(condition.DataDiskNotEmpty)
	err := m.choose(m.disks[0], false)
	require.ErrorIs(t, err, upgrade.ErrRefused)
	m.sh(strings.Split(err.Error(), "`")[1] + " 2>&1")
	m.sh(`cmp --bytes "$(blockdev --getsize64 "$1")" "$1" /dev/zero`, m.disks[0])
	require.NoError(t, m.choose(m.disks[0], false))
	m.boot("")
	require.True(t, m.opensWith(firstKey))
}

func TestBackingDevice_IsDiskBelowMapping(t *testing.T) {
	sys := t.TempDir()
	writeFile(t, sys+"/dm-1/slaves/vdb", "")
	require.NoError(t, os.MkdirAll(sys+"/vdc/slaves", 0o755))
	require.NoError(t, os.Symlink("dm-1", sys+"/253:1"))
	require.NoError(t, os.Symlink("vdc", sys+"/254:32"))
	require.Equal(t, "/dev/vdb", backingDevice(sys+"/253:1"))
	require.Equal(t, "/dev/vdc", backingDevice(sys+"/254:32"))
	require.Empty(t, backingDevice(sys+"/254:48"))
}
