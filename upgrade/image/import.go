package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Import copies a local image, with all its platforms, into [Options.Cache], from which the agent serves it to the
// other nodes of the site. It returns the reference by which all nodes can pull it. A root file system is packed first.
// A registry reference is returned unchanged.
func (s Source) Import(ctx context.Context, o Options) (Source, error) {
	switch s.scheme {
	case "oci", siteScheme:
		return s, nil
	case "file":
		return Source{}, fmt.Errorf("image %s: %w: a rootfs tar archive cannot be shared between nodes; unpack it "+
			"and use dir:PATH", s, ErrReference)
	case "dir":
		digest, err := s.packToCache(ctx, o)
		if err != nil {
			return Source{}, err
		}
		return Parse(siteScheme + ":" + digest)
	}
	imported, platforms, err := s.importPlatform(ctx, o)
	for _, platform := range platforms {
		if o.Platform = platform; err == nil {
			_, _, err = s.importPlatform(ctx, o)
		}
	}
	return imported, err
}

// packToCache packs a root file system into the cache, which stores blobs as an OCI layout does.
func (s Source) packToCache(ctx context.Context, o Options) (digest string, err error) {
	i, err := s.Open(ctx, o) // rejects a plain tree if signatures are required
	if err != nil {
		return "", err
	}
	c, err := openCache(o.Cache)
	if err != nil {
		return "", err
	}
	unlock, err := c.lock()
	if err != nil {
		return "", err
	}
	defer unlock()
	c.minFree = o.MinFree
	// The compressed size is unknown, so use the unpacked size as an upper bound.
	if err := c.ensureSpace([]v1.Descriptor{{Digest: v1.Hash{Hex: i.identity.ID}, Size: i.Bytes()}}); err != nil {
		return "", err
	}
	return Pack(ctx, PackOptions{Root: s.rest, Out: o.Cache, Platform: o.Platform})
}

// importPlatform imports the image for o.Platform, and returns its other platforms.
func (s Source) importPlatform(ctx context.Context, o Options) (imported Source, platforms []string, err error) {
	c, err := openCache(o.Cache)
	if err != nil {
		return imported, nil, err
	}
	c.minFree, o.importCache = o.MinFree, c
	i, err := s.Open(ctx, o)
	if err != nil {
		return imported, nil, err
	}
	defer func() { err = errors.Join(err, i.Close()) }()
	if err := i.blobs.pull(ctx, i.layers, nil, i.progress); err != nil {
		return imported, nil, fmt.Errorf("import image %s: %w", s, err)
	}
	for _, signed := range i.signedDigests {
		if _, err := i.blobs.signatures(ctx, signed); err != nil {
			return imported, nil, fmt.Errorf("import the signatures of %s: %w", s, err)
		}
	}
	_, all := i.Platforms()
	delete(all, i.identity.Platform)
	imported, err = Parse(siteScheme + ":" + i.signedDigests[0].String())
	return imported, slices.Sorted(maps.Keys(all)), err
}

// cachingLayout is a layout that copies blobs into a cache as they are read.
type cachingLayout struct {
	*layout
	cache *cache
}

func (cl cachingLayout) readMetadata(ctx context.Context, d v1.Descriptor) ([]byte, error) {
	data, err := cl.layout.readMetadata(ctx, d)
	if err != nil {
		return nil, err
	}
	return data, cl.cache.put(d.Digest, data)
}

func (cl cachingLayout) pull(ctx context.Context, all []layer, _ []Tree, progress func(Progress)) error {
	unlock, err := cl.cache.lock()
	if err != nil {
		return err
	}
	defer unlock()
	var done, total int64
	var blobs []v1.Descriptor
	for _, l := range all {
		total += l.blob.Size
		blobs = append(blobs, l.blob)
	}
	if err := cl.cache.ensureSpace(blobs); err != nil {
		return err
	}
	for _, d := range blobs {
		report := func(n int64) { progress(Progress{Step: "copy", Done: done + n, Total: total}) }
		if err := cl.copy(ctx, d, report); err != nil {
			return err
		}
		done += d.Size
	}
	return nil
}

// open opens the cache's copy, because that is the one which pull verified.
func (cl cachingLayout) open(d v1.Descriptor) (io.ReadCloser, error) { return cl.cache.open(d) }

// copy copies one blob into the cache and verifies it.
func (cl cachingLayout) copy(ctx context.Context, d v1.Descriptor, progress func(int64)) (err error) {
	if ok, err := cl.cache.has(d); ok || err != nil {
		return err
	}
	f, err := cl.layout.open(d)
	if err != nil {
		return err
	}
	defer f.Close()
	p, err := cl.cache.openPartial(d)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.close()) }()
	if err := p.reset(); err != nil { // partial data from another source may be wrong
		return err
	}
	report := func() { progress(p.received.bytes()) }
	if _, err := io.Copy(io.NewOffsetWriter(p, 0), progressReader{contextReader{ctx, f}, report}); err != nil {
		return errors.Join(fmt.Errorf("copy blob %s: %w", d.Digest, err), p.reset())
	}
	return p.finish()
}

// signatures also caches the signatures.
func (cl cachingLayout) signatures(ctx context.Context, signed v1.Hash) ([]v1.Descriptor, error) {
	layers, err := cl.layout.signatures(ctx, signed)
	if err != nil || len(layers) == 0 {
		return layers, err
	}
	for _, d := range layers {
		if err := checkDescriptor(d, maxMetadataSize); err != nil {
			return nil, err
		}
		if _, err := cl.readMetadata(ctx, d); err != nil {
			return nil, err
		}
	}
	return layers, cl.cache.putSignatures(signed, layers)
}

func (cl cachingLayout) close() error { return errors.Join(cl.layout.close(), cl.cache.close()) }
