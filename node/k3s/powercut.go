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
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// K3s flushes none of its keys, certificates and passwords, nor the programs that it
// unpacks. After a power cut in the half minute that follows they may be there empty or
// in part, and K3s makes anew only what is missing.

// neverEmpty are the files that K3s cannot start with when they are.
var neverEmpty = []string{
	upstream.ServerTLS + "*.crt", upstream.ServerTLS + "*.key", upstream.ServerTLS + "*/*.crt", upstream.ServerTLS + "*/*.key",
	upstream.ServerTLS + "dynamic-cert.json", upstream.CredDir + "/*", upstream.EtcdDir + "/name",
	// Without a record that it can read the kubelet wants an image again, and pods wait for the registry.
	"/var/lib/kubelet/image_manager/*/sha256-*",
	upstream.AgentDir + "/*.crt", upstream.AgentDir + "/*.key", upstream.AgentDir + "/*.kubeconfig", upstream.NodePassword,
}

// flushed marks a directory in upstream.ProgramsDir that is completely on disk.
const flushed = ".flushed"

// Flush implements Distro. It includes SQLite's write-ahead log, which K3s does not sync at each commit. It leaves out
// etcd, which does, and images, which containerd can be told to sync (docs/operations.md).
func (d *Driver) Flush() error {
	all := syncWAL(d.opts.Root)
	for _, pattern := range neverEmpty {
		paths, err := filepath.Glob(d.opts.Root + pattern)
		all = errors.Join(all, err)
		for _, path := range paths {
			all = errors.Join(all, flush(path))
		}
	}
	dirs, err := unflushed(d.opts.Root)
	all = errors.Join(all, err)
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() && !entry.IsDir() {
				return err
			}
			return flush(path)
		})
		if err == nil {
			err = durable.WriteFile(filepath.Join(dir, flushed), nil, 0o600)
		}
		all = errors.Join(all, err)
	}
	if all != nil {
		return fmt.Errorf("flush K3s's files: %w", all)
	}
	return nil
}

func flush(path string) error {
	err := durable.Sync(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // K3s has replaced it
	}
	return err
}

// programs returns the folders of unpacked programs, one for each K3s that ran here.
func programs(root string) (dirs []string, err error) {
	entries, err := os.ReadDir(root + upstream.ProgramsDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		if hash, err := hex.DecodeString(entry.Name()); err == nil && len(hash) == sha256.Size && entry.IsDir() {
			dirs = append(dirs, filepath.Join(root+upstream.ProgramsDir, entry.Name()))
		}
	}
	return dirs, err
}

// unflushed returns those of which nobody knows that they are whole on disk.
func unflushed(root string) ([]string, error) {
	dirs, err := programs(root)
	return slices.DeleteFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, flushed))
		return !errors.Is(err, fs.ErrNotExist)
	}), err
}

// outdated returns those that neither the K3s that ran last nor the one before uses: some 200 MB for each upgrade.
func outdated(root string) ([]string, error) {
	used := map[string]bool{}
	for _, link := range []string{"current", "previous"} {
		if to, err := os.Readlink(filepath.Join(root+upstream.ProgramsDir, link)); err == nil {
			used[filepath.Base(to)] = true
		}
	}
	if len(used) == 0 {
		return nil, nil // nothing is known of what is in use
	}
	dirs, err := programs(root)
	return slices.DeleteFunc(dirs, func(dir string) bool { return used[filepath.Base(dir)] }), err
}

// mend removes, before K3s starts, what a power cut may have left broken, and sees to a
// node password that none takes away, as the cluster knows the first one for good.
func (d *Driver) mend(ctx context.Context, role Role) error {
	if running, err := d.units.running(ctx, role); err != nil || running {
		return err
	}
	var all error
	// the first start since the machine's: no pod runs on what is removed
	if _, err := d.started.noted(); errors.Is(err, fs.ErrNotExist) {
		broken, err := unflushed(d.opts.Root)
		old, oldErr := outdated(d.opts.Root)
		all = errors.Join(err, oldErr, removeMatching(d.opts.Root, podAddresses...)) // pods that are gone hold them
		all = errors.Join(all, removeMatching(d.opts.Root, preloads))                // they were never synced
		for _, dir := range slices.Concat(broken, old) {
			all = errors.Join(all, remove(dir))
		}
	}
	return errors.Join(all, dropEmpty(d.opts.Root), fillBootstrapDirs(d.opts.Root), keepNodePassword(d.opts.Root))
}

// fillBootstrapDirs puts a file into each of upstream.BootstrapDirs of an etcd member, so that K3s restores the cluster's
// CAs even if all of them are gone.
func fillBootstrapDirs(root string) error {
	if !exists(root + upstream.EtcdWAL) {
		return nil
	}
	const text = "K3s restores missing credentials from etcd only if this directory is not empty.\n"
	var all error
	for _, dir := range upstream.BootstrapDirs {
		err := os.MkdirAll(root+dir, 0o700)
		if err == nil {
			_, err = durable.WriteIfChanged(filepath.Join(root+dir, ".muster"), []byte(text), 0o600)
		}
		all = errors.Join(all, err)
	}
	return all
}

// dropEmpty removes the files that a power cut has emptied, so that K3s creates them again.
func dropEmpty(root string) error {
	for kubeconfig, certificate := range upstream.KubeconfigCertificates {
		if info, err := os.Stat(filepath.Join(root+upstream.CredDir, kubeconfig)); err == nil && info.Size() == 0 {
			if err := remove(root + upstream.ServerTLS + certificate); err != nil {
				return err
			}
		}
	}
	for _, pattern := range neverEmpty {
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

func keepNodePassword(root string) error {
	path := root + upstream.NodePassword
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	password := make([]byte, 16) // as long as K3s's own
	if _, err := rand.Read(password); err != nil {
		return fmt.Errorf("draw a node password: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("keep the node password: %w", err)
	}
	return durable.WriteFile(path, []byte(hex.EncodeToString(password)+"\n"), 0o600)
}
