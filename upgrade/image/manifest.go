package image

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	// maxMetadataSize limits the manifests, configurations and signatures that are read into memory. Registries reject
	// larger manifests.
	maxMetadataSize = 4 << 20
	// maxNesting limits the depth of nested indexes.
	maxNesting = 3

	labelVersion = "org.opencontainers.image.version"
	// annotationBytes is a layer annotation with the unpacked size, as counted by Image.Bytes. Pack sets it so that
	// disk space can be checked before a pull. It is not a label, because derived images would inherit that.
	annotationBytes = "io.github.muster-edge.bytes"
)

func hashBytes(data []byte) v1.Hash {
	sum := sha256.Sum256(data)
	return v1.Hash{Algorithm: "sha256", Hex: hex.EncodeToString(sum[:])}
}

// openBlobs opens the image whose manifest or index is raw. It checks the platform, then the signature, then the
// configuration.
func openBlobs(
	ctx context.Context, store blobSource, raw []byte, want v1.Platform, key *verifier, progress func(Progress),
) (*Image, error) {
	var chain []v1.Hash // digests that a signature may cover: the indexes, then the manifest
	var manifests []v1.Descriptor
	var platforms map[string]v1.Descriptor
	inBundle := false
	for len(chain) < maxNesting {
		chain = append(chain, hashBytes(raw))
		current, err := describe(raw)
		if err != nil {
			return nil, err
		}
		if manifests = append(manifests, current); current.MediaType.IsImage() {
			if key != nil {
				// One valid signature is enough. It may be on the index, which covers the manifests that it lists.
				if err := key.verifyChain(ctx, store, chain, false).requireOne(store); err != nil {
					return nil, err
				}
			}
			i, err := openManifest(ctx, store, raw, want, progress)
			if err == nil {
				i.signedDigests, i.manifests, i.platforms, i.inBundle = chain, manifests, platforms, inBundle
			}
			return i, err
		}
		index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
		if err != nil {
			return nil, fmt.Errorf("read index: %w: %w", ErrMalformed, err)
		}
		if len(index.Manifests) == 1 && IsApplication(index.Manifests[0]) {
			return nil, fmt.Errorf("%w: it is a bundle without an OS image; deploy it with `muster rollout start`",
				ErrReference)
		}
		found, err := selectByPlatform(ctx, store, index.Manifests, want)
		if err != nil {
			return nil, err
		}
		if len(chain) == 1 {
			platforms, inBundle = byPlatform(index.Manifests), slices.ContainsFunc(index.Manifests, IsApplication)
		}
		d := slices.MinFunc(found, compareVariants)
		if err := checkDescriptor(d, maxMetadataSize); err != nil {
			return nil, err
		}
		if raw, err = store.readMetadata(ctx, d); err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("%w: indexes are nested more than %d deep", ErrMalformed, maxNesting)
}

// IsApplication reports whether an entry of an index is a bundle's application, in any version of its format. Package
// bundle reads it.
func IsApplication(d v1.Descriptor) bool {
	return strings.HasPrefix(d.ArtifactType, "application/vnd.muster.application.")
}

// mediaType detects from its content whether raw is a manifest or an index. It rejects a document that is both.
func mediaType(raw []byte) (types.MediaType, error) {
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return "", fmt.Errorf("read manifest: %w: %w", ErrMalformed, err)
	}
	x, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return "", fmt.Errorf("read index: %w: %w", ErrMalformed, err)
	}
	image, index := len(m.Layers) > 0 || m.Config.Digest.Hex != "", len(x.Manifests) > 0
	switch {
	case m.SchemaVersion == 1:
		return "", fmt.Errorf("%w: Docker schema 1 manifests are not supported; convert the image (`skopeo copy "+
			"--format v2s2`) or rebuild it", ErrMalformed)
	case m.SchemaVersion != 2 || image == index:
		return "", fmt.Errorf("%w: neither an image manifest nor an index (schema %d, %q)",
			ErrMalformed, m.SchemaVersion, sanitize.Truncate(string(m.MediaType)))
	case image:
		return types.OCIManifestSchema1, nil
	}
	return types.OCIImageIndex, nil
}

// checkDigest rejects a digest that is unsafe as a file name. It may come from another machine.
func checkDigest(h v1.Hash) error {
	if h.Algorithm != "sha256" || !isHex(h.Hex) {
		return fmt.Errorf("%w: invalid digest %q", ErrMalformed, sanitize.Truncate(h.String()))
	}
	return nil
}

