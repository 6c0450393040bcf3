package steps

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"

	"github.com/muster-edge/muster/k3s/upstream"
)

// manifestsMarker exists once this boot has copied the image's manifests.
const manifestsMarker = "/run/muster/image-manifests"

// CopyImageManifests copies the regular files in the image's [upstream.ManifestsDir] over those of the same name, because
// the persistent directory hides them. It skips the files that a step has written, and does nothing once it has succeeded
// in this boot. Stage initramfs begins with it, so that commands can edit the copies.
func (r Runner) CopyImageManifests() error {
	m := machine{files: r.files()}
	if _, err := m.files.Stat(manifestsMarker); err == nil {
		return nil
	}
	image := os.DirFS(m.path(imageDir + upstream.ManifestsDir))
	if _, err := fs.Stat(image, "."); isAbsent(err) {
		return nil
	}
	list, err := m.loadList()
	if err == nil {
		err = m.copyManifests(image, list)
	}
	if err != nil {
		return fmt.Errorf("copy the image's manifests: %w", err)
	}
	return replaceFile(m.files, manifestsMarker, "", 0o600)
}

// copyManifests replaces each file atomically, because K3s deletes the objects that a truncated one lacks. An unchanged
// file needs no disk space.
func (m *machine) copyManifests(image fs.FS, skipped []listedFile) error {
	return fs.WalkDir(image, ".", func(name string, entry fs.DirEntry, err error) error {
		target := path.Join(upstream.ManifestsDir, name)
		isSkipped := slices.ContainsFunc(skipped, func(f listedFile) bool { return f.Name == target })
		if err != nil || !entry.Type().IsRegular() || isSkipped {
			return err
		}
		text, err := fs.ReadFile(image, name)
		if err != nil {
			return err
		}
		return replaceFile(m.files, target, string(text), 0o600)
	})
}
