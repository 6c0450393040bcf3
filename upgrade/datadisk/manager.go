// Package datadisk selects, formats and mounts a machine's data disk (docs/guides/data-disk.md).
//
// A new disk goes through these steps. Each is durable before the next begins, so the power can fail anywhere:
//
//  1. A marker with a random UUID is written to its last sector. The disk still counts as empty.
//  2. The UUID is recorded in the state directory. The disk is now known, and only an admin can replace it.
//  3. The file system is created, with that UUID and a copy of the mount point's files. If the system disk is
//     encrypted, the file system is inside a new LUKS volume with the same UUID.
//  4. The marker is removed. Step 3 needs a marker that matches the record, so nothing can repeat it from here on.
//  5. The mount point is emptied, if an admin asked for the move, and made immutable.
//  6. The disk is mounted.
package datadisk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/flock"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

// RecordFile is the file in the state directory that identifies the data disk.
const RecordFile = "data-disk.json"

// None is the name with which an admin chooses to use no data disk.
const None = "none"

// record is the content of RecordFile.
type record struct {
	// UUID is that of the file system, or None. It is empty until a disk has been selected.
	UUID string `json:"uuid"`
	// Path is where a disk was last mounted. It outranks the configuration until an admin chooses again, because pods would
	// otherwise start with empty volumes after a rollback or a careless edit.
	Path string `json:"path,omitempty"`
	// CopiedFrom is the directory whose files step 3 copies and step 5 removes. The configuration may change in between.
	CopiedFrom string `json:"copied_from,omitempty"`
	// IsPending is set until an admin's choice has taken effect. MovesFiles is set if that is a disk to be formatted.
	IsPending  bool `json:"pending,omitempty"`
	MovesFiles bool `json:"moves_files,omitempty"`
}

// Manager manages the data disk of one machine. Several processes may use one at the same time.
type Manager struct {
	record repair.Spare
	runDir string
	list   func(sysBlock string) (devices []string, err error)
	luks   encryption // nil unless the system disk is encrypted
}

// encryption is the LUKS layer of the disk; *diskcrypt.DataDisk implements it.
type encryption interface {
	Format(ctx context.Context, device, label, uuid string) error
	Open(ctx context.Context, device string) (mapping string, err error)
	Close(ctx context.Context) error
	TestKey(ctx context.Context, device string) error
	Adopt(ctx context.Context, device, recoveryKey string) error
}

// New returns the manager of a machine, or nil unless Muster's OS has booted from one of its disks. That leaves out
// package installations, and the nodes of the lab, which see their host's disks.
func New(m *upgrade.Machine, stateDir string) *Manager {
	boot, err := m.Booted()
	if err != nil || boot.Slot == upgrade.Recovery || !localName.MatchString(strings.TrimPrefix(boot.StateDevice, "/dev/")) {
		return nil
	}
	manager := &Manager{record: repair.SpareOf(filepath.Join(stateDir, RecordFile)), runDir: m.Run, list: localDisks}
	if m.IsEncrypted() {
		manager.luks = diskcrypt.NewDataDisk(m.PersistentDevice, m.OEM)
	}
	return manager
}

func (m *Manager) runPath(suffix string) string { return filepath.Join(m.runDir, "data-disk."+suffix) }

// Ensure mounts the data disk, if the machine has one. path and device are the keys of data_disk; path is empty if that
// is not set. Pods may start unless it returns an error, or a condition of that severity. From then on it mounts nothing
// until the next boot, because a running pod would keep writing to the directory under a new mount. It grows the file
// system whenever the disk has grown.
func (m *Manager) Ensure(ctx context.Context, path, device string) (condition.Condition, error) {
	unlock, err := flock.LockBrief(m.runPath("lock"))
	if err != nil {
		return condition.Condition{}, err
	}
	defer unlock()
	_, err = os.Stat(m.runPath("in-use"))
	isInUse := err == nil
	problem, err := m.ensure(ctx, path, device, isInUse)
	if err != nil || problem.Code.Severity() == condition.Error {
		return problem, err
	}
	return problem, os.WriteFile(m.runPath("in-use"), nil, 0o600)
}

