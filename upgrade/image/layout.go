package image

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/muster-edge/muster/internal/sanitize"
)

// openLayout opens an OCI layout (a directory or a tar), or the output of `docker save`, and returns its manifest or
// index. PATH:NAME selects one of several images.
func openLayout(ctx context.Context, at string, want v1.Platform, o Options) (_ blobSource, _ []byte, err error) {
	at, name := splitName(at)
	at, err = filepath.Abs(at)
	if err != nil {
		return nil, nil, err
	}
	files, err := openFiles(ctx, at, o.Cache)
	if err != nil {
		return nil, nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, files.close())
		}
	}()
	l := &layout{files: files}
	raw, err := l.read("index.json", maxMetadataSize)
	if errors.Is(err, os.ErrNotExist) {
		raw, err = l.readDockerArchive(ctx, name, want)
	} else if err == nil {
		raw, err = l.pick(ctx, raw, name, want)
	}
	if err != nil {
		return nil, nil, err
	}
	if o.importCache == nil {
		return l, raw, nil
	}
	if err := o.importCache.put(hashBytes(raw), raw); err != nil {
		return nil, nil, err
	}
	return cachingLayout{l, o.importCache}, raw, nil
}

// splitName splits PATH:NAME as skopeo does. The longest prefix that exists is the path, even if it contains colons.
func splitName(ref string) (at, name string) {
	for end := len(ref); end > 0; end = strings.LastIndexByte(ref[:end], ':') {
		if _, err := os.Stat(ref[:end]); err == nil {
			return ref[:end], strings.TrimPrefix(ref[end:], ":")
		}
	}
	return ref, ""
}

// layout is an OCI layout or a docker-archive.
type layout struct {
	files layoutFiles
	// index holds the entries of index.json.
	index []v1.Descriptor
	// renamed holds the paths of blobs that are not at blobs/sha256/HEX.
	renamed map[v1.Hash]string
	// flat is set if the other blobs are at HEX.
	flat bool
}

// layoutFiles provides the files of a layout.
type layoutFiles interface {
	open(name string) (io.ReadCloser, int64, error)
	// list returns the paths of the regular files in dir, sorted. A missing directory is empty.
	list(dir string) ([]string, error)
	close() error
}

func (l *layout) read(name string, limit int64) ([]byte, error) {
	f, size, err := l.files.open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if size > limit {
		return nil, fmt.Errorf("%s: %w: %d bytes, limit is %d", name, ErrTooLarge, size, limit)
	}
	return io.ReadAll(f)
}

// pick returns the manifest or index that matches name and platform.
func (l *layout) pick(ctx context.Context, raw []byte, name string, want v1.Platform) ([]byte, error) {
	index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, fmt.Errorf("read index.json: %w: %w", ErrMalformed, err)
	}
	l.index = index.Manifests
	entries := l.topLevel(ctx, name)
	d, err := selectOne(ctx, l, entries, name, want)
	if err == nil {
		err = checkDescriptor(d, maxMetadataSize)
	}
	if err != nil {
		return nil, err
	}
	if all := platformVariants(entries, d); len(all) > 1 {
		raw, err = json.Marshal(v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: all})
	} else {
		raw, err = l.readMetadata(ctx, d)
	}
	if err != nil {
		return nil, err
	}
	return l.pruneIndex(ctx, raw, want)
}

