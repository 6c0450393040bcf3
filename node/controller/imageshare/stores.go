package imageshare

import (
	"errors"
	"io/fs"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/upgrade/image"
)

// Stores is a [BlobStore] with the blobs of the OS image cache and of the bundle store.
type Stores struct {
	Images  *image.BlobStore
	Bundles interface{ Caches() []*image.BlobStore }
}

// holder returns the cache that has most of a blob.
func (s Stores) holder(blob v1.Hash) *image.BlobStore {
	best := s.Images
	most := int64(0)
	for _, cache := range append(s.Bundles.Caches(), s.Images) {
		ranges, _, _ := cache.Ranges(blob) // none after an error
		var held int64
		for _, r := range ranges {
			held += r.To - r.From
		}
		if held > most {
			best = cache
			most = held
		}
	}
	return best
}

// Ranges implements [BlobStore].
func (s Stores) Ranges(blob v1.Hash) ([]image.Range, int64, error) {
	return s.holder(blob).Ranges(blob)
}

// ReadAt implements [BlobStore].
func (s Stores) ReadAt(blob v1.Hash, p []byte, off int64) (int, error) {
	return s.holder(blob).ReadAt(blob, p, off)
}

// Signatures implements [BlobStore].
func (s Stores) Signatures(signed v1.Hash) ([]byte, error) {
	for _, cache := range s.Bundles.Caches() {
		if raw, err := cache.Signatures(signed); !errors.Is(err, fs.ErrNotExist) {
			return raw, err
		}
	}
	return s.Images.Signatures(signed)
}
