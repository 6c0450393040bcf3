package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/flock"
)

// Prune removes every blob from a cache (Options.Cache), which is no longer needed once the image is in a slot. It
// returns flock.ErrHeld while another process pulls into the cache; a pull that starts during Prune waits for it. A
// missing cache is not an error.
func Prune(dir string) error {
	c := &cache{BlobStore: BlobStore{dir}}
	unlock, err := c.lockWith(flock.LockBrief)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("prune: %w", err)
	}
	defer unlock()
	for _, sub := range []string{"blobs/sha256", "partial"} {
		blobs, err := os.ReadDir(filepath.Join(dir, sub))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("prune image cache: %w", err)
		}
		for _, b := range blobs {
			if err := durable.RemoveIfExists(filepath.Join(dir, sub, b.Name())); err != nil {
				return fmt.Errorf("prune image cache: %w", err)
			}
		}
	}
	return nil
}
