package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/image"
)

// bundleFile is the bundle that a disk or ISO carries as [bundle.MediaFile]. The zero value is none.
type bundleFile struct {
	version string
	size    int64 // bytes, at most
	write   func(context.Context, io.Writer) error
}

// pullBundle pulls all of a bundle, because the machine may be the only source for nodes of other platforms.
func pullBundle(ctx context.Context, b *bundle.Bundle, platform string) (bundleFile, error) {
	if err := b.Application.CheckPlatform(platform); err != nil {
		return bundleFile{}, err
	}
	archive, err := b.PullArchive(ctx)
	if err != nil {
		return bundleFile{}, err
	}
	return bundleFile{b.Application.Version, archive.Size(), archive.Write}, nil
}

// bundleNextTo returns the bundle of the media that a slot file is on, if any.
func bundleNextTo(slot string) (bundleFile, error) {
	path := filepath.Join(filepath.Dir(slot), filepath.Base(bundle.MediaFile))
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return bundleFile{}, nil
	}
	if err != nil {
		return bundleFile{}, err
	}
	return bundleFile{size: info.Size(), write: func(ctx context.Context, w io.Writer) error {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close() // read-only
		defer context.AfterFunc(ctx, func() { _ = f.Close() })()
		_, err = io.Copy(w, f)
		return cmp.Or(ctx.Err(), err)
	}}, nil
}

// writeBundle writes the bundle, if there is one, to the file system at root.
func (w *writer) writeBundle(ctx context.Context, root string) error {
	if w.source.bundle.write == nil {
		return nil
	}
	w.progress(image.Progress{Step: "copy the bundle"})
	err := durable.Write(filepath.Join(root, bundle.MediaFile), 0o600, func(to io.Writer) error {
		return w.source.bundle.write(ctx, to)
	})
	if err != nil {
		return fmt.Errorf("copy the bundle: %w", err)
	}
	w.step("bundle")
	return nil
}
