package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const (
	// k3sPath is the path of the k3s binary in a node.
	k3sPath = "/usr/local/bin/k3s"
	// k3sImagesDir is the directory from which K3s imports image archives at startup.
	k3sImagesDir = "/var/lib/rancher/k3s/agent/images/"
	// archivePattern matches the image archives that nodes receive.
	archivePattern = "k3s-airgap-images*"
)

// k3sFile maps a host file to its path in a node.
type k3sFile struct{ source, target string }

// k3sFiles returns the files to install for the k3s binary at path ([Options.K3s]). The binary comes last, because a
// waiting agent starts it immediately, and K3s imports the images at startup.
func k3sFiles(path string) []k3sFile {
	var files []k3sFile
	archives, _ := fs.Glob(os.DirFS(filepath.Dir(path)), archivePattern) // the pattern is constant
	for _, archive := range archives {
		files = append(files, k3sFile{filepath.Join(filepath.Dir(path), archive), k3sImagesDir + archive})
	}
	return append(files, k3sFile{path, k3sPath})
}

func linkKubectl(root string) error {
	if err := os.Symlink("k3s", root+"/usr/local/bin/kubectl"); !errors.Is(err, os.ErrExist) {
		return err
	}
	return nil
}

// SetK3s installs the k3s binary at path in every node. Running nodes need no reboot, because an agent without K3s
// checks for it at least twice a minute. A running K3s is unaffected until it restarts.
func (l *Lab) SetK3s(ctx context.Context, path string, warnings io.Writer) error {
	path, err := resolveExecutable(path)
	if err != nil {
		return fmt.Errorf("k3s binary: %w", err)
	}
	return l.update(ctx, func(s *state) error {
		kernel := hostKernel{root: "/", out: warnings}
		if err := kernel.checkK3s(l.dir, len(s.Nodes)); err != nil {
			return err
		}
		s.K3s = path // for each node's next boot
		var failed error
		for _, n := range s.Nodes {
			if n.Init.isAlive() {
				if err := injectK3s(n.Init, path); err != nil {
					failed = errors.Join(failed, fmt.Errorf("install k3s on %s: %w", n.Name, err))
				}
			}
		}
		return failed
	})
}

// injectK3s installs K3s in a running node, as installBinaries does at boot.
func injectK3s(init processID, path string) error {
	for _, f := range k3sFiles(path) {
		if err := injectFile(init, f); err != nil {
			return fmt.Errorf("%s: %w", f.target, err)
		}
	}
	return onThread(func() error {
		if err := enterNode(init); err != nil {
			return err
		}
		return linkKubectl("")
	})
}

// injectFile bind-mounts a file into a running node. The node cannot see host files, so the file is passed as a
// detached mount (open_tree(2), Linux 5.2).
func injectFile(init processID, f k3sFile) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, f.source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("open_tree: %w", err)
	}
	defer unix.Close(tree)
	return onThread(func() error {
		if err := enterNode(init); err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Dir(f.target), 0o755); err != nil {
			return err
		}
		// The empty mount point must not be executable, or the agent would try to run it.
		target, err := os.OpenFile(f.target, os.O_CREATE|os.O_RDONLY, 0o644)
		if err != nil {
			return err
		}
		if err := target.Close(); err != nil {
			return err
		}
		if err := unix.MoveMount(tree, "", unix.AT_FDCWD, f.target, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("move_mount: %w", err)
		}
		if err := unix.Mount("", f.target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
			return fmt.Errorf("remount read-only: %w", err)
		}
		return nil
	})
}
