package datadisk

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
)

// machine has loop devices for disks, and never sees the host's.
type machine struct {
	*Manager
	t     *testing.T
	dir   string
	path  string // data_disk.path
	disks []string
	loop  *loopEncryption // nil unless the machine is encrypted
}

func newMachine(t *testing.T) *machine {
	t.Helper()
	systemtest.Needs(t, "root")
	// A file system of its own, so that no immutable directory outlives the test.
	m := &machine{t: t, dir: t.TempDir()}
	m.sh(`mkfs.ext4 -q "$1" 16m && mount --make-private "$1" "$2" && mkdir "$2/state"`, m.newDisk(), m.dir)
	t.Cleanup(func() { require.NoError(t, unix.Unmount(m.dir, unix.MNT_DETACH)) })
	m.path = m.dir + "/data"
	m.disks = []string{m.newDisk()}
	m.Manager = &Manager{
		record: repair.SpareOf(m.dir + "/state/" + RecordFile), runDir: m.dir,
		list: func(string) ([]string, error) { return m.disks, nil },
	}
	return m
}

func TestMain(m *testing.M) {
	systemtest.IsolateMounts()
	os.Exit(m.Run())
}

func (m *machine) sh(script string, args ...string) string {
	m.t.Helper()
	out, err := process.Output(context.Background(), "sh", append([]string{"-ec", script, "sh"}, args...)...)
	require.NoError(m.t, err)
	return strings.TrimSpace(out)
}

func (m *machine) newDisk() string {
	device := m.sh(`truncate -s 1G "$1" && losetup -f --show "$1"`, m.t.TempDir()+"/disk")
	m.t.Cleanup(func() { m.sh(`losetup -d "$1"`, device) })
	return device
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o755))
}

func (m *machine) powerOff() {
	_ = unix.Unmount(m.dir+"/data", 0) // it may not be mounted
	if m.loop != nil {
		require.NoError(m.t, m.loop.Close(context.Background()))
	}
	require.NoError(m.t, os.RemoveAll(m.runPath("in-use")))
}

func (m *machine) requireState(want condition.Code) {
	m.t.Helper()
	problem, err := m.Ensure(m.t.Context(), m.path, "auto")
	if err != nil {
		problem = condition.DataDiskFailed.New("error", err)
	}
	require.Equal(m.t, want, problem.Code, problem.String())
}

func (m *machine) boot(want condition.Code) {
	m.t.Helper()
	m.powerOff()
	m.requireState(want)
}

// admin implements [Admin].
type admin struct {
	confirms bool
	key      string
}

func (a admin) Confirm(string) (bool, error) { return a.confirms, nil }
func (a admin) RecoveryKey() (string, error) { return a.key, nil }

func (m *machine) choose(name string, wipe bool) error {
	_, err := m.Choose(m.t.Context(), name, wipe, admin{confirms: true})
	return err
}

func (m *machine) writeSales() { writeFile(m.t, m.path+"/till/db", "sales") }

func (m *machine) requireSalesOnDisk() {
	m.t.Helper()
	source := m.disks[0]
	if m.loop != nil {
		source = m.loop.mapping
	}
	path := cmp.Or(m.path, m.dir+"/data")
	require.Equal(m.t, source+"\nsales", m.sh(`findmnt -no SOURCE "$1"; cat "$1/till/db"`, path))
}

// requireUntouched fails if do writes to a disk.
func (m *machine) requireUntouched(do func()) {
	m.t.Helper()
	const written = `for d; do sync "$d"; awk '{print $7, $14}' "/sys/block/${d#/dev/}/stat"; done`
	before := m.sh(written, m.disks...)
	do()
	require.Equal(m.t, before, m.sh(written, m.disks...))
}

// bootUntil boots with a script in place of a program, and stops there. "real" runs the program.
func (m *machine) bootUntil(program, script string) {
	m.t.Helper()
	bin, path := m.t.TempDir(), os.Getenv("PATH")
	writeFile(m.t, bin+"/"+program, fmt.Sprintf("#!/bin/sh\nPATH='%s' disk=%s\n%s\nexit 137\n",
		path, m.disks[0], strings.Replace(script, "real", program+` "$@"`, 1)))
	m.t.Setenv("PATH", bin+":"+path)
	m.boot(condition.DataDiskFailed)
	m.t.Setenv("PATH", path)
}

func newMachineWithSales(t *testing.T) *machine {
	t.Helper()
	m := newMachine(t)
	m.boot("")
	m.writeSales()
	return m
}

