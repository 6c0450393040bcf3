package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// PackOptions configures Pack.
type PackOptions struct {
	Root     string            // the tree
	Platform string            // defaults to DefaultPlatform
	Version  string            // defaults to IMAGE_VERSION in the tree's os-release
	Labels   map[string]string // additional image labels
	Out      string            // OCI layout directory; an image for the same platform is replaced
	Tar      string            // optional path of an OCI archive
}

// Pack builds a single-layer image from a tree and returns the digest of its manifest ("sha256:…"). The digest is
// reproducible: entries are sorted, owners are numeric, and times are clamped to SOURCE_DATE_EPOCH (Unix seconds;
// default 0). Sockets and the contents of mounts inside the tree are omitted.
func Pack(ctx context.Context, o PackOptions) (digest string, err error) {
	digest, err = pack(ctx, o)
	if err != nil {
		return "", fmt.Errorf("pack %s: %w", o.Root, err)
	}
	return digest, nil
}

func pack(ctx context.Context, o PackOptions) (string, error) {
	if o.Root == "" || o.Out == "" {
		return "", errors.New("a rootfs and an output directory are required")
	}
	platform, err := parsePlatform(cmp.Or(o.Platform, DefaultPlatform()))
	if err != nil {
		return "", err
	}
	epoch, err := sourceDate()
	if err != nil {
		return "", err
	}
	if o.Version == "" {
		root, err := rootfs.Open(o.Root)
		if err != nil {
			return "", err
		}
		defer root.Close()
		_, release, err := root.OSRelease()
		if err != nil {
			return "", fmt.Errorf("read os-release: %w", err)
		}
		o.Version = release["IMAGE_VERSION"]
	}
	w, err := newLayout(o.Out)
	if err != nil {
		return "", err
	}
	layer, diffID, size, err := packLayer(ctx, w, o.Root, epoch)
	if err != nil {
		return "", err
	}
	layer.Annotations[annotationBytes] = strconv.FormatInt(size, 10)
	labels := map[string]string{}
	if o.Version != "" {
		labels[labelVersion] = o.Version
	}
	maps.Copy(labels, o.Labels)
	config, err := w.putJSON(types.OCIConfigJSON, v1.ConfigFile{
		Created: v1.Time{Time: epoch}, OS: platform.OS, Architecture: platform.Architecture, Variant: platform.Variant,
		Config: v1.Config{Labels: labels}, RootFS: v1.RootFS{Type: "layers", DiffIDs: []v1.Hash{diffID}},
		History: []v1.History{{Created: v1.Time{Time: epoch}, CreatedBy: "muster image pack"}},
	})
	if err != nil {
		return "", err
	}
	return w.writeImage(ctx, o.Out, o.Tar, epoch, config, []v1.Descriptor{layer}, *platform, o.Version, nil)
}

// writeImage writes the manifest for existing blobs, adds it to the index, and writes the archive if one is named. The
// result has the signatures of source, which may be nil, if they still apply.
func (w blobWriter) writeImage(
	ctx context.Context, out, archive string, epoch time.Time,
	config v1.Descriptor, layers []v1.Descriptor, platform v1.Platform, version string, source *Image,
) (string, error) {
	manifest, err := w.putJSON(types.OCIManifestSchema1, v1.Manifest{
		SchemaVersion: 2, MediaType: types.OCIManifestSchema1, Config: config, Layers: layers,
	})
	if err != nil {
		return "", err
	}
	var signatures []v1.Descriptor
	if source != nil {
		if signatures, err = source.copySignatures(ctx, w, manifest); err != nil {
			return "", fmt.Errorf("copy signatures: %w", err)
		}
	}
	manifest.Platform = &platform
	if version != "" {
		manifest.Annotations = map[string]string{annotationRefName: version}
	}
	if err := writeLayout(out, manifest); err != nil {
		return "", err
	}
	if archive != "" {
		if err := writeArchive(ctx, archive, out, epoch, manifest, config, layers, signatures); err != nil {
			return "", fmt.Errorf("write %s: %w", archive, err)
		}
	}
	return manifest.Digest.String(), nil
}

// sourceDate returns SOURCE_DATE_EPOCH (https://reproducible-builds.org/specs/source-date-epoch/).
func sourceDate() (time.Time, error) {
	text := os.Getenv("SOURCE_DATE_EPOCH")
	if text == "" {
		return time.Unix(0, 0).UTC(), nil
	}
	seconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil || seconds < 0 {
		return time.Time{}, fmt.Errorf("invalid SOURCE_DATE_EPOCH %q: expected seconds since 1970", text)
	}
	return time.Unix(seconds, 0).UTC(), nil
}

// packLayer writes the tree as a compressed layer. size is the unpacked size, as counted by Image.Bytes.
func packLayer(
	ctx context.Context, w blobWriter, root string, epoch time.Time,
) (d v1.Descriptor, diffID v1.Hash, size int64, err error) {
	b, err := w.create()
	if err != nil {
		return d, diffID, 0, err
	}
	defer b.discard()
	r, pipe := io.Pipe()
	done := make(chan error, 1)
	s := newTreeModel(false)
	go func() {
		err := s.add(ctx, r, true, newBudget(1<<50))
		if err == nil {
			_, err = io.Copy(io.Discard, r)
		}
		r.CloseWithError(err)
		done <- err
	}()
	tree := stream(func(w io.Writer) error { return writeTree(ctx, io.MultiWriter(w, pipe), root, epoch, true) })
	annotations, diffID, err := writeChunked(ctx, b, tree)
	err = errors.Join(err, tree.Close())
	pipe.CloseWithError(err)
	if err = errors.Join(err, <-done); err != nil {
		return d, diffID, 0, err
	}
	d, err = b.commit(types.OCILayerZStd)
	d.Annotations = annotations
	return d, diffID, s.peak, err
}

