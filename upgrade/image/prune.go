package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/flock"
)

// Prune removes every blob from a cache (Options.Cache): once an image is in a slot nobody needs its blobs. It fails
// with flock.ErrHeld while another process pulls into the cache, and a pull that begins meanwhile waits for it. A cache
// that is not there is empty.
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
			if err := removeIfExists(filepath.Join(dir, sub, b.Name())); err != nil {
				return fmt.Errorf("prune image cache: %w", err)
			}
		}
	}
	return nil
}