func TestEnsure_FormatsOnce(t *testing.T) {
	m := newMachineWithSales(t)
	m.requireState("") // the agent restarts
	m.disks = append(m.disks, m.newDisk())
	m.boot("")
	m.requireSalesOnDisk()
}

func TestEnsure_ResumesInterruptedFormat(t *testing.T) {
	t.Run("plaintext", func(t *testing.T) { testInterruptedFormat(t, newMachine) })
	t.Run("encrypted", func(t *testing.T) { testInterruptedFormat(t, newEncryptedMachine) })
}

func testInterruptedFormat(t *testing.T, newMachine func(*testing.T) *machine) {
	const mkfs = `real; shift $(($# - 2)); ` // leaves the file system's device in $1
	for name, cut := range map[string][2]string{
		"before mkfs":             {"mkfs.ext4", ""},
		"superblock not written":  {"mkfs.ext4", mkfs + "dd if=/dev/zero of=$1 bs=4k count=1"},
		"only superblock written": {"mkfs.ext4", mkfs + "dd if=/dev/zero of=$1 bs=4k seek=1 count=1k"},
		"during the copy":         {"cp", `real; truncate -c -s 1 "$3/till/db"`},
		"marker removed":          {"e2fsck", ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.bootUntil(cut[0], cut[1])
			m.boot("")
			m.writeSales()
			m.requireSalesOnDisk()
		})
		t.Run(name+", with files to move", func(t *testing.T) {
			m := newMachine(t)
			m.writeSales()
			require.NoError(t, m.choose(m.disks[0], false))
			m.bootUntil(cut[0], cut[1])
			m.boot("")
			m.requireSalesOnDisk()
		})
	}
	t.Run("before the record", func(t *testing.T) {
		m := newMachine(t)
		_, err := inspect(m.disks[0]).mark()
		require.NoError(t, err)
		m.boot("")
		m.writeSales()
		m.requireSalesOnDisk()
	})
}

func TestEnsure_NeverRepeatsCompletedFormat(t *testing.T) {
	m := newMachine(t)
	m.bootUntil("mkfs.ext4", "")
	stale, err := m.record.Read()
	require.NoError(t, err)
	m.boot("")
	m.writeSales()
	require.NoError(t, m.record.Write(stale))
	m.boot("")
	m.requireSalesOnDisk()

	m.powerOff()
	m.sh(`dd if=/dev/zero of="$1" bs=4k count=1`, m.disks[0])
	m.requireUntouched(func() { m.boot(condition.DataDiskMissing) })
}

func TestEnsure_DoesNotResumeOnDiskThatWasUsedMeanwhile(t *testing.T) {
	m := newMachine(t)
	m.bootUntil("mkfs.ext4", "")
	m.sh(`mkfs.ext4 -q "$1" 16m`, m.disks[0]) // leaves the marker
	m.requireUntouched(func() { m.boot(condition.DataDiskMissing) })
}

func TestEnsure_LeavesForeignDataAlone(t *testing.T) {
	for name, script := range map[string]string{
		"partition table": `sgdisk -o "$1"`,
		"wiped signature": `mkfs.ext4 -q "$1" 16m; wipefs -a "$1"`,
		"last byte":       `printf x | dd of="$1" bs=1 seek=1073741823`,
		"data in between": `yes | head -c 9M | dd of="$1" bs=1M seek=300`,
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.sh(script, m.disks[0])
			m.requireUntouched(func() {
				m.boot(condition.DataDiskNotEmpty)
				require.ErrorIs(t, m.choose(m.disks[0], false), upgrade.ErrRefused)
				chosen, err := m.Choose(t.Context(), m.disks[0], true, admin{})
				require.NoError(t, err)
				require.False(t, chosen)
			})
			require.NoError(t, m.choose(m.disks[0], true))
			m.requireState("")
			m.writeSales()
			m.requireSalesOnDisk()
		})
	}
}

func TestIsEmpty_IsFalseForUnreadableDisk(t *testing.T) {
	path := t.TempDir() + "/disk"
	require.NoError(t, os.WriteFile(path, make([]byte, 2*mib), 0o600))
	for _, d := range []disk{{path: path, size: minSize}, inspect(t.TempDir())} {
		isEmpty, err := d.isEmpty()
		require.Error(t, err)
		require.False(t, isEmpty)
	}
}

