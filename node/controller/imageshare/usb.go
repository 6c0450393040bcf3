package imageshare

import (
	"context"
	"fmt"
	"sync"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// USBWatcher tells the site which image is on a stick in this machine. Only an admin has the site run it: old images are
// signed, too.
type USBWatcher struct {
	// Drives names the sticks in this machine. Another one has another name.
	Drives func() string
	// Import copies the newest image of the sticks to this machine's cache, and returns the zero value if there is none.
	Import  func(context.Context) (rollout.Image, error)
	Changed func()

	// Only Run touches the fields below.
	lastDrives string // the sticks that were looked at
	importErr  error  // with what is on them

	mu      sync.Mutex
	offered site.OfferedImage
}

// Run looks at other sticks than before. On that machine and on masters it says what can be done with an image.
func (w *USBWatcher) Run(ctx context.Context, s *site.Snapshot) (messages []string, err error) {
	if drives := w.Drives(); drives != w.lastDrives {
		var found rollout.Image
		w.lastDrives, w.importErr = drives, nil // whatever comes of it: to read a stick is a lot of work
		if drives != "" {
			if found, err = w.Import(ctx); err != nil {
				found = rollout.Image{}
				w.importErr = fmt.Errorf("the stick in this machine has an image that the site cannot have, and is looked at again "+
					"when you plug it in again: %w", err)
			}
		}
		w.mu.Lock()
		w.offered = site.OfferedImage{Digest: found.Digest, Version: found.Version, Source: found.Source}
		w.mu.Unlock()
		w.Changed()
	}
	for _, offer := range s.Offers() {
		switch {
		case offer.Node != s.Self && !s.State.Roles[s.Self].IsMaster():
		case offer.Source == "":
			messages = append(messages, fmt.Sprintf("%s reports an image on a USB drive (%s). A master cannot verify a "+
				"worker's report. To install the image, plug the drive into a master", offer.Node, offer.Version))
		default:
			messages = append(messages, fmt.Sprintf("a stick in %s has the image %s: `muster rollout start %s` on a master brings the "+
				"site to it, and nothing else does", offer.Node, offer.Version, offer.Source))
		}
	}
	return messages, w.importErr
}

// ReportFacts puts into this node's facts which image is on its stick.
func (w *USBWatcher) ReportFacts(f *site.Facts) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f.Rollout.Offered = w.offered
}