func checkDescriptor(d v1.Descriptor, limit int64) error {
	if err := checkDigest(d.Digest); err != nil {
		return err
	}
	if d.Size < 0 {
		return fmt.Errorf("%w: blob %s has invalid size %d", ErrMalformed, d.Digest, d.Size)
	}
	if d.Size > limit {
		return fmt.Errorf("%w: %s declares %d bytes, limit is %d", ErrTooLarge, d.Digest, d.Size, limit)
	}
	return nil
}

func isHex(s string) bool {
	return len(s) == 64 && strings.Trim(s, "0123456789abcdef") == ""
}

func openManifest(
	ctx context.Context, store blobSource, raw []byte, want v1.Platform, progress func(Progress),
) (*Image, error) {
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, fmt.Errorf("read manifest: %w: %w", ErrMalformed, err)
	}
	if err := checkDescriptor(m.Config, maxMetadataSize); err != nil {
		return nil, err
	}
	data, err := store.readMetadata(ctx, m.Config)
	if err != nil {
		return nil, fmt.Errorf("image configuration: %w", err)
	}
	config, err := v1.ParseConfigFile(bytes.NewReader(data))
	if err != nil {
		return nil, fmt.Errorf("read image configuration: %w: %w", ErrMalformed, err)
	}
	if len(config.RootFS.DiffIDs) == 0 {
		held := cmp.Or(string(m.Config.MediaType), "none")
		return nil, fmt.Errorf("%w: no root file system (config media type: %s)", ErrMalformed, sanitize.Truncate(held))
	}
	// If the configuration names no platform, the contract check verifies the muster binary later. The variant is often
	// only in the index.
	if p := configPlatform(config); p != nil {
		p.Variant = cmp.Or(p.Variant, want.Variant)
		if !matchesPlatform(p.String(), want) {
			return nil, platformError(want, []string{p.String()})
		}
	}
	if len(m.Layers) != len(config.RootFS.DiffIDs) {
		return nil, fmt.Errorf("%w: %d layers but %d layer digests",
			ErrMalformed, len(m.Layers), len(config.RootFS.DiffIDs))
	}
	i := &Image{blobs: store, layered: true, progress: progress, config: m.Config, identity: Identity{
		ID: hashBytes(raw).Hex, Version: cleanVersion(config.Config.Labels[labelVersion]), Platform: want.String(),
	}}
	var packed, announced int64
	for n, d := range m.Layers {
		diffID := config.RootFS.DiffIDs[n]
		if err := checkDescriptor(d, maxBlobSize); err != nil {
			return nil, err
		}
		if err := checkDigest(diffID); err != nil {
			return nil, err
		}
		if strings.HasSuffix(string(d.MediaType), "+encrypted") {
			return nil, fmt.Errorf("%w: layer %d is encrypted; decrypt it first (`skopeo copy --decryption-key`)",
				ErrMalformed, n+1)
		}
		packed += d.Size
		announced = addAnnouncedSize(announced, d.Annotations[annotationBytes])
		i.layers = append(i.layers, layer{blob: d, diffID: diffID})
	}
	i.bytes, i.limit = packed*typicalGrowth, packed*maxGrowth+tarOverhead
	if announced > 0 && announced < i.limit {
		i.bytes, i.limit = announced, announced
		i.measured = i.identity.Version != ""
	}
	return i, nil
}

// addAnnouncedSize adds a layer's declared size to sum. The result is -1 if any layer declares none.
func addAnnouncedSize(sum int64, annotation string) int64 {
	bytes, err := strconv.ParseInt(annotation, 10, 64)
	if err != nil || min(sum, bytes) < 0 || bytes > math.MaxInt64-sum {
		return -1
	}
	return sum + bytes
}

// verifyBlob checks data against the size and digest of its descriptor.
func verifyBlob(d v1.Descriptor, data []byte) error {
	if int64(len(data)) < d.Size {
		return fmt.Errorf("blob %s: %w: %d of %d bytes", d.Digest, ErrTruncated, len(data), d.Size)
	}
	if hashBytes(data) != d.Digest || int64(len(data)) != d.Size {
		return fmt.Errorf("blob %s: %w: got %d bytes with digest %s", d.Digest, ErrDigest, len(data), hashBytes(data))
	}
	return nil
}
