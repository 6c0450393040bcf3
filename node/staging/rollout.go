package staging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
)

// StageTarget stages the image that ref names, which verifies it, and describes it as the target of a rollout. The image
// stays in the cache, from which the peers fetch it. If ref names a bundle, its application goes to the bundle store.
func (s Stager) StageTarget(ctx context.Context, ref string, o image.Options, r Reporter) (rollout.Image, error) {
	source, err := s.pin(ctx, ref, &o, o.Key == nil)
	if err != nil {
		return rollout.Image{}, err
	}
	switch b, err := s.findBundle(ctx, source, o); {
	case err != nil:
		return rollout.Image{}, err
	case b != nil:
		return s.stageBundleTarget(ctx, source, b, o, r)
	}
	return s.stageSystem(ctx, source, o, r)
}

// pin adds the machine's policy to o, as in [Stager.LoadPolicy], and returns the source that ref names now.
func (s Stager) pin(ctx context.Context, ref string, o *image.Options, withKey bool) (image.Source, error) {
	source, err := image.Parse(ref)
	if err != nil {
		return source, invalid(err)
	}
	policy, err := s.LoadPolicy(ctx, s.Config, withKey)
	if err != nil {
		return source, err
	}
	policy.Apply(o)
	return source.Pin(ctx, *o)
}

// stageSystem shares and stages the OS image of a source that names a digest.
func (s Stager) stageSystem(ctx context.Context, source image.Source, o image.Options, r Reporter) (rollout.Image, error) {
	boot, err := s.Machine.Booted()
	if err != nil {
		return rollout.Image{}, err
	}
	if source, o, err = s.share(ctx, source, o, r); err != nil {
		return rollout.Image{}, err
	}
	return s.stagePinned(ctx, source, boot.Image, o, r)
}

// share copies an image into the cache, and returns the source and options to stage it with. If the cache has no space,
// it only warns, and every machine must then fetch from the original source. If that source is a directory or an
// upload it fails instead, because no other machine could get the same image from it.
func (s Stager) share(
	ctx context.Context, source image.Source, o image.Options, r Reporter,
) (image.Source, image.Options, error) {
	cached := o
	cached.Cache, cached.MinFree = s.Cache, minFreeBytes
	isOnlyHere := source.IsRootFS() || strings.HasPrefix(source.String(), uploadPrefix)
	switch shared, err := source.Import(ctx, cached); {
	case errors.Is(err, unix.ENOSPC) && !isOnlyHere:
		r.Warn(fmt.Sprintf("cannot share the image with other nodes, so they need access to %s: %v", source, err))
	case err != nil:
		return source, o, err
	case shared.String() != source.String():
		source, o.Cache = shared, ""
	}
	return source, o, nil
}

// maxNotes keeps a target well below the size limit of a ledger record. A note has at most about 2 KiB.
const maxNotes = 10

// stagePinned stages a source that names a digest. running is the ID of the booted image.
func (s Stager) stagePinned(
	ctx context.Context, source image.Source, running string, imageOptions image.Options, r Reporter,
) (found rollout.Image, err error) {
	o := upgrade.Options{Source: source.String(), Stage: true, Inspect: func(root string) {
		found.K3s = k3s.VersionIn(ctx, root)
		cfg, _, _ := config.Load(ctx, s.Config) // a broken configuration must not block an upgrade
		notes := contract.Notes(root, Layout(cfg))
		for _, note := range notes[:min(len(notes), maxNotes)] {
			found.Notes = append(found.Notes, note.String())
		}
	}}
	result, err := s.install(ctx, o, imageOptions, r, func(i *image.Image) {
		found.Digest, found.Platforms = i.Platforms()
		// If the announcement fails, peers fetch the image later, when it becomes the target.
		_ = imageshare.Announce(ctx, s.PeerSocket, "sha256:"+i.Identity().ID, source.String(), int64(imageOptions.Rate))
	})
	if err != nil {
		return found, err
	}
	switch {
	case result.Unchanged && result.ID == running:
		found.K3s = k3s.VersionIn(ctx, "/")
	case result.Unchanged:
		return found, fmt.Errorf("%w: that image is already set for this node's next boot; "+
			"run `muster node reboot` first, or start the rollout on another master", upgrade.ErrRefused)
	}
	found.Version, found.Source = cmp.Or(result.Version, fmt.Sprintf("%.12s", result.ID)), source.String()
	return found, nil
}

// resolve implements [Client.Resolve].
func (s Stager) resolve(ctx context.Context, reference string, o image.Options) (rollout.Image, error) {
	source, err := s.pin(ctx, reference, &o, false)
	if err != nil {
		return rollout.Image{}, err
	}
	opened, found, err := openPublished(ctx, source, o)
	if err != nil {
		return rollout.Image{}, err
	}
	return found, opened.Close()
}

// resolveTag implements [Client.ResolveTag].
func (s Stager) resolveTag(ctx context.Context, tag string, o image.Options) (published rollout.PublishedTag, err error) {
	source, err := s.pin(ctx, tag, &o, true)
	if err != nil {
		return published, err
	}
	if o.Key == nil {
		return published, invalid(errors.New("following an image tag requires signed images, but the configuration " +
			"disables verification (cosign: false)"))
	}
	// Claims verifies the image. Return the image even if that fails, so that the site knows which image is held back.
	key := o.Key
	o.Key = nil
	found, candidate, err := openPublished(ctx, source, o)
	if err != nil {
		return published, err
	}
	defer func() { err = errors.Join(err, found.Close()) }()
	claims, err := found.Claims(ctx, key)
	switch {
	case errors.Is(err, image.ErrIncompleteClaims):
		return rollout.PublishedTag{Image: candidate, Unreadable: sanitize.Line(err.Error())}, nil
	case err != nil:
		return published, fmt.Errorf("verify image %s: %w", source, err)
	}
	return rollout.PublishedTag{Image: candidate, Claims: claims}, nil
}

// signed is an opened OS image or bundle.
type signed interface {
	Claims(ctx context.Context, key []byte) ([]map[string]string, error)
	Close() error
}

// openPublished opens an OS image or a bundle, and describes it.
func openPublished(ctx context.Context, source image.Source, o image.Options) (signed, rollout.Image, error) {
	switch b, err := bundle.Open(ctx, source, o); {
	case err == nil:
		return b, describeBundle(b, source), nil
	case !errors.Is(err, bundle.ErrNotBundle):
		return nil, rollout.Image{}, err
	}
	i, err := source.Open(ctx, o)
	if err != nil {
		return nil, rollout.Image{}, err
	}
	found := rollout.Image{Version: i.Identity().Version, Source: source.String()}
	found.Digest, found.Platforms = i.Platforms()
	return i, found, nil
}
