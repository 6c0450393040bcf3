package staging

import (
	"context"
	"errors"
	"fmt"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// findBundle reads and verifies the metadata of the bundle at source, so that an unsigned one writes nothing to the
// store. The bundle is closed. It is nil if source is an OS image.
func (s Stager) findBundle(ctx context.Context, source image.Source, o image.Options) (*bundle.Bundle, error) {
	o.Cache = ""
	if digest, isSite := strings.CutPrefix(source.String(), imageref.Site+":"); isSite { // this node may be its only source
		o.Cache = s.Cache
		o.PeerSocket = s.PeerSocket
		if dir, has := s.Bundles.CacheDir(digest); has {
			o.Cache = dir
		}
	}
	b, err := bundle.Open(ctx, source, o)
	if errors.Is(err, bundle.ErrNotBundle) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return b, b.Close()
}

// describeBundle returns a bundle as the target of a rollout, without the details of its OS image. Peers pull a bundle
// from a file by its site: reference.
func describeBundle(b *bundle.Bundle, source image.Source) rollout.Image {
	a := b.Application
	found := rollout.Image{Digest: b.Digest.String(), Version: a.Version, Source: source.String()}
	if isFile(source) {
		found.Source = imageref.Site + ":" + found.Digest
	}
	if len(b.System) > 0 {
		found.Platforms = b.System
	}
	found.Application = rollout.Application{
		Digest: a.Digest.String(), Version: a.Version, Bundle: found.Digest, Source: found.Source, NoRollback: !a.Rollback,
	}
	if len(a.Images) > 0 {
		found.Application.Platforms = a.Platforms
	}
	return found
}

func isFile(source image.Source) bool { return strings.HasPrefix(source.String(), imageref.Layout+":") }

// stageBundleTarget implements [Stager.StageTarget] for a bundle. The application comes first, because a slot is
// changed only for a bundle that is acceptable as a whole.
func (s Stager) stageBundleTarget(
	ctx context.Context, source image.Source, b *bundle.Bundle, o image.Options, r Reporter,
) (rollout.Image, error) {
	found := describeBundle(b, source)
	if found.HasOS() {
		_, err := s.Machine.Booted()
		switch {
		case errors.Is(err, upgrade.ErrNotBooted): // an OS that no master has checked must not reach the other nodes
			r.Warn("this node has no A/B slots, so only the bundle's application is rolled out, and not its OS image")
			found.Platforms = nil
		case err != nil:
			return rollout.Image{}, fmt.Errorf("bundle %s contains an OS image: %w", found.Version, err)
		}
	}
	if err := s.Bundles.CheckTags(b.Application); err != nil {
		return rollout.Image{}, invalid(err)
	}
	if err := s.storeApplication(ctx, source, b.Digest, true, o, r); err != nil {
		return rollout.Image{}, err
	}
	if !found.HasOS() {
		return found, nil
	}
	system, err := s.stageSystem(ctx, source, o, r)
	if err != nil {
		return rollout.Image{}, err
	}
	if own := image.DefaultPlatform(); system.Platforms[own] != found.Platforms[own] {
		return rollout.Image{}, fmt.Errorf("%s: %w: the bundle changed while it was read", source, image.ErrDigest)
	}
	found.OSVersion = system.Version
	found.K3s = system.K3s
	found.Notes = system.Notes
	return found, nil
}

// stageApplication implements [Client.StageApplication].
func (s Stager) stageApplication(ctx context.Context, req request, o image.Options, r Reporter) error {
	source, err := image.Parse(req.Source)
	if err != nil {
		return invalid(err)
	}
	digest, err := v1.NewHash(req.Bundle)
	if err != nil {
		return invalid(err)
	}
	if err := s.applyPolicy(ctx, &o); err != nil {
		return err
	}
	return s.storeApplication(ctx, source, digest, req.Seed, o, r)
}

// storeApplication verifies a bundle and writes its application to the store. If the bundle is in no registry, a seed
// also stores the images of other platforms, for nodes that join later.
func (s Stager) storeApplication(
	ctx context.Context, source image.Source, digest v1.Hash, seed bool, o image.Options, r Reporter,
) (err error) {
	o.PeerSocket = s.PeerSocket
	o.Progress = r.ShowProgress
	staging, err := s.Bundles.Stage(ctx, source, digest, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, staging.Close()) }()
	all := staging.Application.Platforms
	platforms := []string{image.DefaultPlatform()}
	if err := staging.Application.CheckPlatform(platforms[0]); err != nil {
		return invalid(err)
	}
	if isFile(source) { // the peers have no other source
		platforms = all
		if _, err := staging.Signatures(ctx); err != nil {
			return err
		}
	}
	if err := staging.Pull(ctx, platforms...); err != nil {
		return err
	}
	if err := staging.Commit(); err != nil {
		return err
	}
	if seed && len(all) > 1 && image.IsSiteReference(source.String()) {
		if err := staging.Pull(ctx, all...); err != nil {
			r.Warn(fmt.Sprintf("cannot keep the images of other platforms for nodes that join later: %v", err))
		}
	}
	return nil
}

// importBundle copies a bundle from a USB drive: its application to the store, and its OS image to the cache.
func (s Stager) importBundle(
	ctx context.Context, source image.Source, b *bundle.Bundle, o image.Options, r Reporter,
) (rollout.Image, error) {
	found := describeBundle(b, source)
	err := s.storeApplication(ctx, source, b.Digest, true, o, r)
	if err == nil && found.HasOS() {
		_, err = source.Import(ctx, o)
	}
	if err != nil {
		return rollout.Image{}, err
	}
	return found, nil
}
