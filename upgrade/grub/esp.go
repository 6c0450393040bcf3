package grub

import (
	"bytes"
	"debug/pe"
	_ "embed"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/diskfs/go-diskfs/backend"
	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem"
	"github.com/diskfs/go-diskfs/filesystem/fat12"
	"github.com/diskfs/go-diskfs/filesystem/fat32"
)

// Files maps paths on an EFI system partition to their contents. Names are FAT short names (8.3, upper case). No two
// names in a directory may differ only in their extension, because Replace uses NAME.NEW.
type Files map[string][]byte

const efiBootDir = "/EFI/BOOT/"

// debianConfigFile is the configuration path that is built into Debian's signed GRUB.
const debianConfigFile = "/EFI/debian/grub.cfg"

// Loaders returns the UEFI boot files, taken from an image's GRUB directory. name is the default loader for the image's
// architecture (BOOTX64.EFI). read must return fs.ErrNotExist for a missing file.
//
// With Secure Boot, the firmware loads shim, which Microsoft signed. Shim loads Debian's signed GRUB, which lacks the
// command that verifies a slot. Without Secure Boot, Debian's GRUB chainloads Muster's.
func Loaders(name string, read func(name string) ([]byte, error)) (Files, error) {
	own, err := read(name)
	if err != nil {
		return nil, err
	}
	shim, err := read("shimx64.efi")
	if errors.Is(err, fs.ErrNotExist) {
		return Files{efiBootDir + name: own}, nil
	}
	signed, signedErr := read("grubx64.efi")
	if err := errors.Join(err, signedErr); err != nil {
		return nil, err
	}
	return Files{
		efiBootDir + name:          shim,
		efiBootDir + "GRUBX64.EFI": signed, // the name is built into shim
		efiBootDir + "MUSTER.EFI":  own,
		efiBootDir + "SIGNED.CFG":  []byte(signedConfig),
		// Never change this file's content, because after a power failure it may be used with loaders from another
		// release. Debian 13's GRUB does not set $cmdpath.
		strings.ToUpper(debianConfigFile): []byte("configfile ($root)" + efiBootDir + "SIGNED.CFG\n"),
	}, nil
}

//go:embed signed.cfg
var signedConfig string

// Create writes the files to a file system on which they do not exist yet.
func (f Files) Create(into filesystem.FileSystem) error {
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if err := into.Mkdir(path.Dir(name)); err != nil {
			return err
		}
		if err := writeFATFile(into, name, f[name]); err != nil {
			return fmt.Errorf("write %s: %w", name, err)
		}
	}
	return nil
}

// WriteTree writes the files below dir, for a file system that is case-sensitive.
func (f Files) WriteTree(dir string) error {
	for name, data := range f {
		if strings.EqualFold(name, debianConfigFile) {
			name = debianConfigFile
		}
		if err := os.MkdirAll(path.Join(dir, path.Dir(name)), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path.Join(dir, name), data, 0o644); err != nil {
			return err
		}
	}
	return nil
}

func writeFATFile(into filesystem.FileSystem, name string, data []byte) error {
	w, err := into.OpenFile(name, os.O_CREATE|os.O_TRUNC|os.O_RDWR)
	if err != nil {
		return err
	}
	_, err = w.Write(data)
	return errors.Join(err, w.Close())
}

