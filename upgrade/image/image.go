package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"unicode"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Identity identifies an image.
type Identity struct {
	// ID is the digest of the manifest for the platform, 64 hex digits; for a plain tree the SHA-256 of its file list.
	ID string `json:"id"`
	// Version is for display. It is the image's label, or else IMAGE_VERSION from os-release, which for oci: and
	// ocifile: is known only after Pull.
	Version  string `json:"version"`
	Platform string `json:"platform"` // "linux/amd64"
	// FeatureLevel is the feature level of the image's muster binary. It is 0 if unknown, which is always the case
	// until the image is in a slot.
	FeatureLevel int `json:"feature_level,omitempty"`
}

// Progress reports the progress of a step. A warning about the image is reported as a step without bytes.
type Progress = progress.Report

// Image is an opened image. Its methods must not be called concurrently.
type Image struct {
	identity      Identity
	bytes         int64 // unpacked size
	measured      bool  // bytes and identity are final
	limit         int64 // maximum unpacked size of the layers
	layers        []layer
	layered       bool // interpret whiteouts
	blobs         blobSource
	progress      func(Progress)
	signedDigests []v1.Hash       // the digests that a signature may cover
	manifests     []v1.Descriptor // of signedDigests
	trees         []Tree
	config        v1.Descriptor // none in a plain tree
	// platforms holds the entries of the image's index, by platform.
	platforms map[string]v1.Descriptor
	inBundle  bool
	sums      Sums // from the last Unpack
}

// layer is one tar of an image.
type layer struct {
	blob   v1.Descriptor                                    // as stored; empty in a plain tree
	diffID v1.Hash                                          // of the tar itself; empty in a plain tree
	open   func(ctx context.Context) (io.ReadCloser, error) // of a plain tree
}

// blobSource provides the blobs of an image.
type blobSource interface {
	// readMetadata returns a blob that is not a layer, verified.
	readMetadata(ctx context.Context, d v1.Descriptor) ([]byte, error)
	// pull makes all layers available locally. It need not download content that is in trees, which is verified only
	// when the layer is read.
	pull(ctx context.Context, all []layer, trees []Tree, progress func(Progress)) error
	// invalidate is called when a layer fails verification. It reports whether another pull may succeed.
	invalidate() bool
	// open opens the blob of a layer that was pulled, or the tar of one that was rebuilt.
	open(d v1.Descriptor) (io.ReadCloser, error)
	// signatures returns the layers that hold the signatures of a digest, unverified. With an error, it returns those
	// that it could find.
	signatures(ctx context.Context, signed v1.Hash) ([]v1.Descriptor, error)
	// unsignedError returns ErrUnsigned, with the remedy for this kind of source.
	unsignedError() error
	close() error
}

const (
	// maxGrowth limits the compression ratio of an image that declares no size. gzip can reach 1000; root file systems
	// reach 3 to 5.
	maxGrowth     = 100
	typicalGrowth = 3
	tarOverhead   = 64 << 20

	// headerBytes is the allowance for a tar entry's header, padding and attributes.
	headerBytes = 64 << 10
)

// Identity returns the image's identity.
func (i *Image) Identity() Identity { return i.identity }

// InBundle reports whether the image was opened through a bundle, which also has an application.
func (i *Image) InBundle() bool { return i.inBundle }

// Platforms returns the digest ("sha256:…") of the whole reference, which is that of the index if there are several
// platforms, and the digest for each platform. The map is nil for a plain tree.
func (i *Image) Platforms() (digest string, all map[string]string) {
	own := "sha256:" + i.identity.ID
	if len(i.signedDigests) == 0 {
		return own, nil
	}
	all = map[string]string{}
	for platform, d := range i.platforms {
		all[platform] = d.Digest.String()
	}
	if all[i.identity.Platform] = own; len(all) == 1 {
		return own, all
	}
	return i.signedDigests[0].String(), all
}

