package k3s

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/upstream"
)

// K3s does not sync its keys, certificates, passwords or unpacked binaries. A power cut within half a minute can leave
// them empty or truncated, and K3s recreates only missing files.

// nonEmptyFiles are the files that keep K3s from starting if they are empty.
var nonEmptyFiles = []string{
	upstream.ServerTLS + "*.crt", upstream.ServerTLS + "*.key", upstream.ServerTLS + "*/*.crt", upstream.ServerTLS + "*/*.key",
	upstream.ServerTLS + "dynamic-cert.json", upstream.CredDir + "/*", upstream.EtcdDir + "/name",
	// If a pull record is unreadable, the kubelet pulls the image again, and pods wait for the registry.
	"/var/lib/kubelet/image_manager/*/sha256-*",
	upstream.AgentDir + "/*.crt", upstream.AgentDir + "/*.key", upstream.AgentDir + "/*.kubeconfig", upstream.NodePassword,
}

// syncedMarker marks a directory in upstream.BinariesDir that is completely on disk.
const syncedMarker = ".flushed"

// Sync implements Distro. It includes SQLite's write-ahead log, which K3s does not sync at each commit. It omits etcd,
// which does, and images, which containerd syncs ([containerdConfig]).
func (d *Driver) Sync() error {
	errs := syncWAL(d.opts.Root)
	for _, pattern := range nonEmptyFiles {
		paths, err := filepath.Glob(d.opts.Root + pattern)
		errs = errors.Join(errs, err)
		for _, path := range paths {
			errs = errors.Join(errs, syncPath(path))
		}
	}
	dirs, err := unsyncedBinaryDirs(d.opts.Root)
	errs = errors.Join(errs, err)
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || (!entry.Type().IsRegular() && !entry.IsDir()) {
				return err
			}
			return syncPath(path)
		})
		if err == nil {
			err = durable.WriteFile(filepath.Join(dir, syncedMarker), nil, 0o600)
		}
		errs = errors.Join(errs, err)
	}
	if errs != nil {
		return fmt.Errorf("flush K3s's files: %w", errs)
	}
	return nil
}

func syncPath(path string) error {
	err := durable.Sync(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // K3s has replaced it
	}
	return err
}

// binaryDirs returns the directories of unpacked binaries, one for each K3s version that ran here.
func binaryDirs(root string) (dirs []string, err error) {
	entries, err := os.ReadDir(root + upstream.BinariesDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		if hash, err := hex.DecodeString(entry.Name()); err == nil && len(hash) == sha256.Size && entry.IsDir() {
			dirs = append(dirs, filepath.Join(root+upstream.BinariesDir, entry.Name()))
		}
	}
	return dirs, err
}

// unsyncedBinaryDirs returns the directories that are not known to be complete on disk.
func unsyncedBinaryDirs(root string) ([]string, error) {
	dirs, err := binaryDirs(root)
	return slices.DeleteFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, syncedMarker))
		return !errors.Is(err, fs.ErrNotExist)
	}), err
}

// unusedBinaryDirs returns the directories that neither the current nor the previous K3s uses. Each upgrade leaves
// about 200 MB.
func unusedBinaryDirs(root string) ([]string, error) {
	used := map[string]bool{}
	for _, link := range []string{"current", "previous"} {
		if to, err := os.Readlink(filepath.Join(root+upstream.BinariesDir, link)); err == nil {
			used[filepath.Base(to)] = true
		}
	}
	if len(used) == 0 {
		return nil, nil // unknown which are in use
	}
	dirs, err := binaryDirs(root)
	return slices.DeleteFunc(dirs, func(dir string) bool { return used[filepath.Base(dir)] }), err
}

// repair removes files that a power cut may have damaged, before K3s starts. It also creates the node password durably,
// because the cluster permanently keeps the first one that it sees.
func (d *Driver) repair(ctx context.Context, role Role) error {
	if running, err := d.units.isRunning(ctx, role); err != nil || running {
		return err
	}
	var errs error
	// This is the first start since boot, so no pod uses the files that are removed.
	if _, err := d.started.load(); errors.Is(err, fs.ErrNotExist) {
		broken, err := unsyncedBinaryDirs(d.opts.Root)
		old, oldErr := unusedBinaryDirs(d.opts.Root)
		errs = errors.Join(err, oldErr, removeMatching(d.opts.Root, podLeasePaths...)) // of pods from before the boot
		errs = errors.Join(errs, removeMatching(d.opts.Root, preloadGlob))             // they were never synced
		// They describe no running container, and only the kubelet could verify their checksums.
		errs = errors.Join(errs, removeMatching(d.opts.Root, upstream.KubeletCheckpoints))
		for _, dir := range slices.Concat(broken, old) {
			errs = errors.Join(errs, remove(dir))
		}
	}
	d.repairRuntime(ctx)
	return errors.Join(errs, removeEmptyFiles(d.opts.Root), fillBootstrapDirs(d.opts.Root), ensureNodePassword(d.opts.Root))
}

// fillBootstrapDirs puts a file into each of upstream.BootstrapDirs of an etcd member, so that K3s restores the cluster's
// CAs even if all of them are gone.
func fillBootstrapDirs(root string) error {
	if !exists(root + upstream.EtcdWAL) {
		return nil
	}
	const text = "K3s restores missing credentials from etcd only if this directory is not empty.\n"
	var errs error
	for _, dir := range upstream.BootstrapDirs {
		err := os.MkdirAll(root+dir, 0o700)
		if err == nil {
			_, err = durable.WriteIfChanged(filepath.Join(root+dir, ".muster"), []byte(text), 0o600)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// removeEmptyFiles removes the files that a power cut has emptied, so that K3s creates them again.
func removeEmptyFiles(root string) error {
	for kubeconfig, certificate := range upstream.KubeconfigCertificates {
		if info, err := os.Stat(filepath.Join(root+upstream.CredDir, kubeconfig)); err == nil && info.Size() == 0 {
			if err := remove(root + upstream.ServerTLS + certificate); err != nil {
				return err
			}
		}
	}
	for _, pattern := range nonEmptyFiles {
		paths, err := filepath.Glob(root + pattern)
		if err != nil {
			return err
		}
		for _, path := range paths {
			info, err := os.Stat(path)
			if err == nil && info.Mode().IsRegular() && info.Size() == 0 {
				err = os.Remove(path)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}

func ensureNodePassword(root string) error {
	path := root + upstream.NodePassword
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	password := make([]byte, 16) // the same length as K3s's
	if _, err := rand.Read(password); err != nil {
		return fmt.Errorf("generate the node password: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("save the node password: %w", err)
	}
	return durable.WriteFile(path, []byte(hex.EncodeToString(password)+"\n"), 0o600)
}
