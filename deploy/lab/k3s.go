package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const (
	// k3sPath is where an image has its k3s.
	k3sPath = "/usr/local/bin/k3s"
	// k3sImagesDir is the folder whose archives K3s imports when it starts.
	k3sImagesDir = "/var/lib/rancher/k3s/agent/images/"
	// archivePattern are those of the archives that nodes are given.
	archivePattern = "k3s-airgap-images*"
)

// k3sFile is a file of the host, and its place in a node.
type k3sFile struct{ source, target string }

// k3sFiles are what nodes are given with the k3s binary at path ([Options.K3s]). The binary is the last: an agent that
// waits for one starts it at once, and it reads its images then.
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

// SetK3s gives every node the k3s binary at path. Nodes that run need no restart: an agent that has none looks for it
// again at least twice a minute. A K3s that runs already goes on as it is until it is started again.
func (l *Lab) SetK3s(ctx context.Context, path string) error {
	path, err := resolveExecutable(path)
	if err != nil {
		return fmt.Errorf("k3s binary: %w", err)
	}
	return l.update(ctx, func(s *state) error {
		s.K3s = path // for the next start of each node
		var failed error
		for _, n := range s.Nodes {
			if n.Init.isAlive() {
				if err := injectK3s(n.Init, path); err != nil {
					failed = errors.Join(failed, fmt.Errorf("give %s its k3s: %w", n.Name, err))
				}
			}
		}
		return failed
	})
}

// injectK3s does in a node that runs what installBinaries does while one boots.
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

// injectFile binds a file into a node that runs. The node does not see the host's files, so the file is taken along as
// a mount without a place (open_tree(2), Linux 5.2).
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
		// An agent takes what it can execute: the empty file below the mount is not.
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
			return fmt.Errorf("make it read-only: %w", err)
		}
		return nil
	})
}