func (m *Manager) ensure(ctx context.Context, configured, device string, isInUse bool) (problem condition.Condition, err error) {
	var r record
	if err := m.record.ReadJSON(&r); durable.IsCorrupt(err) { // any other error means that there is none
		return problem, err
	}
	path := cmp.Or(r.Path, r.CopiedFrom, configured)
	if r.IsPending && path != "" {
		if isInUse {
			return condition.DataDiskAwaitsReboot.New(), nil
		}
		if r.UUID == None {
			return problem, m.release(path)
		}
		path = cmp.Or(r.CopiedFrom, configured, r.Path)
	}
	if path == "" || r.UUID == None {
		return problem, nil
	}
	if isMounted := r.Path != "" && uuidAt(path) == r.UUID; !isMounted || r.IsPending {
		problem, err = m.findAndMount(ctx, r, observation{
			uuid: r.UUID, device: device, path: path, hasFiles: hasFiles(path), isImmutable: isImmutable(path), isInUse: isInUse,
		})
	}
	if isMounted := r.UUID != "" && uuidAt(path) == r.UUID; isMounted && problem.IsZero() {
		if err := grow(path); err != nil {
			problem = condition.DataDiskNotGrown.New("error", err)
		}
	}
	if path != configured {
		problem = condition.First(problem, condition.DataDiskNotConfigured.New("path", path))
	}
	return problem, err
}

// release returns the mount point to the system disk.
func (m *Manager) release(path string) error {
	if err := setImmutable(path, false); err != nil {
		return err
	}
	return m.record.WriteJSON(record{UUID: None})
}

func (m *Manager) findAndMount(ctx context.Context, r record, o observation) (problem condition.Condition, err error) {
	if !o.isInUse {
		m.abandonAttempt(ctx) // of an agent that was killed
	}
	if r.UUID == "" && !o.isInUse {
		_ = process.Run(ctx, "udevadm", "settle") // a disk that appears even later is reported as unused
	}
	devices, err := m.list("/sys/block")
	if err := cmp.Or(err, ctx.Err()); err != nil {
		return problem, err
	}
	for _, device := range devices {
		o.disks = append(o.disks, inspect(device))
	}
	d, problem := decide(o)
	if d == nil {
		return problem, nil
	}
	if err := cmp.Or(d.err, os.MkdirAll(o.path, 0o755)); err != nil {
		return problem, err
	}
	if deviceOf(o.path) != deviceOf(filepath.Dir(m.record.File)) {
		return problem, fmt.Errorf("%s is not a persistent path, or another file system is mounted there", o.path)
	}
	if r.UUID == "" {
		if isEmpty, err := d.isEmpty(); !isEmpty {
			return condition.DataDiskNotEmpty.New("disk", d.String()), err
		}
		if d.unfinished, err = d.mark(); err != nil {
			return problem, err
		}
		r.UUID = d.unfinished
	}
	if err := m.mount(ctx, *d, r, o.path); err != nil {
		m.abandonAttempt(ctx)
		return problem, fmt.Errorf("mount %s on %s: %w", d, o.path, err)
	}
	return problem, nil
}

// abandonAttempt frees a disk that an incomplete [Manager.mount] has left busy. If that fails, the next use of the disk
// reports it.
func (m *Manager) abandonAttempt(ctx context.Context) {
	_ = unmount(m.runPath("mount"))
	if m.luks != nil {
		_ = m.luks.Close(ctx)
	}
}

// mount performs those of steps 2 to 6 that remain.
func (m *Manager) mount(ctx context.Context, d disk, r record, path string) (err error) {
	isNew := d.unfinished == r.UUID
	if isNew {
		r.CopiedFrom = path
		if err := m.record.WriteJSON(r); err != nil {
			return err
		}
	}
	if m.luks != nil {
		if d.mapping, err = d.unlock(ctx, m.luks, isNew); err != nil {
			return err
		}
	}
	if isNew {
		if err := d.format(ctx, path, m.runPath("mount")); err != nil {
			return err
		}
	}
	if err := d.check(ctx); err != nil {
		return err
	}
	if r.MovesFiles && r.CopiedFrom == path {
		if err := removeFiles(path); err != nil {
			return err
		}
	}
	if hasFiles(path) {
		return errors.New("the disk would hide the files in that directory; move them away")
	}
	if r.Path != path {
		if err := setImmutable(r.Path, false); err != nil {
			return err
		}
	}
	if err := setImmutable(path, true); err != nil {
		return err
	}
	if done := (record{UUID: r.UUID, Path: path}); r != done { // later boots must work with a full system disk
		if err := m.record.WriteJSON(done); err != nil {
			return err
		}
	}
	return d.mount(path)
}

