package grub

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"testing"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/fat32"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/grub/grubtest"
)

const espSize = 4 << 20

// esp is an in-memory EFI system partition that records sector writes.
type esp struct {
	data   []byte
	synced []sectors // the writes before each Sync
	open   sectors
}

// sectors maps each offset to the successive contents written there.
type sectors map[int64][][]byte

func (e *esp) ReadAt(p []byte, at int64) (int, error) {
	if at >= int64(len(e.data)) {
		return 0, io.EOF
	}
	return copy(p, e.data[at:]), nil
}

func (e *esp) WriteAt(p []byte, at int64) (int, error) {
	n := copy(e.data[at:], p)
	for first := at / sectorSize * sectorSize; first < at+int64(n); first += sectorSize {
		if was := e.open[first]; len(was) == 0 || !bytes.Equal(was[len(was)-1], e.data[first:first+sectorSize]) {
			e.open[first] = append(was, bytes.Clone(e.data[first:first+sectorSize]))
		}
	}
	return n, nil
}

func (e *esp) Sync() error {
	e.synced, e.open = append(e.synced, e.open), sectors{}
	return nil
}

func (e *esp) Stat() (fs.FileInfo, error)     { return nil, fs.ErrInvalid }
func (e *esp) Read([]byte) (int, error)       { return 0, fs.ErrInvalid }
func (e *esp) Seek(int64, int) (int64, error) { return 0, fs.ErrInvalid }
func (e *esp) Close() error                   { return nil }

func newESP(t require.TestingT, files Files) *esp {
	e := &esp{data: make([]byte, espSize), open: sectors{}}
	fat, err := fat32.Create(file.New(e, false), espSize-8*sectorSize, 0, sectorSize, "COS_GRUB", true)
	require.NoError(t, err)
	require.NoError(t, files.Create(fat))
	e.open = sectors{}
	return e
}

// read returns the files as firmware would see them.
func (e *esp) read(t require.TestingT, names Files) Files {
	p, err := openPartition(e, espSize) // like firmware, this uses only the first FAT
	require.NoError(t, err)
	found := Files{}
	for name := range names {
		if data, err := readFATFile(p.fat, name); err == nil {
			found[name] = data
		}
	}
	return found
}

func fakeLoaders(version int) Files {
	files, err := Loaders("BOOTX64.EFI", func(name string) ([]byte, error) {
		return bytes.Repeat(fmt.Appendf(nil, "%s %d ", name, version), 4000+500*(version%3)), nil
	})
	if err != nil {
		panic(err)
	}
	return files
}

func TestESP_ReplacesLoadersRepeatedly(t *testing.T) {
	e := newESP(t, fakeLoaders(0))
	for version := range 40 { // more versions than fit at once
		require.NoError(t, fakeLoaders(version).Replace(e, espSize))
		require.Equal(t, fakeLoaders(version), e.read(t, fakeLoaders(version)))
	}
}

func TestESP_AddsSecureBootLoaders(t *testing.T) {
	own := func(name string) ([]byte, error) {
		if name != "BOOTX64.EFI" {
			return nil, fs.ErrNotExist
		}
		return []byte("ours"), nil
	}
	before, err := Loaders("BOOTX64.EFI", own)
	require.NoError(t, err)
	require.Len(t, before, 1)
	e := newESP(t, before)
	require.NoError(t, fakeLoaders(1).Replace(e, espSize))
	require.Equal(t, fakeLoaders(1), e.read(t, fakeLoaders(1)))
}

// signedLoader returns a UEFI executable with the given SBAT section.
func signedLoader(generations string) []byte {
	data := make([]byte, 0x200)
	copy(data, "MZ")
	data[0x3c] = 0x40
	copy(data[0x40:], "PE\x00\x00\x64\x86\x01\x00") // amd64, one section
	section := data[0x58:]
	copy(section, ".sbat")
	binary.LittleEndian.PutUint32(section[8:], uint32(len(generations)))
	binary.LittleEndian.PutUint32(section[16:], uint32(len(generations)))
	binary.LittleEndian.PutUint32(section[20:], uint32(len(data)))
	return append(data, generations...)
}

