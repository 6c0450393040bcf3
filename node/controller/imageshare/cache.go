package imageshare

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/flock"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// Cache publishes which OS image this node can serve to its peers, and prunes the image cache when no node needs it.
type Cache struct {
	Dir   string // the cache
	Store interface {
		// HasImage reports whether the cache holds part of an image, and whether it holds all of it.
		HasImage(digest string) (some, whole bool)
		// LastModified returns when the last blob was added, or the zero time for an empty cache.
		LastModified() time.Time
	}
	// MinFree is the free disk space in bytes below which the node stops keeping blobs for others.
	MinFree int64
}

// cacheRetention is how long blobs are kept while no rollout is in progress. They may still be needed: `muster rollout
// start` fetches the image before the rollout exists, and an offline machine may return.
const cacheRetention = time.Hour

// Reconcile implements [controller.Reconciler].
func (c *Cache) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	// Keep the images of which this node may have the only copy: an image from a local USB drive, the next image while
	// it is downloading, and an image that is in no registry but is needed by machines that join later.
	var pinned []string
	for _, offer := range s.Offers() {
		if offer.Node == s.Self {
			pinned = append(pinned, offer.Digest)
		}
	}
	if upcoming, _ := s.NextImage(); upcoming.Digest != "" {
		pinned = append(pinned, upcoming.Digest)
	}
	if target := s.RolloutState.Target; target.HasOS() && image.IsSiteReference(target.Source) {
		pinned = append(append(pinned, target.Digest), slices.Sorted(maps.Values(target.Platforms))...)
	}
	wanted := append(rollout.PendingDigests(s.Rollout(time.Now())), pinned...)
	result := controller.Result{Facts: func(*site.Facts) {}} // withdraws the previous image
	for _, digest := range wanted {
		if some, whole := c.Store.HasImage(digest); some {
			result.Facts = func(f *site.Facts) { f.Rollout.Cached, f.Rollout.Partial = digest, !whole }
			break
		}
	}
	if len(pinned) > 0 || !c.isPrunable(s, len(wanted) > 0) {
		return result, nil
	}
	if err := image.Prune(c.Dir); err != nil && !errors.Is(err, flock.ErrHeld) {
		return result, fmt.Errorf("prune the image cache: %w", err)
	}
	return result, nil
}

// isPrunable reports whether the cache has blobs that should be removed. wanted means that a node still needs an image.
func (c *Cache) isPrunable(s *site.Snapshot, wanted bool) bool {
	if wanted && !c.needsSpace(s) {
		return false
	}
	newest := c.Store.LastModified()
	return !newest.IsZero() && (wanted || time.Since(newest) >= cacheRetention)
}

// DefaultMinFree is the disk space in bytes that K3s needs to unpack itself and its images.
const DefaultMinFree = 1 << 30

// needsSpace reports whether this node has finished fetching, and is short of disk space.
func (c *Cache) needsSpace(s *site.Snapshot) bool {
	step := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self)).Step
	fetching := step == rollout.Staging || step == rollout.CatchingUp
	free, err := image.FreeBytes(c.Dir)
	return !fetching && err == nil && free < c.MinFree
}