// Admin is the user who chooses a disk.
type Admin interface {
	// Confirm reports whether the admin accepts a plan, which is full sentences.
	Confirm(plan string) (bool, error)
	// RecoveryKey asks for the recovery key of the installation that encrypted the disk.
	RecoveryKey() (string, error)
}

// Choose records an admin's choice of a disk, or of [None], for [Manager.Ensure] to apply. Without wipe, the disk must be
// empty or hold one ext4 file system, which is encrypted if and only if the system disk is. Nothing changes unless the
// admin confirms.
func (m *Manager) Choose(ctx context.Context, name string, wipe bool, admin Admin) (chosen bool, err error) {
	unlock, err := flock.LockBrief(m.runPath("lock"))
	if err != nil {
		return false, err
	}
	defer unlock()
	var previous record
	_ = m.record.ReadJSON(&previous) // this is also how a damaged record is replaced
	next := record{UUID: None, Path: previous.Path, IsPending: true}
	plan := "This machine will use no data disk, and store new data on its system disk."
	var d disk
	if name != None {
		if d, next.MovesFiles, err = m.examine(name, wipe); err != nil {
			return false, fmt.Errorf("%w: %w", upgrade.ErrRefused, err)
		}
		next.UUID = d.uuid
		plan = d.String() + " will be the data disk, and keep its files."
	}
	var needsKey bool
	if d.isEncrypted && !next.MovesFiles {
		err := m.luks.TestKey(ctx, d.path)
		needsKey = errors.Is(err, diskcrypt.ErrWrongKey)
		if err != nil && !needsKey {
			return false, err
		}
	}
	if needsKey {
		plan += " Another installation encrypted it, so it needs that installation's recovery key. " +
			"Afterwards, only this machine's recovery key opens it."
	}
	if next.MovesFiles {
		plan = d.String() + " will be formatted, and anything on it will be lost. " +
			"The files that the system disk has in data_disk.path will move to it."
	}
	if previous.Path != "" && previous.UUID != next.UUID {
		plan += " The files of the previous data disk are not copied."
	}
	if proceed, err := admin.Confirm(plan); !proceed {
		return false, err
	}
	if needsKey {
		key, err := admin.RecoveryKey()
		if err != nil {
			return false, err
		}
		if err := m.luks.Adopt(ctx, d.path, key); err != nil {
			return false, fmt.Errorf("change the key of %s: %w", d, err)
		}
	}
	if next.MovesFiles {
		if next.UUID, err = d.mark(); err != nil {
			return false, err
		}
	}
	err = m.record.WriteJSON(next)
	return err == nil, err
}

// examine returns the disk that an admin has named, and whether it is to be formatted.
func (m *Manager) examine(name string, wipe bool) (d disk, formats bool, err error) {
	devices, err := m.list("/sys/block")
	device, linkErr := filepath.EvalSymlinks(name)
	if err := cmp.Or(err, linkErr); err != nil {
		return d, false, err
	}
	if !slices.Contains(devices, device) {
		return d, false, fmt.Errorf("%s is not a whole, local, non-removable disk", name)
	}
	d = inspect(device)
	switch {
	case !wipe && d.uuid != "" && d.unfinished == "":
		return d, false, m.checkEncryption(d)
	case wipe || d.err != nil:
		return d, true, d.err
	}
	isEmpty, err := d.isEmpty()
	if err == nil && !isEmpty {
		err = fmt.Errorf("%s is neither empty nor one ext4 file system; to destroy its data, add --wipe", name)
	}
	return d, true, err
}

// checkEncryption returns an error unless a disk with data is encrypted like the system disk.
func (m *Manager) checkEncryption(d disk) error {
	switch {
	case m.luks != nil && !d.isEncrypted:
		return fmt.Errorf("%s is not encrypted, but the system disk is. Copy its files elsewhere, overwrite it "+
			"with `blkdiscard --force --zeroout %s`, and run this command again (docs/guides/data-disk.md)", d, d.path)
	case m.luks == nil && d.isEncrypted:
		return fmt.Errorf("%s is encrypted, but the system disk is not, so it cannot store the key. Set "+
			"install.encrypted_partitions and run `muster os reset`, or add --wipe to destroy the data", d)
	}
	return nil
}