// readFATFile reads a file with a single call, because go-diskfs 1.9 returns too much data from partial reads.
func readFATFile(from filesystem.FileSystem, name string) ([]byte, error) {
	f, err := from.OpenFile(name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	data := make([]byte, info.Size())
	if _, err = f.Read(data); errors.Is(err, io.EOF) {
		err = nil
	}
	return data, errors.Join(err, f.Close())
}

// Volume is a partition or partition image to which the caller has exclusive write access.
type Volume interface {
	backend.WritableFile
	Sync() error
}

// Replace updates the files on a FAT32 file system of size bytes. It does nothing if the partition has no default
// loader, or a newer one.
//
// The update of each directory is atomic across a power failure: the new files are written next to the old ones, and a
// single sector write swaps them. The old files remain until the next update.
func (f Files) Replace(on Volume, size int64) error {
	p, err := openPartition(on, size)
	if err != nil {
		return err
	}
	present, missing, other := Files{}, Files{}, Files{}
	for name, data := range f {
		old, err := readFATFile(p.fat, name)
		switch {
		case err != nil:
			missing[name] = data
		case !bytes.Equal(old, data):
			other[name] = data
		}
		present[name] = old
	}
	if _, starts := missing[f.defaultLoaderPath()]; starts || len(missing)+len(other) == 0 || f.isOlder(present) {
		return nil
	}
	dirs, spares := map[string][]string{}, Files{}
	for _, name := range slices.Sorted(maps.Keys(other)) {
		dirs[path.Dir(name)], spares[spareName(name)] = append(dirs[path.Dir(name)], path.Base(name)), other[name]
	}
	for dir, names := range dirs {
		if err := p.updateDir(dir, func(entries []byte) error { return removeSpares(entries, names) }); err != nil {
			return err
		}
	}
	if p, err = p.reclaimClusters(); err != nil {
		return err
	}
	if err := errors.Join(missing.Create(p.fat), spares.Create(p.fat), on.Sync()); err != nil {
		return err
	}
	if p, err = openPartition(on, size); err != nil {
		return err
	}
	for name := range spares {
		if written, err := readFATFile(p.fat, name); err != nil || !bytes.Equal(written, spares[name]) {
			return fmt.Errorf("verify %s: content differs from what was written", name)
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		if err := p.updateDir(dir, func(entries []byte) error { return swapWithSpares(entries, dirs[dir]) }); err != nil {
			return err
		}
	}
	return on.Sync()
}

// DefaultLoader returns the executable that the firmware loads.
func (f Files) DefaultLoader() []byte { return f[f.defaultLoaderPath()] }

func (f Files) defaultLoaderPath() string {
	for name := range f {
		if strings.HasPrefix(name, efiBootDir+"BOOT") {
			return name
		}
	}
	return ""
}

// isOlder reports whether f lacks a signed loader of others, or has an older SBAT generation of it. Firmware that has
// booted the newer loader may refuse the older one as revoked (https://github.com/rhboot/shim/blob/main/SBAT.md).
func (f Files) isOlder(others Files) bool {
	own := f.sbatGenerations()
	for component, generation := range others.sbatGenerations() {
		has, known := own[component]
		// An SBAT component name with a dot is specific to one release of a distribution, so it may be absent.
		missing := !known && !strings.Contains(component, ".")
		if missing || (known && has < generation) {
			return true
		}
	}
	return false
}

func (f Files) sbatGenerations() map[string]int {
	all := map[string]int{}
	for _, data := range f {
		executable, err := pe.NewFile(bytes.NewReader(data))
		if err != nil {
			continue // a configuration file
		}
		section := executable.Section(".sbat")
		if section == nil {
			continue
		}
		text, _ := section.Data() // treat a damaged section as empty
		for line := range strings.Lines(string(text)) {
			if component, rest, ok := strings.Cut(strings.TrimSpace(line), ","); ok {
				number, _, _ := strings.Cut(rest, ",")
				all[component], _ = strconv.Atoi(number)
			}
		}
	}
	return all
}

// spareName returns the name of the temporary file that is swapped with name.
func spareName(name string) string { return strings.TrimSuffix(name, path.Ext(name)) + ".NEW" }

// partition is an EFI system partition whose file system is open.
type partition struct {
	volume                 Volume
	size                   int64
	fat                    *fat32.FileSystem
	sectorSize             int64 // bytes
	tableOffset, tableSize int64 // offset of the first of the two FATs, and size of each, in bytes
}

// openPartition opens the file system. It first copies the primary FAT, which firmware uses, over the second one, in
// case a power failure left them different. The offsets are those of the FAT32 boot sector.
func openPartition(on Volume, size int64) (p partition, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("read the EFI system partition: %w", err)
		}
	}()
	first := make([]byte, sectorSize)
	if _, err := on.ReadAt(first, 0); err != nil {
		return p, err
	}
	p = partition{volume: on, size: size, sectorSize: int64(binary.LittleEndian.Uint16(first[11:]))}
	p.tableOffset = p.sectorSize * int64(binary.LittleEndian.Uint16(first[14:]))
	p.tableSize = p.sectorSize * int64(binary.LittleEndian.Uint32(first[36:]))
	validTables := first[16] == 2 && p.tableSize > 0 && p.tableSize <= 1<<24
	if !isBootSector(first) || !validTables {
		return p, errors.New("no FAT32 file system")
	}
	tables := make([]byte, 2*p.tableSize)
	if _, err := on.ReadAt(tables, p.tableOffset); err != nil {
		return p, err
	}
	if !bytes.Equal(tables[:p.tableSize], tables[p.tableSize:]) {
		if _, err := on.WriteAt(tables[:p.tableSize], p.tableOffset+p.tableSize); err != nil {
			return p, err
		}
	}
	p.fat, err = fat32.Read(file.New(on, false), size, 0, p.sectorSize)
	return p, err
}

