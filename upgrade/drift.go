package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
)

// expectedPaths are the path prefixes that Muster writes on every machine.
var expectedPaths = []string{
	"/oem/grubenv", "/oem/.grubenv.", "/oem/muster/", "/oem/muster-disk/", "/oem/95_userdata/", "/oem/lost+found/",
	"/usr/local/.muster/", "/usr/local/.muster-relay/", "/usr/local/.state/", "/usr/local/cloud-config/",
	"/usr/local/sbin/k3s", "/usr/local/etc/machine-id", "/usr/local/etc/.machine-id.", "/usr/local/lost+found/",
	"/usr/local/etc/ssh/ssh_host_",
}

// Drift returns the paths of the files in /oem and /usr/local that are neither Muster's state nor a cloud-config. That
// includes files that the cloud-config writes there. The other persistent paths hold data, and are not checked.
func (m *Machine) Drift(ctx context.Context) ([]string, error) {
	inOEM, err := unexpectedFiles(ctx, m.OEM, "/oem")
	if err != nil {
		return nil, fmt.Errorf("inspect %s: %w", m.OEM, err)
	}
	inLocal, err := unexpectedFiles(ctx, filepath.Join(m.Root, "usr/local"), "/usr/local")
	if err != nil {
		return nil, fmt.Errorf("inspect /usr/local: %w", err)
	}
	return slices.DeleteFunc(slices.Concat(inOEM, inLocal), func(path string) bool {
		extension := filepath.Ext(path)
		configuration := filepath.Dir(path) == "/oem" && (extension == ".yaml" || extension == ".yml")
		return configuration || isExpected(path)
	}), nil
}

func isExpected(path string) bool {
	return slices.ContainsFunc(expectedPaths, func(p string) bool { return strings.HasPrefix(path, p) })
}

// unexpectedFiles lists the files in a tree that is not part of the image. It skips expected directories, which are
// large.
func unexpectedFiles(ctx context.Context, tree, name string) (found []string, err error) {
	err = filepath.WalkDir(tree, func(path string, d fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist): // or removed during the walk
			return nil
		case err != nil:
			return err
		}
		at := name + strings.TrimPrefix(path, tree)
		switch {
		case d.IsDir() && isExpected(at+"/"):
			return fs.SkipDir
		case !d.IsDir():
			found = append(found, at)
		}
		return ctx.Err()
	})
	return found, err
}
