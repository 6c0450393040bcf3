package k3s

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// imageArchiveDir holds the container images that the OS image ships for air-gapped sites: K3s's own
	// (k3s-airgap-images-amd64.tar.zst) and those of workloads.
	imageArchiveDir = "/usr/lib/muster/k3s-images/"
	// linkPrefix distinguishes Muster's links from the user's files in the same directory.
	linkPrefix = "muster-"
)

// linkImages links the OS image's archives into upstream.ImagesDir and removes the links of earlier images. K3s imports
// that directory at each start and follows links (pkg/agent/containerd), so nothing is copied, and an OS upgrade brings
// the container images for its K3s version.
func linkImages(root string) error {
	archives, err := os.ReadDir(root + imageArchiveDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("link the OS image's container images for K3s: %w", err)
	}
	var wanted []string
	for _, archive := range archives {
		if !archive.IsDir() {
			wanted = append(wanted, archive.Name())
		}
	}
	links, err := os.ReadDir(root + upstream.ImagesDir)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
		if len(wanted) > 0 {
			err = os.MkdirAll(root+upstream.ImagesDir, 0o755)
		}
	}
	for _, link := range links {
		path := root + upstream.ImagesDir + link.Name()
		target, notLink := os.Readlink(path)
		name, ours := strings.CutPrefix(target, imageArchiveDir)
		current := link.Name() == linkPrefix+name && slices.Contains(wanted, name)
		if notLink != nil || !ours || current {
			continue
		}
		err = errors.Join(err, os.Remove(path))
	}
	for _, name := range wanted {
		if linkErr := os.Symlink(
			imageArchiveDir+name, root+filepath.Join(upstream.ImagesDir, linkPrefix+name),
		); !errors.Is(linkErr, fs.ErrExist) {
			err = errors.Join(err, linkErr)
		}
	}
	if err != nil {
		return fmt.Errorf("link the OS image's container images for K3s: %w", err)
	}
	return nil
}
