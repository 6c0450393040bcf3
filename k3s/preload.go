package k3s

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// preloadPrefix starts the name of a copy in upstream.ImagesDir. K3s ignores the copy while it has partialSuffix.
	preloadPrefix = "muster-staged-"
	preloadGlob   = upstream.ImagesDir + preloadPrefix + "*"
	// preloadOpenTimeout is for K3s to notice an archive, and preloadImportTimeout for the import.
	preloadOpenTimeout   = time.Minute
	preloadImportTimeout = 15 * time.Minute
	// preloadGrowth bounds the space for a copy and its decompressed layers, as a multiple of the archive's size.
	preloadGrowth = 5
)

// PreloadImages makes the running K3s import the air-gap archives of another OS image, and returns when K3s has read
// them. mount calls its argument with that image's root directory. root is "" except in tests.
//
// Other archives are left for the reboot: an application may reuse a tag, and importing it would replace the running
// version. The copies are removed afterwards. A cancelled rollout leaves only unused images, which K3s pins until its
// next start.
func PreloadImages(ctx context.Context, root string, mount func(read func(tree string) error) error) (err error) {
	dir := root + upstream.ImagesDir
	if err := removeMatching(root, preloadGlob); err != nil { // left by a crash
		return err
	}
	defer func() { err = errors.Join(err, removeMatching(root, preloadGlob)) }()
	var copies []string
	err = mount(func(tree string) error {
		archives, err := filepath.Glob(filepath.Join(tree, imageArchiveDir, upstream.AirGapArchives))
		if err != nil {
			return err
		}
		for _, archive := range archives {
			name := filepath.Base(archive)
			if sameContent(archive, root+imageArchiveDir+name) {
				continue
			}
			path := dir + preloadPrefix + name + partialSuffix
			if err := copyArchive(archive, path); err != nil {
				return fmt.Errorf("copy %s: %w", name, err)
			}
			copies = append(copies, path)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, path := range copies {
		if err := publishArchive(ctx, path); err != nil {
			return fmt.Errorf("import %s: %w", strings.TrimSuffix(path, partialSuffix), err)
		}
	}
	return nil
}

// sameContent reports whether both files can be read and are equal.
func sameContent(a, b string) bool {
	sum := func(path string) (string, error) {
		f, err := os.Open(path)
		if err != nil {
			return "", err
		}
		defer f.Close()
		hash := sha256.New()
		_, err = io.Copy(hash, f)
		return string(hash.Sum(nil)), err
	}
	sumB, err := sum(b)
	if err != nil {
		return false
	}
	sumA, err := sum(a)
	return err == nil && sumA == sumB
}

// copyArchive fails with ENOSPC rather than fill the disk so far that the kubelet evicts pods. It does not sync the
// copy, which is discarded after a power failure.
func copyArchive(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	var disk unix.Statfs_t
	if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o755), unix.Statfs(filepath.Dir(to), &disk)); err != nil {
		return err
	}
	spare := (int64(disk.Bavail) - int64(disk.Blocks)*upstream.EvictionPercent/100) * disk.Bsize
	if need := preloadGrowth * info.Size(); spare < need {
		return fmt.Errorf("%w: %d MiB more are needed in %s", unix.ENOSPC, (need-spare)>>20+1, filepath.Dir(to))
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// publishArchive renames a complete copy so that K3s imports it, and waits until K3s has opened and closed it. Only
// K3s's log shows whether the import succeeded.
func publishArchive(ctx context.Context, path string) error {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return err
	}
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()
	if _, err := unix.InotifyAddWatch(fd, path, unix.IN_OPEN|unix.IN_CLOSE_NOWRITE); err != nil {
		return err
	}
	if err := os.Rename(path, strings.TrimSuffix(path, partialSuffix)); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = events.Close() })() // interrupts the read
	for timeout := preloadOpenTimeout; ; timeout = preloadImportTimeout {
		var event unix.InotifyEvent // of a file, so no name follows
		err := events.SetReadDeadline(time.Now().Add(timeout))
		if err == nil {
			err = binary.Read(events, binary.NativeEndian, &event)
		}
		if err != nil {
			return fmt.Errorf("wait for K3s to import the archive: %w", errors.Join(ctx.Err(), err))
		}
		if event.Mask&unix.IN_CLOSE_NOWRITE != 0 {
			return nil
		}
	}
}
