package image

import (
	"bytes"
	"os"
	"path/filepath"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Signatures returns the cached signature manifest of an image. It has not been verified.
func (s *BlobStore) Signatures(signed v1.Hash) ([]byte, error) {
	return os.ReadFile(s.path(signed) + signatureSuffix)
}

// HasImage reports whether the cache has some of the image with the given digest ("sha256:…"), and whether it has all
// of it.
func (s *BlobStore) HasImage(digest string) (some, whole bool) {
	id, err := v1.NewHash(digest)
	if err != nil {
		return false, false
	}
	_, size, err := s.Ranges(id)
	if err != nil || size == 0 || size > maxMetadataSize {
		return false, false
	}
	raw := make([]byte, size)
	if n, _ := s.ReadAt(id, raw, 0); n < len(raw) { // a full read can only fail with io.EOF
		return false, false
	}
	m, err := v1.ParseManifest(bytes.NewReader(raw))
	if err != nil {
		return false, false
	}
	for _, l := range m.Layers {
		ranges, size, err := s.Ranges(l.Digest)
		if err != nil || len(ranges) != 1 || ranges[0] != (Range{0, size}) {
			return true, false
		}
	}
	return true, true
}

// LastModified returns when the cache last received data, or the zero time if it is empty.
func (s *BlobStore) LastModified() (newest time.Time) {
	blobs, _ := filepath.Glob(filepath.Join(s.dir, "*", "*")) // a malformed pattern matches nothing
	nested, _ := filepath.Glob(filepath.Join(s.dir, "blobs", "sha256", "*"))
	for _, path := range append(blobs, nested...) {
		if info, err := os.Stat(path); err == nil && !info.IsDir() && info.ModTime().After(newest) {
			newest = info.ModTime()
		}
	}
	return newest
}
