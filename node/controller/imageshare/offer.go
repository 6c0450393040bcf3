package imageshare

import (
	"context"
	"fmt"
	"sync"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Offer tells the site which image is on a stick in this machine. Only an admin has the site run it: old images are
// signed, too.
type Offer struct {
	// Plugged names the sticks in this machine. Another one has another name.
	Plugged func() string
	// Look copies the newest image of the sticks to this machine's cache, and returns the zero value if there is none.
	Look    func(context.Context) (rollout.Image, error)
	Changed func()

	// Only Run touches the fields below.
	seen    string // the sticks that were looked at
	problem error  // with what is on them

	mu      sync.Mutex
	offered site.OfferedImage
}

// Run looks at other sticks than before. On that machine and on masters it says what can be done with an image.
func (o *Offer) Run(ctx context.Context, s *site.Snapshot) (said []string, err error) {
	if plugged := o.Plugged(); plugged != o.seen {
		var found rollout.Image
		o.seen, o.problem = plugged, nil // whatever comes of it: to read a stick is a lot of work
		if plugged != "" {
			if found, err = o.Look(ctx); err != nil {
				found = rollout.Image{}
				o.problem = fmt.Errorf("the stick in this machine has an image that the site cannot have, and is looked at again "+
					"when you plug it in again: %w", err)
			}
		}
		o.mu.Lock()
		o.offered = site.OfferedImage{Digest: found.Digest, Version: found.Version, Source: found.Source}
		o.mu.Unlock()
		o.Changed()
	}
	for _, offer := range s.Offers() {
		switch {
		case offer.Node != s.Self && !s.State.Roles[s.Self].IsMaster():
		case offer.Source == "":
			said = append(said, fmt.Sprintf("%s reports an image on a USB drive (%s). A master cannot verify a "+
				"worker's report. To install the image, plug the drive into a master", offer.Node, offer.Version))
		default:
			said = append(said, fmt.Sprintf("a stick in %s has the image %s: `muster rollout start %s` on a master brings the "+
				"site to it, and nothing else does", offer.Node, offer.Version, offer.Source))
		}
	}
	return said, o.problem
}

// Tell puts into this node's facts which image is on its stick.
func (o *Offer) Tell(f *site.Facts) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f.Rollout.Offered = o.offered
}
