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

// ImportUSB copies the newest image on a USB drive into the cache. It returns the zero Image if there is none, or if
// its ID is running.
func (s Stager) ImportUSB(ctx context.Context, running string, o image.Options) (found rollout.Image, err error) {
	o.Cache, o.KeepFree = s.Cache, keepFree
	for _, stick := range upgrade.Sticks() {
		// A drive that cannot be mounted, or is in use, holds no image for this site.
		_ = stick.Mount(func(dir string) error {
			var problem error
			found, problem = keepNewest(ctx, dir, running, o)
			err = cmp.Or(err, problem)
			return nil
		})
		if found.Digest != "" {
			return found, nil
		}
	}
	return found, err
}

// keepNewest keeps the image that was last written to a folder, of those that the site can have, unless this machine runs
// it. Other archives are nobody's business. If there is no image, the error is what is wrong with the newest one.
func keepNewest(ctx context.Context, dir, runs string, o image.Options) (found rollout.Image, err error) {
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
		found, problem := keepArchive(ctx, filepath.Join(dir, f.Name()), runs, o)
		if problem == nil {
			return found, nil
		}
		isNone := func(is error) bool { return errors.Is(problem, is) }
		if !slices.ContainsFunc([]error{image.ErrNotFound, image.ErrMalformed, image.ErrTooLarge}, isNone) {
			err = cmp.Or(err, problem)
		}
	}
	return found, err
}

// keepArchive keeps the image in a file. The zero value: this machine runs it.
func keepArchive(ctx context.Context, path, runs string, o image.Options) (found rollout.Image, err error) {
	f, err := os.Open(path)
	if err != nil {
		return found, err
	}
	defer f.Close()
	// A compressed archive has to be unpacked before anybody knows who signed it, and could fill the disk.
	if _, err := tar.NewReader(f).Next(); err != nil {
		return found, fmt.Errorf("%s: %w: it is no plain tar", path, image.ErrMalformed)
	}
	source, err := image.Parse("ocifile:" + path)
	if err != nil {
		return found, err
	}
	img, err := source.Open(ctx, o)
	if err != nil {
		return found, err
	}
	digest, platforms := img.Platforms()
	id := img.Identity()
	if err := img.Close(); err != nil || id.ID == runs {
		return found, err
	}
	kept, err := source.Keep(ctx, o)
	if err != nil {
		return found, err
	}
	return rollout.Image{
		Digest: digest, Platforms: platforms, Version: cmp.Or(id.Version, filepath.Base(path)), Source: kept.String(),
	}, nil
}
