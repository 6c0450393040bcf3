package imageshare

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// USBDrives are the USB drives in this machine; staging.Client implements it.
type USBDrives interface {
	// USBFingerprint changes whenever a drive is plugged in or removed, and is empty without one.
	USBFingerprint() string
	// ImportUSB copies the newest image on the drives into the cache. It returns the zero value if there is none.
	ImportUSB(context.Context) (rollout.Image, error)
}

// usbPollInterval is the time between two searches for USB drives.
const usbPollInterval = 10 * time.Second

// USBWatcher imports the OS image on a USB drive and offers it to the site. Only an admin can start its rollout: a valid
// signature is not enough, because outdated images are signed too.
type USBWatcher struct {
	controller.Env

	Drives USBDrives
	// HostOS marks a package installation, whose drives belong to the machine's owner and are ignored.
	HostOS bool

	fingerprint string // of the drives that were imported last
	rejected    condition.Condition
	offered     site.OfferedImage
}

// Reconcile imports from drives that are new. It reports an offer on the node that has the drive, and on masters.
func (w *USBWatcher) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	var next time.Duration
	if !w.HostOS {
		w.importIfChanged(ctx)
		next = usbPollInterval
	}
	conditions := w.rejected.List()
	for _, offer := range s.Offers() {
		switch {
		case offer.Node != s.Self && !s.IsMaster():
		case offer.Source == "":
			conditions = append(conditions, condition.USBImageUnverified.New("node", offer.Node, "image", offer.Version))
		default:
			conditions = append(conditions,
				condition.USBImageAvailable.New("node", offer.Node, "image", offer.Version, "source", offer.Source))
		}
	}
	offered := w.offered
	facts := func(f *site.Facts) { f.Rollout.Offered = offered }
	return controller.Result{Conditions: conditions, Facts: facts, Next: next}, nil
}

// importIfChanged reads each set of drives only once, even if that fails, because it is expensive.
func (w *USBWatcher) importIfChanged(ctx context.Context) {
	fingerprint := w.Drives.USBFingerprint()
	if fingerprint == w.fingerprint {
		return
	}
	w.fingerprint, w.rejected = fingerprint, condition.Condition{}
	w.offered = site.OfferedImage{}
	if fingerprint != "" {
		if found, err := w.Drives.ImportUSB(ctx); err != nil {
			w.Log.Warn("cannot import the image on the USB drive", "error", err)
			w.rejected = condition.USBImageRejected.New("error", err)
		} else {
			w.offered = site.OfferedImage{Digest: found.Digest, Version: found.Version, Source: found.Source}
		}
	}
}