func TestEnsure_ProtectsMountPointOfMissingDisk(t *testing.T) {
	m := newMachineWithSales(t)
	known := m.disks
	m.disks = []string{m.newDisk()}
	m.requireUntouched(func() { m.boot(condition.DataDiskMissing) })
	require.ErrorIs(t, os.Mkdir(m.path+"/till", 0o755), unix.EPERM)

	m.disks = known // it appears late
	m.requireState("")
	m.requireSalesOnDisk()

	m.disks = []string{m.newDisk()}
	m.boot(condition.DataDiskMissing)
	require.NoError(t, m.choose(m.disks[0], false))
	m.requireState("")
	m.writeSales()
	m.requireSalesOnDisk()

	m.disks = nil
	m.boot(condition.DataDiskMissing)
	require.NoError(t, m.choose(None, false))
	m.requireState("")
	m.writeSales()
}

func TestEnsure_KeepsDataWithoutRecord(t *testing.T) {
	for script, want := range map[string]condition.Code{
		`echo >state/data-disk.json`:                   "",
		`rm state/spare/*; echo >state/data-disk.json`: condition.DataDiskFailed,
		`rm -r state/*`:                                condition.DataDiskMissing,
		`chattr -i data; rm -r data state/*`:           condition.DataDiskNotEmpty, // a reset
	} {
		m := newMachineWithSales(t)
		m.powerOff()
		m.sh(`cd "$1"; `+script, m.dir)
		m.boot(want)
		require.NoError(t, m.choose(m.disks[0], false))
		m.boot("")
		m.requireSalesOnDisk()
	}
}

func TestEnsure_MovesFilesOnlyOnRequestAndAtBoot(t *testing.T) {
	m := newMachine(t)
	m.writeSales()
	m.requireUntouched(func() { m.boot(condition.DataDiskUnused) })
	require.NoError(t, m.choose(m.disks[0], false))
	m.requireUntouched(func() { m.requireState(condition.DataDiskAwaitsReboot) })
	m.boot("")
	m.requireSalesOnDisk()
	m.powerOff()
	require.False(t, hasFiles(m.path))
}

func TestEnsure_NeverHidesFiles(t *testing.T) {
	m := newMachine(t)
	m.writeSales()
	m.sh(`mkfs.ext4 -q "$1" 16m`, m.disks[0])
	require.NoError(t, m.choose(m.disks[0], false))
	m.boot(condition.DataDiskFailed)
	require.FileExists(t, m.path+"/till/db")
}

func TestEnsure_KeepsMountUntilAdminConfirmsChangedPath(t *testing.T) {
	m := newMachineWithSales(t)
	m.path = ""
	m.boot(condition.DataDiskNotConfigured)
	m.requireSalesOnDisk()
	m.path = m.dir + "/other"
	m.boot(condition.DataDiskNotConfigured)
	require.NoError(t, m.choose(m.disks[0], false))
	m.boot("")
	m.requireSalesOnDisk()
	require.False(t, isImmutable(m.dir+"/data"))
}

func TestChoose_WaitsForKey(t *testing.T) {
	m := newMachine(t)
	m.writeSales()
	m.path = ""
	m.requireUntouched(func() { m.boot("") })
	require.NoError(t, m.choose(m.disks[0], true))
	m.requireState("")
	m.path = m.dir + "/data"
	m.boot("")
	m.requireSalesOnDisk()
}

func TestChoose_RefusesDiskThatIsBusyOrNotLocal(t *testing.T) {
	m := newMachineWithSales(t)
	require.ErrorIs(t, m.choose(m.disks[0], true), unix.EBUSY)
	require.ErrorIs(t, m.choose(m.newDisk(), true), upgrade.ErrRefused)
	m.boot("")
	m.requireSalesOnDisk()
}

// Some containers lack the capability to resize a mounted file system. The request must then be reported, and pods start.
func TestEnsure_GrowsFileSystemWithItsDisk(t *testing.T) {
	m := newMachineWithSales(t)
	blocks := func() string { return m.sh(`dumpe2fs -h "$1" 2>/dev/null | sed -n 's/^Block count: *//p'`, m.disks[0]) }
	require.Equal(t, "261888", blocks(), "all but the marker's MiB")

	m.sh(`truncate -s 4G "$(losetup -nO BACK-FILE "$1")"; losetup -c "$1"`, m.disks[0])
	const wanted = "1015808" // whole block groups, clear of the marker
	problem, err := m.Ensure(t.Context(), m.path, "auto")
	require.NoError(t, err)
	if mayResize, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); mayResize == 1 {
		require.Zero(t, problem)
		require.Equal(t, wanted, blocks())
	} else {
		require.Equal(t, condition.DataDiskNotGrown, problem.Code)
		require.Equal(t, condition.Warning, problem.Code.Severity())
		require.Contains(t, problem.String(), wanted)
	}
	m.requireSalesOnDisk()
}