// Bytes returns the unpacked size of the image, with files rounded up to 4 KiB. It is exact for dir:, file: and images
// made by Pack. For others it is three times the download size until Pull. If layers replace or remove files, it is the
// peak usage, or the sum of the layers' declared sizes.
func (i *Image) Bytes() int64 { return i.bytes }

// IsMeasured reports whether Bytes is exact rather than estimated from the compressed size.
func (i *Image) IsMeasured() bool { return i.measured }

// Reuse offers local trees from which Pull and Unpack take matching files instead of downloading them. This requires
// zstd:chunked layers, as written by Pack or Podman. The trees must remain available until Unpack returns.
func (i *Image) Reuse(trees ...Tree) { i.trees = trees }

// Pull downloads the image's missing blobs into the cache. Unless the image declares its size and version, Pull also
// scans the layers once. Afterwards Bytes is the space that Unpack needs.
func (i *Image) Pull(ctx context.Context) error {
	if i.measured && i.blobs == nil {
		return nil
	}
	return i.retryOnMismatch(ctx, func() error {
		if err := i.blobs.pull(ctx, i.layers, i.trees, i.progress); err != nil || i.measured {
			return err
		}
		i.progress(Progress{Step: "scan layers"})
		s := newTreeModel(false)
		if err := i.eachLayer(ctx, s.add); err != nil {
			return err
		}
		i.applyModel(s)
		return nil
	})
}

// retryOnMismatch calls read, and retries it if the local data from which a layer was rebuilt proves wrong.
func (i *Image) retryOnMismatch(ctx context.Context, read func() error) error {
	for {
		err := read()
		mismatch := isAny(err, ErrDigest, ErrMalformed, ErrTruncated, ErrTooLarge, ErrTooCostly, ErrUnsafe)
		retryable := mismatch && ctx.Err() == nil && i.blobs != nil
		if !retryable || !i.blobs.invalidate() {
			return err
		}
	}
}

// applyModel sets the size and version from the image's contents.
func (i *Image) applyModel(s *treeModel) {
	i.bytes, i.measured = s.peak, true
	if i.identity.Version == "" {
		i.identity.Version = cleanVersion(s.osRelease()["IMAGE_VERSION"])
	}
}

// cleanVersion sanitizes a version for terminals and the boot menu.
func cleanVersion(version string) string {
	runes := []rune(version)
	for i, r := range runes {
		if !unicode.IsPrint(r) {
			runes[i] = '_'
		}
	}
	return string(runes[:min(len(runes), 100)])
}

// Unpack pulls any missing blobs and extracts the image to dir, which must not exist or be empty except for lost+found.
// On failure, dir is emptied again. Unpack does not sync; the caller must.
func (i *Image) Unpack(ctx context.Context, dir string, progress func(Progress)) error {
	if progress == nil {
		progress = func(Progress) {}
	}
	return i.retryOnMismatch(ctx, func() error { return i.unpack(ctx, dir, progress) })
}

func (i *Image) unpack(ctx context.Context, dir string, progress func(Progress)) (err error) {
	if err := i.Pull(ctx); err != nil {
		return err
	}
	made, err := makeEmpty(dir)
	if err != nil {
		return fmt.Errorf("unpack image into %s: %w", dir, err)
	}
	defer func() {
		if err == nil {
			return
		}
		err = fmt.Errorf("unpack image into %s: %w", dir, err)
		if cleaned := clearDir(dir); cleaned != nil {
			err = errors.Join(err, fmt.Errorf("clear %s: %w", dir, cleaned))
		} else if made {
			_ = os.Remove(dir) // best effort
		}
	}()
	var done, report int64
	a, err := newApplier(dir, func(n int) {
		if done += int64(n); done-report >= 1<<20 {
			report = done
			progress(Progress{Step: "unpack", Done: min(done, i.bytes), Total: i.bytes})
		}
	})
	if err != nil {
		return err
	}
	defer a.close()
	if err := i.eachLayer(ctx, a.add); err != nil {
		return err
	}
	if err := a.tree.checkSystemLinks(); err != nil {
		return err
	}
	if err := a.finish(); err != nil {
		return err
	}
	i.sums = a.sums
	progress(Progress{Step: "unpack", Done: i.bytes, Total: i.bytes})
	for _, name := range slices.Sorted(maps.Keys(a.skippedXattrs)) {
		const text = "skipped unsupported attribute %s on %d files"
		progress(Progress{Step: fmt.Sprintf(text, sanitize.Truncate(name), a.skippedXattrs[name])})
	}
	return nil
}

