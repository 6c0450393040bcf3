// Package staging decides which images a machine accepts, and writes them to its slots.
//
// A [Policy] is the part of the cloud-config that names the image and the key that must have signed it. A [Stager]
// pulls, verifies and installs an image, for one machine or as the first step of a rollout.
//
// The CLI calls a Stager directly. The agent uses a [Client], which runs each operation in a worker process
// ([Stager.ServeWorker]): unpacking an untrusted image takes much memory and CPU time, and must neither slow down nor
// crash the agent. The worker reads one JSON request from its standard input, and writes JSON lines: progress, warnings,
// and finally a result or an error. It loads the policy from the machine's configuration, never from the request.
package staging

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/node/memory"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// minFreeBytes is how many bytes a pull leaves free: etcd, K3s and the agent write to the same disk.
const minFreeBytes = 256 << 20

// A Reporter receives the progress and the warnings of an operation.
type Reporter interface {
	ShowProgress(image.Progress)
	Warn(text string)
}

// A Stager writes images to the slots of a machine.
type Stager struct {
	Machine *upgrade.Machine
	// Config is the machine's own configuration, which has its [Policy].
	Config config.Sources
	// SiteKeys is the path of [SiteKeysFile].
	SiteKeys string
	// Cache is the directory that images are pulled to. It is on disk, so that a pull resumes after a power cut.
	Cache string
	// Bundles receives the applications of bundles.
	Bundles store.Store
	// PeerSocket is where the agent serves the parts of an image that its peers have.
	PeerSocket string
}

// Open opens the image that ref names. The caller closes it.
func Open(ctx context.Context, ref string, o image.Options) (*image.Image, error) {
	source, err := image.Parse(ref)
	if err != nil {
		return nil, invalid(err)
	}
	return source.Open(ctx, o)
}

// Install writes the image o.Source to a slot. Pulled blobs stay in the cache until an upgrade completes.
func (s Stager) Install(
	ctx context.Context, o upgrade.Options, imageOptions image.Options, r Reporter,
) (upgrade.Result, error) {
	return s.install(ctx, o, imageOptions, r, func(*image.Image) {})
}

// install calls opened after the image is verified and before it is pulled.
func (s Stager) install(
	ctx context.Context, o upgrade.Options, imageOptions image.Options, r Reporter, opened func(*image.Image),
) (upgrade.Result, error) {
	memory.RaiseInitialHeap()
	defaultCache := imageOptions.Cache == ""
	if defaultCache {
		imageOptions.Cache = s.Cache
		if boot, err := s.Machine.Booted(); err == nil && boot.Slot != upgrade.Recovery { // in recovery, the cache is in memory
			imageOptions.MinFree = minFreeBytes
		}
	}
	imageOptions.PeerSocket = s.PeerSocket
	imageOptions.Progress, o.Progress = r.ShowProgress, r.ShowProgress
	r.ShowProgress(image.Progress{Step: "inspect " + o.Source})
	img, err := Open(ctx, o.Source, imageOptions)
	if err != nil {
		return upgrade.Result{}, err
	}
	opened(img)
	warn := s.checkK3sSkew(ctx, &o, r)
	result, err := s.Machine.Upgrade(ctx, img, o)
	if err = errors.Join(err, img.Close()); err != nil {
		return upgrade.Result{}, err
	}
	warn()
	_, err = os.Stat(s.PeerSocket)
	agentPrunes := err == nil // it prunes once no peer needs the image
	if defaultCache && !o.Stage && !agentPrunes {
		if err := image.Prune(imageOptions.Cache); err != nil {
			r.Warn(err.Error()) // the upgrade still succeeded
		}
	}
	return result, nil
}

// Arm makes the next boot try the staged image. It does not contact the image's source.
func (s Stager) Arm(ctx context.Context, o upgrade.Options, r Reporter) (upgrade.Result, error) {
	state, err := s.Machine.State(ctx, false)
	if err != nil {
		return upgrade.Result{}, err
	}
	staged := state.Slots[upgrade.Staged]
	if staged.Digest == "" && staged.Problem != "" {
		return upgrade.Result{},
			fmt.Errorf("%w: cannot read the staged image: %s; run `muster os upgrade --stage` to stage it again",
				upgrade.ErrRefused, staged.Problem)
	}
	if staged.Digest == "" {
		err := fmt.Errorf("%w: no image is staged; run `muster os upgrade --stage` first", upgrade.ErrRefused)
		return upgrade.Result{}, err
	}
	o.Source, o.Progress = "the staged image", r.ShowProgress
	warn := s.checkK3sSkew(ctx, &o, r)
	result, err := s.Machine.Arm(ctx, strings.TrimPrefix(staged.Digest, "sha256:"), o)
	if err == nil {
		warn()
	}
	return result, err
}

// checkK3sSkew makes the upgrade o compare the image's K3s version with the running one. Afterwards, warn reports
// a version that has to run in between.
func (s Stager) checkK3sSkew(ctx context.Context, o *upgrade.Options, r Reporter) (warn func()) {
	var via, skipped string
	if boot, err := s.Machine.Booted(); err == nil && boot.Slot != upgrade.Recovery && !o.Recovery {
		before := o.Inspect
		o.Inspect = func(root string) {
			via, skipped = skew.Intermediate(k3s.VersionIn(ctx, "/"), k3s.VersionIn(ctx, root))
			if before != nil {
				before(root)
			}
		}
	}
	return func() {
		if via != "" {
			r.Warn("this upgrade skips " + skipped + ". Before you reboot, run `muster os upgrade` with an image that has K3s " + via)
		}
	}
}
