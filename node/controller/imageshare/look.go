package imageshare

import (
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Site is what a machine that fetches an image has to know of the others.
type Site struct {
	Self    roles.NodeID
	Holders []Holder
	// Image is the one that this machine takes next, "" if it takes none: then somebody upgrades it alone.
	Image string
	// Before and Behind count the machines on this one's LANs that fetch the next image, too, by who asks the registry
	// first.
	Before, Behind int
}

// Holder is a member that has an image, whole or in part.
type Holder struct {
	ID         roles.NodeID
	Part, Near bool
}

// Look reads that in a snapshot. near tells whether an address is on a LAN of this machine's: a line that is paid by
// the byte leads elsewhere.
func Look(s *site.Snapshot, near func(netip.Addr) bool) Site {
	now := Site{Self: s.Self}
	for _, m := range s.State.ActiveMembers() {
		if f, alive := s.LiveFacts(m.ID); alive && m.ID != s.Self && f.Rollout.Cached != "" {
			now.Holders = append(now.Holders, Holder{m.ID, f.Rollout.Partial, slices.ContainsFunc(f.Addresses(), near)})
		}
	}
	input := s.Rollout(time.Now())
	fetchers := rollout.Fetchers(input)
	if next := Next(s, near); next.Digest != "" && len(fetchers) == 0 {
		return now.beside(s, next.Digest, near)
	}
	for _, id := range fetchers {
		f, _ := s.LiveFacts(roles.NodeID(id))
		switch {
		case id == string(s.Self):
			now.Image = rollout.MachineProgress(input, id).Image.Digest
		case !slices.ContainsFunc(f.Addresses(), near):
		case now.Image != "":
			now.Behind++
		default:
			now.Before++
		}
	}
	return now
}

// Next is the image that a master on a LAN of this machine's fetches for the site's next rollout, the zero value if none
// does. A master with another processor fetches what is of no use here.
func Next(s *site.Snapshot, near func(netip.Addr) bool) site.NextImage {
	next, by := s.NextImage()
	f, _ := s.LiveFacts(by)
	own, _ := s.Facts(s.Self)
	if by == s.Self || f.Rollout.Platform != own.Rollout.Platform || !slices.ContainsFunc(f.Addresses(), near) {
		return site.NextImage{}
	}
	return next
}

// beside is for a machine that fetches an image while a master does so for the site's next rollout. The others ask the
// registry when nothing comes from the master, one after another by their IDs.
func (now Site) beside(s *site.Snapshot, image string, near func(netip.Addr) bool) Site {
	_, by := s.NextImage()
	now.Image = image
	for _, m := range s.State.ActiveMembers() {
		f, alive := s.LiveFacts(m.ID)
		switch {
		case m.ID == s.Self || !alive || !slices.ContainsFunc(f.Addresses(), near):
		case m.ID == by || m.ID < s.Self:
			now.Before++
		default:
			now.Behind++
		}
	}
	return now
}