// topLevel returns the entries to choose from. oras also lists the images of an index, without names; they count only
// if the caller selects by name or digest.
func (l *layout) topLevel(ctx context.Context, name string) []v1.Descriptor {
	if name != "" {
		return l.index
	}
	nested := map[v1.Hash]bool{}
	for _, d := range l.index[:min(len(l.index), maxProbedEntries)] {
		if !d.MediaType.IsIndex() || checkDescriptor(d, maxMetadataSize) != nil {
			continue
		}
		raw, _ := l.readMetadata(ctx, d) // an error surfaces if this entry is selected
		if index, err := v1.ParseIndexManifest(bytes.NewReader(raw)); err == nil {
			for _, child := range index.Manifests {
				nested[child.Digest] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(l.index), func(d v1.Descriptor) bool {
		return nested[d.Digest] && d.Annotations[annotationRefName] == ""
	})
}

// pruneIndex removes the entries for other platforms whose blobs are absent, which a site would otherwise try to fetch.
// Docker lists all platforms but saves only those that were pulled. A signed index is left unchanged.
func (l *layout) pruneIndex(ctx context.Context, raw []byte, want v1.Platform) ([]byte, error) {
	index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return raw, nil // not an index; the caller reports any error
	}
	all := len(index.Manifests)
	index.Manifests = slices.DeleteFunc(index.Manifests, func(d v1.Descriptor) bool {
		return isPlatformImage(d) && !matchesPlatform(d.Platform.String(), want) && !l.hasImage(ctx, d)
	})
	if len(index.Manifests) == all {
		return raw, nil
	}
	if signed, err := l.signatures(ctx, hashBytes(raw)); err != nil || len(signed) > 0 {
		return raw, err
	}
	return json.Marshal(index)
}

// hasImage reports whether the layout has all blobs of an image.
func (l *layout) hasImage(ctx context.Context, d v1.Descriptor) bool {
	if checkDescriptor(d, maxMetadataSize) != nil {
		return false
	}
	raw, err := l.readMetadata(ctx, d)
	if err != nil {
		return false
	}
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return false
	}
	return !slices.ContainsFunc(append(m.Layers, m.Config), func(blob v1.Descriptor) bool {
		f, err := l.open(blob)
		return err != nil || f.Close() != nil
	})
}

// platformVariants returns one entry per platform for the images that have the same name as the entry one. A site with
// mixed architectures needs all of them, and `muster image pack` does not wrap them in an index.
func platformVariants(entries []v1.Descriptor, one v1.Descriptor) (all []v1.Descriptor) {
	same := slices.DeleteFunc(slices.Clone(entries), func(d v1.Descriptor) bool {
		return d.Annotations[annotationRefName] != one.Annotations[annotationRefName]
	})
	found := byPlatform(same)
	for _, platform := range slices.Sorted(maps.Keys(found)) {
		d := found[platform]
		all = append(all, v1.Descriptor{MediaType: d.MediaType, Size: d.Size, Digest: d.Digest, Platform: d.Platform})
	}
	return all
}

func (l *layout) name(h v1.Hash) string {
	if name := l.renamed[h]; name != "" {
		return name
	}
	if l.flat {
		return h.Hex
	}
	return "blobs/sha256/" + h.Hex
}

func (l *layout) open(d v1.Descriptor) (io.ReadCloser, error) {
	f, size, err := l.files.open(l.name(d.Digest))
	switch {
	case errors.Is(err, os.ErrNotExist):
		if len(d.URLs) > 0 {
			return nil, fmt.Errorf("blob %s: %w: the layer is non-distributable and not in the archive; pull the "+
				"image from its registry instead", d.Digest, ErrNotFound)
		}
		return nil, incompleteArchiveError("blob " + d.Digest.String())
	case err != nil:
		return nil, err
	case size < d.Size:
		return nil, errors.Join(fmt.Errorf("blob %s: %w: %d of %d bytes", d.Digest, ErrTruncated, size, d.Size),
			f.Close())
	case size > d.Size:
		return nil, errors.Join(fmt.Errorf("blob %s: %w: got %d bytes, expected %d",
			d.Digest, ErrDigest, size, d.Size), f.Close())
	}
	return f, nil
}

// incompleteArchiveError returns the error for an archive that lacks a referenced blob. Docker and containerd save such
// archives for images that were pulled partially or for another platform.
func incompleteArchiveError(what string) error {
	return fmt.Errorf("%s: %w: the archive is incomplete; pull the image for the target platform "+
		"(`docker pull --platform linux/amd64 NAME`) and save it again, or use the image from its registry",
		what, ErrNotFound)
}

func (l *layout) readMetadata(_ context.Context, d v1.Descriptor) ([]byte, error) {
	f, err := l.open(d)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(f)
	if err != nil {
		return nil, err
	}
	return data, verifyBlob(d, data)
}

func (l *layout) invalidate() bool { return false }

// pull only verifies the blobs, which are already local.
func (l *layout) pull(ctx context.Context, all []layer, _ []Tree, progress func(Progress)) error {
	var done, total int64
	for _, layer := range all {
		total += layer.blob.Size
	}
	for _, layer := range all {
		d := layer.blob
		f, err := l.open(d)
		if err != nil {
			return err
		}
		sum := sha256.New()
		_, err = io.Copy(sum, contextReader{ctx, f})
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("read blob %s: %w", d.Digest, err)
		}
		if err := verifySum("blob "+d.Digest.String(), sum, d.Digest); err != nil {
			return err
		}
		done += d.Size
		progress(Progress{Step: "verify", Done: done, Total: total})
	}
	return nil
}