// makeEmpty creates dir if it is missing. It fails if dir is not empty.
func makeEmpty(dir string) (made bool, err error) {
	found, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return true, os.MkdirAll(dir, 0o755)
	}
	if err != nil {
		return false, err
	}
	for _, d := range found {
		if d.Name() != lostAndFound {
			return false, fmt.Errorf("directory is not empty: it contains %s", d.Name())
		}
	}
	return false, nil
}

type addLayer func(ctx context.Context, r io.Reader, layered bool, b *budget) error

// eachLayer passes the layers to add, lowest first, and verifies their digests.
func (i *Image) eachLayer(ctx context.Context, add addLayer) error {
	b := newBudget(i.limit)
	for n, l := range i.layers {
		err := i.applyLayer(ctx, l, add, b)
		if errors.Is(err, ErrTooLarge) {
			err = fmt.Errorf("%w (the unpacked size is limited to %d MiB: the declared size, or %d times the "+
				"download size)",
				err, i.limit>>20, maxGrowth)
		}
		kind := string(l.blob.MediaType)
		if errors.Is(err, ErrMalformed) && kind != "" && !strings.Contains(kind, ".tar") {
			err = fmt.Errorf("%w (media type %s is not a rootfs layer)", err, sanitize.Truncate(kind))
		}
		if err != nil && len(i.layers) > 1 {
			err = fmt.Errorf("layer %d of %d: %w", n+1, len(i.layers), err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (i *Image) applyLayer(ctx context.Context, l layer, add addLayer, b *budget) (err error) {
	raw, err := i.openLayer(ctx, l)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, raw.Close()) }()
	plain := raw
	rebuilt, _ := raw.(*rebuiltTar)
	if _, isTar := raw.(*bufferedPipe); !isTar && rebuilt == nil {
		if plain, err = Decompress(raw); err != nil {
			return err
		}
		defer plain.Close()
	}
	bounded := &boundedReader{plain, b.bytes + int64(b.entries)*1024 + headerBytes}
	sum := sha256.New()
	hashed := newHashingReader(bounded, sum)
	defer hashed.Close()
	if err := add(ctx, &layerReader{r: hashed, rebuilt: rebuilt}, i.layered, b); err != nil {
		return err
	}
	// Data after the end of the archive is part of the digest.
	if _, err := io.Copy(io.Discard, contextReader{ctx, hashed}); err != nil {
		return classifyReadError(ctx, err)
	}
	hashed.Close()
	return verifySum("layer content", sum, l.diffID)
}

func (i *Image) openLayer(ctx context.Context, l layer) (io.ReadCloser, error) {
	if l.open != nil {
		return l.open(ctx)
	}
	return i.blobs.open(l.blob)
}

func verifySum(what string, sum hash.Hash, want v1.Hash) error {
	if got := hex.EncodeToString(sum.Sum(nil)); want.Hex != "" && got != want.Hex {
		return fmt.Errorf("%s: %w: got sha256:%s, expected %s", what, ErrDigest, got, want)
	}
	return nil
}

// Close releases the image's resources. Without Options.Cache, it deletes all blobs.
func (i *Image) Close() error {
	if i.blobs == nil {
		return nil
	}
	return i.blobs.close()
}
