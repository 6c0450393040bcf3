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

// Files are what an EFI system partition has for the firmware to start, by their paths. Names are in FAT's short form
// (8.3, capitals), and no two of a folder differ in their endings alone: Replace needs those names.
type Files map[string][]byte

const efiBootDir = "/EFI/BOOT/"

// Loaders returns what starts a machine by UEFI, of what an image has in its folder for GRUB. name is what firmware looks
// for on the image's processor (BOOTX64.EFI). read returns fs.ErrNotExist for a file that is not there.
//
// Firmware with Secure Boot starts what Microsoft signed: that is shim. Shim starts what Debian signed: that is a GRUB which
// lacks the command that checks a slot. Where Secure Boot is off, Debian's GRUB hands over to ours.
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
		// The path is built into Debian's GRUB. The text stays as it is: a power cut may leave it beside other loaders.
		"/EFI/DEBIAN/GRUB.CFG": []byte("configfile $cmdpath/SIGNED.CFG\n"),
	}, nil
}

//go:embed signed.cfg
var signedConfig string

// Create writes the files into a file system that has none of them.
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

func writeFATFile(into filesystem.FileSystem, name string, data []byte) error {
	w, err := into.OpenFile(name, os.O_CREATE|os.O_TRUNC|os.O_RDWR)
	if err != nil {
		return err
	}
	_, err = w.Write(data)
	return errors.Join(err, w.Close())
}

// readFATFile returns a file whole. go-diskfs 1.9 returns more than there is when it reads in parts.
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

// Volume is a partition that nobody else writes to, or a file like one.
type Volume interface {
	backend.WritableFile
	Sync() error
}

// Replace puts the files in the place of those that a FAT32 of size bytes has. A disk whose firmware starts nothing there, or
// a newer loader, stays as it is.
//
// After a power cut either all files of a folder are the old ones, or all are the new ones. For the new ones are written
// beside the old ones, and change places with them by one write of one sector. The old ones stay until the next time.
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
			return fmt.Errorf("%s is not what was written", name)
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		if err := p.updateDir(dir, func(entries []byte) error { return swapWithSpares(entries, dirs[dir]) }); err != nil {
			return err
		}
	}
	return on.Sync()
}

// DefaultLoader returns the program that firmware starts.
func (f Files) DefaultLoader() []byte { return f[f.defaultLoaderPath()] }

func (f Files) defaultLoaderPath() string {
	for name := range f {
		if strings.HasPrefix(name, efiBootDir+"BOOT") {
			return name
		}
	}
	return ""
}

// isOlder tells whether a signed loader of these files is older than one of the others, or not there. Once firmware has started
// the newer one it may refuse the older one, which is known to be unsafe: each has generations for that
// (https://github.com/rhboot/shim/blob/main/SBAT.md).
func (f Files) isOlder(others Files) bool {
	own := f.sbatGenerations()
	for component, generation := range others.sbatGenerations() {
		has, known := own[component]
		// A name with a dot belongs to one release of a distribution, and the next release has another.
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
			continue // a configuration
		}
		section := executable.Section(".sbat")
		if section == nil {
			continue
		}
		text, _ := section.Data() // damaged: it has none
		for line := range strings.Lines(string(text)) {
			if component, rest, ok := strings.Cut(strings.TrimSpace(line), ","); ok {
				number, _, _ := strings.Cut(rest, ",")
				all[component], _ = strconv.Atoi(number)
			}
		}
	}
	return all
}

// spareName is the name of the file that changes places with another one.
func spareName(name string) string { return strings.TrimSuffix(name, path.Ext(name)) + ".NEW" }

// partition is an EFI system partition whose file system is open.
type partition struct {
	volume                 Volume
	size                   int64
	fat                    *fat32.FileSystem
	sectorSize             int64 // bytes
	tableOffset, tableSize int64 // the first of two tables of clusters, and the size of each, in bytes
}

// openPartition opens the file system. It makes the second table what the first one is, by which firmware goes: a power cut
// may have come between them. The offsets are those of FAT32's first sector.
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
		return p, errors.New("it has no FAT32")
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

// reclaimClusters gives back what no file has: the last loaders, and what a power cut left half written.
func (p partition) reclaimClusters() (partition, error) {
	used := map[uint32]bool{}
	if err := p.collectClusters(".", used); err != nil {
		return p, fmt.Errorf("look what the EFI system partition has: %w", err)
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

// collectClusters notes the clusters of a folder, and of all that is in it.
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
		case info.Size() > 0: // others may have no cluster
			err = chain(name)
		}
	}
	return err
}

// updateDir changes the first sector of a folder, in one write.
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
		return fmt.Errorf("change %s: %w", dir, err)
	}
	_, err = p.volume.WriteAt(entries, int64(ranges[0].Offset))
	return err
}

// swapWithSpares has files of a folder change places with their spares.
func swapWithSpares(entries []byte, names []string) error {
	for _, name := range names {
		one, other := findDirEntry(entries, name), findDirEntry(entries, spareName(name))
		if one == nil || other == nil {
			return fmt.Errorf("%s and %s are not in its first %d bytes: remove what else is in there",
				name, spareName(name), len(entries))
		}
		for _, field := range [][2]int{{20, 22}, {26, 32}} { // where it begins, and its size
			kept := bytes.Clone(one[field[0]:field[1]])
			copy(one[field[0]:field[1]], other[field[0]:field[1]])
			copy(other[field[0]:field[1]], kept)
		}
	}
	return nil
}

// removeSpares removes the spares of files from their folder.
func removeSpares(entries []byte, names []string) error {
	for _, name := range names {
		if spare := findDirEntry(entries, spareName(name)); spare != nil {
			spare[0] = 0xe5 // nothing is there
		}
	}
	return nil
}

// findDirEntry finds the 32 bytes of a file in a folder, nil if it is not there.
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
