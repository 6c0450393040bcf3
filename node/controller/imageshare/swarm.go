package imageshare

import (
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Swarm describes the other members to a machine that is fetching an image.
type Swarm struct {
	Self    roles.NodeID
	Seeders []Seeder
	// Image is the OS image or application that this machine fetches next. It is "" if there is none, as during a manual
	// upgrade of this machine alone.
	Image string
	// Ahead and Behind count the other machines on the same LANs that also fetch the next image. Ahead of them fall
	// back to the registry before this machine does, and Behind of them after it.
	Ahead, Behind int
}

// Seeder is a member that has an image, whole or in part.
type Seeder struct {
	ID             roles.NodeID
	Partial, Local bool
}

// swarmOf derives the swarm from a snapshot. Only machines of this one's platform fetch the same blobs.
func swarmOf(s *site.Snapshot, isLocal func(netip.Addr) bool) Swarm {
	own, _ := s.Facts(s.Self)
	content, order := downloadOf(s, isLocal)
	swarm := Swarm{Self: s.Self, Image: content}
	isApplication := slices.ContainsFunc(s.RolloutState.KeptApplications(), func(a rollout.Application) bool {
		return a.Digest == content
	})
	position := slices.Index(order, string(s.Self))
	for _, m := range s.State.ActiveMembers() {
		f, alive := s.LiveFacts(m.ID)
		if !alive || m.ID == s.Self {
			continue
		}
		local := slices.ContainsFunc(f.Addresses(), isLocal)
		// Every member has an application or fetches it. Before it is the target, only masters and USB drives have it.
		mayHaveBundle := isApplication || s.State.Roles[m.ID].IsMaster() || f.Rollout.Offered.Digest != ""
		if mayHaveBundle || f.Rollout.Cached != "" {
			hasImage := !isApplication && f.Rollout.Cached != "" && !f.Rollout.Partial
			isWhole := hasImage || slices.Contains(f.Application.Stored, content)
			swarm.Seeders = append(swarm.Seeders, Seeder{ID: m.ID, Partial: !isWhole, Local: local})
		}
		switch at := slices.Index(order, string(m.ID)); {
		case at < 0, !local, f.Rollout.Platform != own.Rollout.Platform:
		case at < position:
			swarm.Ahead++
		default:
			swarm.Behind++
		}
	}
	return swarm
}

// downloadOf returns the digest of what this machine fetches next, and the order in which the machines that fetch it
// fall back to the registry. For a prefetch, that is the master that checks the image, and then all others.
func downloadOf(s *site.Snapshot, isLocal func(netip.Addr) bool) (digest string, order []string) {
	input := s.Rollout(time.Now())
	order = rollout.Fetchers(input)
	own, _ := s.Facts(s.Self)
	for _, a := range s.RolloutState.KeptApplications() {
		if !slices.Contains(own.Application.Stored, a.Digest) {
			return a.Digest, order
		}
	}
	if at := rollout.MachineProgress(input, string(s.Self)); at.Step == rollout.Staging || at.Step == rollout.CatchingUp {
		return at.Image.Digest, order
	}
	next, by := nextImage(s, isLocal)
	if next.Digest == "" {
		return "", nil
	}
	order = []string{string(by)}
	for _, m := range input.Machines {
		order = append(order, m.ID)
	}
	return next.Digest, order
}

// nextImage implements [Peers.NextImage], and also returns the master. It ignores one with another architecture.
func nextImage(s *site.Snapshot, isLocal func(netip.Addr) bool) (site.NextImage, roles.NodeID) {
	next, by := s.NextImage()
	f, _ := s.LiveFacts(by)
	own, _ := s.Facts(s.Self)
	if by == s.Self || f.Rollout.Platform != own.Rollout.Platform || !slices.ContainsFunc(f.Addresses(), isLocal) {
		return site.NextImage{}, ""
	}
	return next, by
}
