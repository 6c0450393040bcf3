package imageshare

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/flock"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// Cache tells the site what this machine's cache has of its next image, and empties the cache when nobody needs that
// any more.
type Cache struct {
	Dir   string // the cache
	Store interface {
		// HasImage tells whether there is something of an image, and whether all of it is there.
		HasImage(digest string) (some, whole bool)
		// LastModified is when the last blob came, the zero time for an empty cache.
		LastModified() time.Time
	}
	// FreeBytes is the room on a folder's disk, in bytes; image.FreeBytes is one.
	FreeBytes func(dir string) (int64, error)
	Changed   func()

	mu    sync.Mutex
	facts site.RolloutFacts // only what is told here
}

// cacheRetention is for how long blobs stay when no rollout is under way: `muster rollout start` fetches before there is one,
// and a machine that was off may be back.
const cacheRetention = time.Hour

// Run looks what the cache has.
func (c *Cache) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	var next site.RolloutFacts
	// Nobody else may have these: an image on a stick here, the next one while it still comes, and one that is in no
	// registry, for machines that come to the site later.
	var pinned []string
	for _, offer := range s.Offers() {
		if offer.Node == s.Self {
			pinned = append(pinned, offer.Digest)
		}
	}
	if upcoming, _ := s.NextImage(); upcoming.Digest != "" {
		pinned = append(pinned, upcoming.Digest)
	}
	if target := s.RolloutState.Target; image.IsSiteReference(target.Source) {
		pinned = append(append(pinned, target.Digest), slices.Sorted(maps.Values(target.Platforms))...)
	}
	wanted := append(rollout.PendingDigests(s.Rollout(time.Now())), pinned...)
	for _, digest := range wanted {
		if some, whole := c.Store.HasImage(digest); some {
			next.Cached, next.Partial = digest, !whole
			break
		}
	}
	c.mu.Lock()
	changed := next.Cached != c.facts.Cached || next.Partial != c.facts.Partial
	c.facts = next
	c.mu.Unlock()
	if changed {
		c.Changed()
	}
	if len(pinned) > 0 || len(wanted) > 0 && !c.needsSpace(s) {
		return nil, nil
	}
	if newest := c.Store.LastModified(); newest.IsZero() || len(wanted) == 0 && time.Since(newest) < cacheRetention {
		return nil, nil
	}
	if err := image.Prune(c.Dir); err != nil && !errors.Is(err, flock.ErrHeld) {
		return nil, fmt.Errorf("empty the cache of images: %w", err)
	}
	return nil, nil
}

// minFreeBytes is what K3s needs of the disk to unpack itself and what it brings.
const minFreeBytes = 1 << 30

// needsSpace tells whether this machine has done with its image, and needs the room more than others need a copy.
func (c *Cache) needsSpace(s *site.Snapshot) bool {
	step := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self)).Step
	free, err := c.FreeBytes(c.Dir)
	return err == nil && free < minFreeBytes && step != rollout.Staging && step != rollout.CatchingUp
}

// ReportFacts puts into this node's facts which image it can give others.
func (c *Cache) ReportFacts(f *site.Facts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f.Rollout.Cached, f.Rollout.Partial = c.facts.Cached, c.facts.Partial
}
