package upgrade

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing/fstest"

	"golang.org/x/sys/unix"
)

// simulateFileSystems lets the short tests run without root or e2fsprogs. A device is a directory, and a slot file holds
// a [simulatedSlot]. Slots are still allocated, verified, copied and renamed by the code under test.
//
// Journals, read-only mounts and the sizes of partitions are not simulated. Without -short, the same tests run on ext4.
func simulateFileSystems() {
	mount = func(device string, _ ...string) (volume, error) {
		fd, err := unix.Open(device, unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		return volume{device, fd}, err
	}
	remount = func(volume, string) error { return nil }
	withLoop = withSimulatedLoop
	runE2fsprogs = func(_ context.Context, program string, args ...string) error {
		if program == "e2fsck" {
			return nil
		}
		return writeSimulatedSlot(args[len(args)-1], nil)
	}
}

// simulatedSlot is the file system in a slot file. It is stored at the start of the file.
type simulatedSlot struct {
	Size  int64 // of the slot file in bytes; like ext4, a truncated file cannot be mounted
	Files fstest.MapFS
}

// withSimulatedLoop unpacks a slot file into a directory while fn runs. If the file is damaged, the directory does not
// exist, so that mounting it fails.
func withSimulatedLoop(path string, writable bool, _ unix.LoopInfo64, fn func(device string) error) (err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("/dev/shm", "muster-upgrade-test-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	device := filepath.Join(dir, "loop")
	var slot simulatedSlot
	if gob.NewDecoder(bytes.NewReader(data)).Decode(&slot) == nil && slot.Size <= int64(len(data)) {
		if err := os.CopyFS(device, slot.Files); err != nil {
			return err
		}
	}
	if err := fn(device); err != nil || !writable {
		return err
	}
	files, err := readTree(os.DirFS(device))
	if err != nil {
		return err
	}
	return writeSimulatedSlot(path, files)
}

func readTree(tree fs.FS) (fstest.MapFS, error) {
	files := fstest.MapFS{}
	return files, fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := fs.ReadFile(tree, name)
		files[name] = &fstest.MapFile{Data: data}
		return err
	})
}

func writeSimulatedSlot(path string, files fstest.MapFS) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		err = gob.NewEncoder(f).Encode(simulatedSlot{info.Size(), files})
	}
	return errors.Join(err, f.Close())
}