// blobWriter adds blobs to a layout. A blob gets its name only when it is complete and synced.
type blobWriter struct{ dir string }

func newLayout(out string) (blobWriter, error) {
	w := blobWriter{filepath.Join(out, "blobs", "sha256")}
	return w, os.MkdirAll(w.dir, 0o755)
}

type pendingBlob struct {
	f   *os.File
	sum hash.Hash
	n   int64
	dir string
}

func (w blobWriter) create() (*pendingBlob, error) {
	f, err := os.CreateTemp(w.dir, ".new-")
	if err != nil {
		return nil, err
	}
	return &pendingBlob{f: f, sum: sha256.New(), dir: w.dir}, nil
}

func (b *pendingBlob) Write(p []byte) (int, error) {
	n, err := b.f.Write(p)
	b.sum.Write(p[:n])
	b.n += int64(n)
	return n, err
}

func (b *pendingBlob) discard() {
	_ = b.f.Close()           // already closed after commit
	_ = os.Remove(b.f.Name()) // already renamed after commit
}

func (b *pendingBlob) commit(kind types.MediaType) (v1.Descriptor, error) {
	d := v1.Descriptor{
		MediaType: kind, Size: b.n, Digest: v1.Hash{Algorithm: "sha256", Hex: hex.EncodeToString(b.sum.Sum(nil))},
	}
	if err := errors.Join(b.f.Chmod(0o644), b.f.Sync(), b.f.Close()); err != nil {
		return d, err
	}
	return d, durable.Rename(b.f.Name(), filepath.Join(b.dir, d.Digest.Hex))
}

func (w blobWriter) putJSON(kind types.MediaType, what any) (v1.Descriptor, error) {
	data, err := json.Marshal(what)
	if err != nil {
		return v1.Descriptor{}, err
	}
	return w.put(kind, func(to io.Writer) error { _, err := to.Write(data); return err })
}

const layoutFile = `{"imageLayoutVersion":"1.0.0"}`

// readLayoutIndex returns the index.json in a directory, or an empty index if there is none.
func readLayoutIndex(dir string) (v1.IndexManifest, error) {
	index := v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex}
	path := filepath.Join(dir, "index.json")
	raw, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return index, nil
	}
	if err != nil {
		return index, err
	}
	if err := json.Unmarshal(raw, &index); err != nil {
		return index, fmt.Errorf("read %s: %w: %w", path, ErrMalformed, err)
	}
	return index, nil
}

// writeLayout adds the image to the index, keeping the entries for other platforms. The index is replaced last and
// atomically.
func writeLayout(out string, manifest v1.Descriptor) error {
	index, err := readLayoutIndex(out)
	if err != nil {
		return err
	}
	index.Manifests = slices.DeleteFunc(index.Manifests, func(d v1.Descriptor) bool {
		return d.Platform != nil && d.Platform.Equals(*manifest.Platform)
	})
	index.Manifests = append(index.Manifests, manifest)
	data, err := json.Marshal(index)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(filepath.Join(out, "oci-layout"), []byte(layoutFile), 0o644); err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(out, "index.json"), data, 0o644)
}

// writeArchive writes a layout with this one image as a tar. It includes a manifest.json for `docker load`.
func writeArchive(
	ctx context.Context, path, out string, epoch time.Time, manifest, config v1.Descriptor,
	layers, signatures []v1.Descriptor,
) error {
	files, err := layoutFilesFor(manifest)
	if err != nil {
		return err
	}
	var names []string
	for _, layer := range layers {
		names = append(names, blobName(layer))
	}
	saved, err := json.Marshal([]map[string]any{{"Config": blobName(config), "Layers": names}})
	if err != nil {
		return err
	}
	files = append(files, layoutEntry{"manifest.json", saved})
	return archiveLayout(ctx, path, out, epoch, files, slices.Concat([]v1.Descriptor{manifest, config}, layers, signatures))
}

// layoutEntry is a file of a layout that is held in memory.
type layoutEntry struct {
	name string
	data []byte
}

func blobName(d v1.Descriptor) string { return "blobs/sha256/" + d.Digest.Hex }

// archiveLayout writes files, and blobs of the layout out, to an archive.
func archiveLayout(ctx context.Context, path, out string, epoch time.Time, files []layoutEntry, blobs []v1.Descriptor) error {
	open := func(d v1.Descriptor) (io.ReadCloser, error) { return os.Open(filepath.Join(out, blobName(d))) }
	return durable.Write(path, 0o644, func(w io.Writer) error { return writeTar(ctx, w, epoch, files, blobs, open) })
}

func writeTar(
	ctx context.Context, w io.Writer, epoch time.Time, files []layoutEntry, blobs []v1.Descriptor,
	open func(v1.Descriptor) (io.ReadCloser, error),
) error {
	t := tar.NewWriter(w)
	add := func(name string, size int64, from io.Reader) error {
		if err := t.WriteHeader(&tar.Header{
			Name: name, Size: size, Mode: 0o644, ModTime: epoch, Typeflag: tar.TypeReg,
		}); err != nil {
			return err
		}
		_, err := io.Copy(t, contextReader{ctx, from})
		return err
	}
	for _, f := range files {
		if err := add(f.name, int64(len(f.data)), bytes.NewReader(f.data)); err != nil {
			return err
		}
	}
	for _, d := range blobs {
		f, err := open(d)
		if err != nil {
			return err
		}
		if err := errors.Join(add(blobName(d), d.Size, f), f.Close()); err != nil {
			return err
		}
	}
	return t.Close()
}