func (l *layout) close() error { return l.files.close() }

// savedImage is an entry in the manifest.json of `docker save`.
type savedImage struct {
	Config   string
	RepoTags []string
	Layers   []string

	diffIDs []v1.Hash // of its configuration
}

// readDockerArchive reads the legacy `docker save` format, which has no manifest. It builds one from the layers as
// stored, so that the same archive has the same digest everywhere.
func (l *layout) readDockerArchive(ctx context.Context, name string, want v1.Platform) ([]byte, error) {
	raw, err := l.read("manifest.json", maxMetadataSize)
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w: neither an OCI layout (index.json) nor a docker-archive (manifest.json); for a "+
			"rootfs tar archive, use file:PATH", ErrNotFound)
	}
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(bytes.TrimSpace(raw), []byte("{")) { // a single manifest, as in skopeo's dir: format
		l.flat = true
		return raw, nil
	}
	var all []savedImage
	if err := json.Unmarshal(raw, &all); err != nil {
		return nil, fmt.Errorf("read manifest.json: %w: %w", ErrMalformed, err)
	}
	l.renamed = map[v1.Hash]string{}
	images := map[v1.Hash]savedImage{}
	var entries []v1.Descriptor // one per image name
	for _, saved := range all {
		config, err := l.read(saved.Config, maxMetadataSize)
		if errors.Is(err, os.ErrNotExist) {
			return nil, incompleteArchiveError("image configuration " + sanitize.Truncate(saved.Config))
		}
		if err != nil {
			return nil, fmt.Errorf("image configuration: %w", err)
		}
		c, err := v1.ParseConfigFile(bytes.NewReader(config))
		if err != nil {
			return nil, fmt.Errorf("read image configuration: %w: %w", ErrMalformed, err)
		}
		d := v1.Descriptor{MediaType: types.OCIConfigJSON, Size: int64(len(config)), Digest: hashBytes(config)}
		d.Platform, saved.diffIDs = configPlatform(c), c.RootFS.DiffIDs
		l.renamed[d.Digest], images[d.Digest] = saved.Config, saved
		if len(saved.RepoTags) == 0 {
			entries = append(entries, d)
		}
		for _, tag := range saved.RepoTags {
			d.Annotations = map[string]string{annotationRefName: tag}
			entries = append(entries, d)
		}
	}
	d, err := selectOne(ctx, l, entries, name, want)
	if err != nil {
		return nil, err
	}
	saved := images[d.Digest]
	if len(saved.diffIDs) != len(saved.Layers) {
		return nil, fmt.Errorf("%w: %d layers but %d layer digests",
			ErrMalformed, len(saved.Layers), len(saved.diffIDs))
	}
	d.Platform, d.Annotations = nil, nil // the digest must not depend on the name
	m := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: d}
	for n, name := range saved.Layers {
		layer, err := l.savedLayer(name, saved.diffIDs[n])
		if err != nil {
			return nil, fmt.Errorf("layer %d: %w", n+1, err)
		}
		l.renamed[layer.Digest] = name
		m.Layers = append(m.Layers, layer)
	}
	return json.Marshal(m)
}

// savedLayer returns the descriptor of a docker-archive layer. Most are plain tars, whose digest is the diff ID.
func (l *layout) savedLayer(name string, diffID v1.Hash) (v1.Descriptor, error) {
	f, size, err := l.files.open(name)
	if errors.Is(err, os.ErrNotExist) {
		return v1.Descriptor{}, incompleteArchiveError(sanitize.Truncate(name))
	}
	if err != nil {
		return v1.Descriptor{}, err
	}
	defer f.Close()
	b := bufio.NewReader(f)
	start, err := b.Peek(len(xzMagic))
	if err != nil && !errors.Is(err, io.EOF) {
		return v1.Descriptor{}, err
	}
	if !IsCompressed(start) {
		return v1.Descriptor{MediaType: types.OCIUncompressedLayer, Size: size, Digest: diffID}, nil
	}
	digest, _, err := v1.SHA256(b)
	return v1.Descriptor{MediaType: types.OCILayer, Size: size, Digest: digest}, err
}
