package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/image"
)

// Staging is a bundle that is being written to the store. It must be closed.
type Staging struct {
	*bundle.Bundle
	store Store
	entry entry
}

// Stage opens the bundle at source, whose index must have the given digest, and verifies it with o.Key. It transfers
// only metadata; [Staging.Pull] and [Staging.Commit] do the rest.
func (s Store) Stage(ctx context.Context, source image.Source, digest v1.Hash, o image.Options) (*Staging, error) {
	e := s.entry(digest)
	o.Cache, o.MinFree = e.dir, 0 // Pull checks the space, and no blob in this directory may be evicted
	b, err := bundle.Open(ctx, source, o)
	if err != nil {
		return nil, err
	}
	if b.Digest != digest {
		err := fmt.Errorf("%s: %w: got %s, expected %s", source, image.ErrDigest, b.Digest, digest)
		return nil, errors.Join(err, b.Close())
	}
	return &Staging{Bundle: b, store: s, entry: e}, nil
}

// Pull stores the charts and the images for some platforms. It transfers only the blobs that no bundle in the store
// has, and verifies the others again. If they do not fit, it returns ENOSPC before it transfers any.
func (t *Staging) Pull(ctx context.Context, platforms ...string) error {
	blobs := t.Application.Blobs(platforms...)
	need := t.reuse(blobs)
	if need.check(t.entry.dir) != nil {
		if err := t.store.Prune(0, t.entry.bundle); err != nil {
			return err
		}
		if err := need.check(t.entry.dir); err != nil {
			return fmt.Errorf("bundle %s: %w", t.Application.Version, err)
		}
	}
	return t.Artifact.Pull(ctx, blobs)
}

// reuse links the blobs that other bundles have, and returns the space that the others need.
func (t *Staging) reuse(blobs []v1.Descriptor) (need spaceNeed) {
	runsHere := map[v1.Hash]bool{}
	for _, d := range t.Application.Blobs(image.DefaultPlatform()) {
		runsHere[d.Digest] = true
	}
	others := slices.DeleteFunc(t.store.entries(), func(e entry) bool { return e.bundle == t.entry.bundle })
	own := image.OpenBlobStore(t.entry.dir)
	for _, d := range blobs {
		isShared := slices.ContainsFunc(others, func(e entry) bool {
			from := e.path(d.Digest)
			_ = os.Link(from, t.entry.path(d.Digest)) // it may exist already; otherwise the blob is transferred
			_, err := os.Stat(from)
			return err == nil
		})
		if runsHere[d.Digest] && !isShared && t.entry.application == "" {
			need.containerd += d.Size * containerdGrowth
		}
		need.store += d.Size
		held, _, _ := own.Ranges(d.Digest) // none after an error
		for _, r := range held {
			need.store -= r.To - r.From
		}
	}
	return need
}

// Commit marks the application as complete. [Staging.Pull] must have succeeded for this node's platform.
func (t *Staging) Commit() error {
	blobs := filepath.Dir(t.entry.path(t.Digest))
	// The links and the directories have not been synced yet.
	for _, dir := range []string{blobs, filepath.Dir(blobs), t.entry.dir, t.store.Dir, filepath.Dir(t.store.Dir)} {
		if err := durable.Sync(dir); err != nil {
			return err
		}
	}
	if err := durable.RemoveIfExists(filepath.Join(t.entry.dir, damagedFile)); err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(t.entry.dir, markerFile), []byte(t.Application.Digest.String()), 0o600)
}

// ErrTagReused means that a bundle has other content under an image tag of one of the site's applications.
var ErrTagReused = errors.New("an image tag was reused for other content")

// CheckTags returns [ErrTagReused] if next conflicts with a pinned application. containerd does not pull a tag that it
// already has, so pods would run either content, depending on their node.
func (s Store) CheckTags(next *bundle.Application) error {
	pinned, err := s.pins()
	if err != nil {
		return fmt.Errorf("read the site's bundles: %w", err)
	}
	digests := map[string]v1.Hash{}
	for _, i := range next.Images {
		digests[i.Name] = i.Manifest.Digest
	}
	for _, digest := range pinned {
		earlier, err := s.Load(digest)
		if errors.Is(err, ErrNotStaged) { // also for the digest of a bundle
			continue
		}
		if err != nil {
			return err
		}
		for _, i := range earlier.Images {
			if now, has := digests[i.Name]; has && now != i.Manifest.Digest {
				return fmt.Errorf("%w: %s is %.19s in bundle %s, but %.19s in bundle %s, so nodes would keep running the "+
					"old image. Give the image a new tag, or refer to it by digest",
					ErrTagReused, i.Name, now, next.Version, i.Manifest.Digest, earlier.Version)
			}
		}
	}
	return nil
}