// reclaimClusters frees unreferenced clusters: those of the previous loaders, and of interrupted writes.
func (p partition) reclaimClusters() (partition, error) {
	used := map[uint32]bool{}
	if err := p.collectClusters(".", used); err != nil {
		return p, fmt.Errorf("scan the EFI system partition: %w", err)
	}
	table := make([]byte, p.tableSize)
	if _, err := p.volume.ReadAt(table, p.tableOffset); err != nil {
		return p, err
	}
	const entry, reserved = 4, 2
	for n := reserved; n < len(table)/entry; n++ {
		if !used[uint32(n)] {
			clear(table[n*entry : (n+1)*entry])
		}
	}
	for _, at := range []int64{p.tableOffset, p.tableOffset + p.tableSize} {
		if _, err := p.volume.WriteAt(table, at); err != nil {
			return p, err
		}
	}
	return openPartition(p.volume, p.size)
}

// collectClusters adds the clusters of a directory and its contents to used.
func (p partition) collectClusters(dir string, used map[uint32]bool) error {
	chain := func(name string) error {
		f, err := p.fat.OpenFile(name, os.O_RDONLY)
		if err != nil {
			return err
		}
		clusters, err := f.(*fat12.File).GetClusterChain()
		for _, n := range clusters {
			used[n] = true
		}
		return errors.Join(err, f.Close())
	}
	entries, err := p.fat.ReadDir(dir)
	if err == nil {
		err = chain(dir)
	}
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		info, infoErr := e.Info()
		switch {
		case err != nil || infoErr != nil:
			return errors.Join(err, infoErr)
		case e.IsDir():
			err = p.collectClusters(name, used)
		case info.Size() > 0: // an empty file may have no cluster
			err = chain(name)
		}
	}
	return err
}

// updateDir modifies the first sector of a directory with a single write.
func (p partition) updateDir(dir string, do func(entries []byte) error) error {
	f, err := p.fat.OpenFile(dir, os.O_RDONLY)
	if err != nil {
		return err
	}
	ranges, err := f.(*fat12.File).GetDiskRanges()
	if err != nil {
		return err
	}
	entries := make([]byte, p.sectorSize)
	if _, err = p.volume.ReadAt(entries, int64(ranges[0].Offset)); err == nil {
		err = do(entries)
	}
	if err != nil {
		return fmt.Errorf("update directory %s: %w", dir, err)
	}
	_, err = p.volume.WriteAt(entries, int64(ranges[0].Offset))
	return err
}

// swapWithSpares swaps the contents of the named directory entries with those of their spares.
func swapWithSpares(entries []byte, names []string) error {
	for _, name := range names {
		one, other := findDirEntry(entries, name), findDirEntry(entries, spareName(name))
		if one == nil || other == nil {
			return fmt.Errorf("%s and %s are not within the first %d bytes of the directory; "+
				"remove other files from it",
				name, spareName(name), len(entries))
		}
		for _, field := range [][2]int{{20, 22}, {26, 32}} { // first cluster and size
			kept := bytes.Clone(one[field[0]:field[1]])
			copy(one[field[0]:field[1]], other[field[0]:field[1]])
			copy(other[field[0]:field[1]], kept)
		}
	}
	return nil
}

// removeSpares deletes the directory entries of the named files' spares.
func removeSpares(entries []byte, names []string) error {
	for _, name := range names {
		if spare := findDirEntry(entries, spareName(name)); spare != nil {
			spare[0] = 0xe5 // marks the entry as free
		}
	}
	return nil
}

// findDirEntry returns the 32-byte directory entry of a file, or nil.
func findDirEntry(entries []byte, name string) []byte {
	const size = 32
	base, ext, _ := strings.Cut(name, ".")
	short := fmt.Sprintf("%-8s%-3s", base, ext)
	for at := 0; at < len(entries); at += size {
		if string(entries[at:at+len(short)]) == short {
			return entries[at : at+size]
		}
	}
	return nil
}
