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

// Images tells the site what this machine's cache has of its next image, and empties the cache when nobody needs that
// any more.
type Images struct {
	Dir  string // the cache
	Held interface {
		// HasImage tells whether there is something of an image, and whether all of it is there.
		HasImage(digest string) (some, whole bool)
		// LastModified is when the last blob came, the zero time for an empty cache.
		LastModified() time.Time
	}
	// Free is the room on a folder's disk, in bytes; image.FreeBytes is one.
	Free    func(dir string) (int64, error)
	Changed func()

	mu   sync.Mutex
	said site.RolloutFacts // only what is told here
}

// keepFor is for how long blobs stay when no rollout is under way: `muster rollout start` fetches before there is one,
// and a machine that was off may be back.
const keepFor = time.Hour

// Run looks what the cache has.
func (i *Images) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
	var next site.RolloutFacts
	// Nobody else may have these: an image on a stick here, the next one while it still comes, and one that is in no
	// registry, for machines that come to the site later.
	var only []string
	for _, offer := range s.Offers() {
		if offer.Node == s.Self {
			only = append(only, offer.Digest)
		}
	}
	if coming, _ := s.NextImage(); coming.Digest != "" {
		only = append(only, coming.Digest)
	}
	if target := s.RolloutState.Target; image.IsSiteReference(target.Source) {
		only = append(append(only, target.Digest), slices.Sorted(maps.Values(target.Platforms))...)
	}
	wanted := append(rollout.PendingDigests(s.Rollout(time.Now())), only...)
	for _, digest := range wanted {
		if some, whole := i.Held.HasImage(digest); some {
			next.Cached, next.Partial = digest, !whole
			break
		}
	}
	i.mu.Lock()
	changed := next != i.said
	i.said = next
	i.mu.Unlock()
	if changed {
		i.Changed()
	}
	if len(only) > 0 || len(wanted) > 0 && !i.crowds(s) {
		return nil, nil
	}
	if newest := i.Held.LastModified(); newest.IsZero() || len(wanted) == 0 && time.Since(newest) < keepFor {
		return nil, nil
	}
	if err := image.Prune(i.Dir); err != nil && !errors.Is(err, flock.ErrHeld) {
		return nil, fmt.Errorf("empty the cache of images: %w", err)
	}
	return nil, nil
}

// minFree is what K3s needs of the disk to unpack itself and what it brings.
const minFree = 1 << 30

// crowds tells whether this machine has done with its image, and needs the room more than others need a copy.
func (i *Images) crowds(s *site.Snapshot) bool {
	step := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self)).Step
	free, err := i.Free(i.Dir)
	return err == nil && free < minFree && step != rollout.Staging && step != rollout.CatchingUp
}

// Tell puts into this node's facts which image it can give others.
func (i *Images) Tell(f *site.Facts) {
	i.mu.Lock()
	defer i.mu.Unlock()
	f.Rollout.Cached, f.Rollout.Partial = i.said.Cached, i.said.Partial
}
