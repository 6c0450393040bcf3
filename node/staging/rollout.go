package staging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// Share copies an image into the cache, from which the peers fetch it, and returns the source and options to stage it
// with. If the cache has no room it writes a warning, and every machine needs the original source. That is an error for
// a directory, from which no other machine builds the same image.
func (s Stager) Share(
	ctx context.Context, source image.Source, o image.Options, warnings io.Writer,
) (image.Source, image.Options, error) {
	cached := o
	cached.Cache, cached.MinFree = s.Cache, minFreeBytes
	switch shared, err := source.Import(ctx, cached); {
	case errors.Is(err, unix.ENOSPC) && !strings.HasPrefix(source.String(), "dir:"):
		fmt.Fprintf(warnings, "warning: other machines cannot have the image from this one, and need %s themselves: %v\n",
			source, err)
	case err != nil:
		return source, o, err
	case shared.String() != source.String():
		source, o.Cache = shared, ""
	}
	return source, o, nil
}

// Stage writes an image to the staged slot, which verifies it, and describes it as the target of a rollout. running is
// the ID of the booted image.
func (s Stager) Stage(
	ctx context.Context, source image.Source, running string, imageOptions image.Options, r Reporter,
) (found rollout.Image, err error) {
	minor := 0 // an image without K3s is one for a site without Kubernetes
	o := upgrade.Options{Source: source.String(), Stage: true, Inspect: func(root string) {
		minor = k3s.MinorIn(ctx, root)
	}}
	result, err := s.install(ctx, o, imageOptions, r, func(i *image.Image) {
		found.Digest, found.Platforms = i.Platforms()
		// If the agent does not hear of it, the others fetch the image later, when it is the target.
		_ = imageshare.Announce(ctx, peerSocket, "sha256:"+i.Identity().ID, source.String(), int64(imageOptions.Rate))
	})
	if err != nil {
		return found, err
	}
	switch {
	case result.Unchanged && result.ID == running:
		minor = k3s.MinorIn(ctx, "/")
	case result.Unchanged:
		return found, &api.ExitError{Code: api.ExitRefused, Err: errors.New(
			"this machine tries that image at its next start, as somebody asked: `muster reboot` first, or start the rollout on another master")}
	}
	found.Version, found.K3sMinor, found.Source = cmp.Or(result.Version, fmt.Sprintf("%.12s", result.ID)), minor, source.String()
	return found, nil
}

// Inspect returns the image that a pinned source names, with the claims that the holder of o.Key has signed.
func Inspect(ctx context.Context, source image.Source, o image.Options) (published rollout.PublishedTag, err error) {
	if o.Key == nil {
		return published, usageError(errors.New("what a site runs by itself has to be signed, and the configuration switches that off (cosign: false)"))
	}
	found, err := source.Open(ctx, o)
	if err != nil {
		return published, err
	}
	defer func() { err = errors.Join(err, found.Close()) }()
	claims, err := found.Claims(ctx)
	if err != nil {
		return published, err
	}
	candidate := rollout.Image{Version: found.Identity().Version, Source: source.String()}
	candidate.Digest, candidate.Platforms = found.Platforms()
	return rollout.PublishedTag{Image: candidate, Claims: claims}, nil
}
