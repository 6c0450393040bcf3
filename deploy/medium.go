package deploy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// ErrNotAMedium means that a file is not the unchanged output of [Disk] or [ISO].
var ErrNotAMedium = errors.New("not an unused, uncompressed output of `muster deploy disk` or `muster deploy iso`")

// The ISO 9660 standard places the identifier at this offset, and has blocks of this size, in bytes.
const (
	isoMagic       = "CD001"
	isoMagicOffset = 0x8001
	isoBlockSize   = 2048
)

// Medium is a raw disk image or an installer ISO.
type Medium struct {
	Path         string
	IsISO        bool
	Identity     image.Identity
	Config       []byte // nil if it has none
	ExtraCmdline string

	slotOffset int64 // in bytes: of the slot file in an ISO, or of COS_STATE in a disk image
}

// OpenMedium reads a medium. It returns [ErrNotAMedium] for a disk that has been booted, which holds a node's state. It
// requires root, and lets the kernel mount parts of the file, so the user must trust it.
func OpenMedium(ctx context.Context, path string) (m Medium, err error) {
	f, err := os.Open(path)
	if err != nil {
		return m, err
	}
	defer f.Close() // read-only
	magic := make([]byte, len(isoMagic))
	_, _ = f.ReadAt(magic, isoMagicOffset) // a short file fails as a disk image
	m = Medium{Path: path, IsISO: string(magic) == isoMagic}
	if m.IsISO {
		err = m.readISO(ctx)
	} else {
		err = m.readDisk(ctx, f)
	}
	if err == nil {
		err = m.withSlotFile(func(slot string) (err error) {
			m.Identity, err = upgrade.ReadSlot(slot)
			return err
		})
	}
	if err != nil {
		return m, fmt.Errorf("read %s: %w", path, err)
	}
	return m, nil
}

func (m *Medium) readISO(ctx context.Context) error {
	if _, err := exec.LookPath("xorriso"); err != nil {
		return ErrNoXorriso
	}
	if err := upgrade.CheckMountSupport(ctx); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "muster-iso-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) // best effort: it is in the temporary directory
	report, err := process.Output(ctx, "xorriso", "-report_about", "SORRY", "-osirrox", "on", "-indev", "stdio:"+m.Path,
		"-extract", "/oem", dir+"/oem", "-find", "/"+upgrade.SlotFile(upgrade.Live), "-exec", "report_lba")
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotAMedium, err)
	}
	var block int64
	_, firstExtent, _ := strings.Cut(report, "File data lba:")
	if _, err := fmt.Sscanf(firstExtent, " 0 , %d", &block); err != nil {
		return fmt.Errorf("%w: it has no OS image", ErrNotAMedium)
	}
	m.slotOffset = block * isoBlockSize
	return m.readOEM(dir + "/oem")
}

func (m *Medium) readDisk(ctx context.Context, f *os.File) error {
	table, err := readTable(f, mib)
	if err != nil || len(table.Partitions) != partPersistent+1 {
		return ErrNotAMedium
	}
	if err := upgrade.CheckMountSupport(ctx); err != nil {
		return err
	}
	offset := func(index int) int64 { return int64(table.Partitions[index].Start) * sectorSize }
	m.slotOffset = offset(partState)
	if err := m.withFilesystem(offset(partOEM), m.readOEM); err != nil {
		return err
	}
	return m.withFilesystem(offset(partPersistent), func(dir string) error { return checkOnlyFiles(dir) })
}

func (m *Medium) readOEM(dir string) error {
	if err := checkOnlyFiles(dir, configFile, grubEnvFile); err != nil {
		return err
	}
	env, err := grub.ReadEnv(filepath.Join(dir, grubEnvFile))
	if err != nil {
		return err
	}
	m.ExtraCmdline = env.ExtraCmdline
	if m.Config, err = os.ReadFile(filepath.Join(dir, configFile)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// checkOnlyFiles returns [ErrNotAMedium] if the tree at dir has anything but directories and the named regular files.
func checkOnlyFiles(dir string, names ...string) error {
	return fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		if e.Type().IsRegular() && slices.Contains(names, name) {
			return nil
		}
		return fmt.Errorf("%w: it has the additional file %q", ErrNotAMedium, name)
	})
}

// WithImage mounts the medium's OS image read-only while fn runs.
func (m Medium) WithImage(fn func(root string) error) error {
	return m.withSlotFile(func(slot string) error { return upgrade.WithSlot(slot, false, fn) })
}

// withSlotFile calls fn with the path of the slot that the medium boots.
func (m Medium) withSlotFile(fn func(slot string) error) error {
	if m.IsISO {
		return upgrade.WithLoop(m.Path, false, unix.LoopInfo64{Offset: uint64(m.slotOffset)}, fn)
	}
	return m.withFilesystem(m.slotOffset, func(dir string) error { return fn(filepath.Join(dir, upgrade.SlotFile(upgrade.Active))) })
}

// withFilesystem mounts the ext4 file system at an offset in bytes read-only while fn runs.
func (m Medium) withFilesystem(offset int64, fn func(dir string) error) error {
	return upgrade.WithLoop(m.Path, false, unix.LoopInfo64{Offset: uint64(offset)}, func(device string) error {
		return upgrade.WithSlot(device, false, fn)
	})
}

// Copy writes a copy of the medium with its current Config and ExtraCmdline to the new file out.
func (m Medium) Copy(ctx context.Context, out string, progress func(image.Progress)) error {
	if !m.IsISO {
		_, err := Flash(ctx, FlashOptions{Image: m.Path, Target: out, Config: m.Config, ExtraCmdline: m.ExtraCmdline, Progress: progress})
		return err
	}
	info, err := os.Stat(m.Path)
	if err != nil {
		return err
	}
	return writeAtomically(out, info.Size(), func(file string) error {
		oem := file + ".oem"
		if err := os.Mkdir(oem, 0o755); err != nil {
			return err
		}
		if err := (&writer{config: m.Config, extraCmdline: m.ExtraCmdline}).fillOEM(oem); err != nil {
			return err
		}
		return process.Run(ctx, "xorriso", "-report_about", "SORRY", "-indev", "stdio:"+m.Path, "-outdev", "stdio:"+file,
			"-rm_r", "/oem", "--", "-map", oem, "/oem", "-boot_image", "any", "replay")
	})
}
