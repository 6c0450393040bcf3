package staging

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// importUSB implements [Client.ImportUSB].
func (s Stager) importUSB(ctx context.Context, o image.Options, r Reporter) (found rollout.Image, err error) {
	if err := s.applyPolicy(ctx, &o); err != nil {
		return found, err
	}
	boot, err := s.Machine.Booted()
	if err != nil {
		return found, err
	}
	o.Cache, o.MinFree = s.Cache, minFreeBytes
	for _, drive := range upgrade.USBDrives() {
		// A drive that cannot be mounted, or is in use, holds no image for this site.
		_ = drive.Mount(func(dir string) error {
			var problem error
			found, problem = s.importNewest(ctx, dir, boot.Image, o, r)
			err = cmp.Or(err, problem)
			return nil
		})
		if found.Digest != "" {
			return found, nil
		}
	}
	return found, err
}

// importNewest imports the most recently modified acceptable image in dir, unless this machine runs it. Archives that
// are not images are ignored. If no image is acceptable, it returns the error of the newest one.
func (s Stager) importNewest(
	ctx context.Context, dir, running string, o image.Options, r Reporter,
) (found rollout.Image, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return found, err
	}
	var files []fs.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() && strings.HasSuffix(e.Name(), ".tar") {
			files = append(files, info)
		}
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int {
		return cmp.Or(b.ModTime().Compare(a.ModTime()), cmp.Compare(b.Name(), a.Name()))
	})
	for _, f := range files {
		found, problem := s.importArchive(ctx, filepath.Join(dir, f.Name()), running, o, r)
		if problem == nil {
			return found, nil
		}
		matches := func(is error) bool { return errors.Is(problem, is) }
		if !slices.ContainsFunc([]error{image.ErrNotFound, image.ErrMalformed, image.ErrTooLarge}, matches) {
			err = cmp.Or(err, problem)
		}
	}
	return found, err
}

// importArchive copies the image or bundle in a file to this node. It returns the zero Image for the running image.
func (s Stager) importArchive(
	ctx context.Context, path, running string, o image.Options, r Reporter,
) (found rollout.Image, err error) {
	f, err := os.Open(path)
	if err != nil {
		return found, err
	}
	defer f.Close()
	// A compressed archive would have to be unpacked before its signature is verified, and could fill the disk.
	if _, err := tar.NewReader(f).Next(); err != nil {
		return found, fmt.Errorf("%s: %w: not an uncompressed tar archive", path, image.ErrMalformed)
	}
	source, err := image.Parse("ocifile:" + path)
	if err != nil {
		return found, err
	}
	switch b, err := s.findBundle(ctx, source, o); {
	case err != nil:
		return found, err
	case b != nil:
		return s.importBundle(ctx, source, b, o, r)
	}
	img, err := source.Open(ctx, o)
	if err != nil {
		return found, err
	}
	digest, platforms := img.Platforms()
	id := img.Identity()
	if err := img.Close(); err != nil || id.ID == running {
		return found, err
	}
	cached, err := source.Import(ctx, o)
	if err != nil {
		return found, err
	}
	return rollout.Image{
		Digest: digest, Platforms: platforms, Version: cmp.Or(id.Version, filepath.Base(path)), Source: cached.String(),
	}, nil
}