// Firmware that has booted a newer loader may refuse the older one.
func TestESP_KeepsNewerLoader(t *testing.T) {
	const first = "/EFI/BOOT/BOOTX64.EFI"
	now := Files{first: signedLoader("sbat,1,SBAT Version\nshim,4,UEFI shim\nshim.debian12,2,Debian\n")}
	for next, taken := range map[string]bool{
		"shim,4\nshim.debian13,1\n": true,
		"shim,5\n":                  true,
		"shim,3\n":                  false,
		"shim,4\nshim.debian12,1\n": false,
		"":                          false, // unsigned
	} {
		e := newESP(t, now)
		files := Files{first: signedLoader("sbat,1\n" + next)}
		require.NoError(t, files.Replace(e, espSize))
		require.Equal(t, taken, equalFiles(files, e.read(t, files)), next)
	}
	e := newESP(t, Files{})
	require.NoError(t, now.Replace(e, espSize))
	require.Empty(t, e.read(t, now), "a BIOS-only disk has no EFI loader")
}

// Between two syncs any of the sectors may have reached the disk, in any order.
func TestESP_PowerCutLeavesOldOrNewLoaders(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := newESP(t, fakeLoaders(0))
		for version := range rapid.IntRange(0, 3).Draw(t, "replaced before") {
			require.NoError(t, fakeLoaders(version+1).Replace(e, espSize))
		}
		e.synced = nil
		old, before := e.read(t, fakeLoaders(0)), bytes.Clone(e.data)
		require.NoError(t, fakeLoaders(9).Replace(e, espSize))

		cut := &esp{data: before, open: sectors{}}
		at := rapid.IntRange(0, len(e.synced)-1).Draw(t, "cut after sync")
		for _, written := range e.synced[:at] {
			for sector, all := range written {
				copy(cut.data[sector:], all[len(all)-1])
			}
		}
		for _, sector := range slices.Sorted(maps.Keys(e.synced[at])) {
			all := e.synced[at][sector]
			if n := rapid.IntRange(0, len(all)).Draw(t, "written"); n > 0 {
				copy(cut.data[sector:], all[n-1])
			}
		}
		found := cut.read(t, fakeLoaders(0))
		require.True(t, equalFiles(found, old) || equalFiles(found, fakeLoaders(9)), "a mixture of both")
		require.NoError(t, fakeLoaders(9).Replace(cut, espSize))
		require.Equal(t, fakeLoaders(9), cut.read(t, fakeLoaders(9)))
	})
}

func equalFiles(a, b Files) bool {
	for name := range a {
		if !bytes.Equal(a[name], b[name]) {
			return false
		}
	}
	return len(a) == len(b)
}

func TestLoaders_SignedGRUBFindsMustersOnCD(t *testing.T) {
	systemtest.Needs(t, "xorriso")
	files, err := Loaders("BOOTX64.EFI", func(name string) ([]byte, error) { return []byte(name), nil })
	require.NoError(t, err)
	tree, dir := t.TempDir(), t.TempDir()
	require.NoError(t, files.WriteTree(tree))
	require.FileExists(t, tree+"/EFI/BOOT/MUSTER.EFI")
	require.NotContains(t, signedConfig, "cmdpath", "Debian 13's GRUB does not set it")
	writeFile(t, tree+"/EFI/BOOT/SIGNED.CFG", "echo CHOSEN\nhalt\n")
	runTool(t, "xorriso", "-as", "mkisofs", "-quiet", "-R", "-o", dir+"/cd.iso", tree)
	writeFile(t, dir+"/device.map", "(hd0) "+dir+"/cd.iso\n")
	require.Contains(t, grubtest.Run(t, dir+"/device.map", "hd0", "/EFI/debian"), "CHOSEN")
}
