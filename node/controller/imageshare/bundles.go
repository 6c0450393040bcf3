package imageshare

import (
	"errors"
	"io/fs"
	"net/netip"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// BundlePeers are the other members of the site, as sources of an application.
type BundlePeers struct{ Peers }

// Swarm implements [Mesh].
func (p BundlePeers) Swarm() (Swarm, error) {
	s, err := p.Site.Snapshot()
	if err != nil {
		return Swarm{}, err
	}
	return bundleSwarmOf(s, p.LAN.IsLocal), nil
}

// bundleSwarmOf derives the swarm for the first application that this node lacks. Every member has it or fetches it.
// The nodes of one platform fall back to the registry in the order of their IDs, except for those that have failed.
//
// If this node lacks none, it is about to start a rollout, and only masters and USB drives may have the bundle.
func bundleSwarmOf(s *site.Snapshot, isLocal func(netip.Addr) bool) Swarm {
	swarm := Swarm{Self: s.Self}
	own, _ := s.Facts(s.Self)
	kept := s.RolloutState.KeptApplications()
	isMissing := func(a rollout.Application) bool { return !slices.Contains(own.Application.Stored, a.Digest) }
	if at := slices.IndexFunc(kept, isMissing); at >= 0 {
		swarm.Image = kept[at].Digest
	}
	for _, m := range s.State.ActiveMembers() {
		f, alive := s.LiveFacts(m.ID)
		mayHave := swarm.Image != "" || s.State.Roles[m.ID].IsMaster() || f.Rollout.Offered.Digest != ""
		if !alive || m.ID == s.Self || !mayHave {
			continue
		}
		has := slices.Contains(f.Application.Stored, swarm.Image)
		local := slices.ContainsFunc(f.Addresses(), isLocal)
		swarm.Seeders = append(swarm.Seeders, Seeder{ID: m.ID, Partial: !has, Local: local})
		switch fetchesSame := !has && local && f.Rollout.Platform == own.Rollout.Platform; {
		case swarm.Image == "" || !fetchesSame:
		case m.ID < s.Self && f.Application.Problem.IsZero():
			swarm.Ahead++
		default:
			swarm.Behind++
		}
	}
	return swarm
}

// Stores is a [BlobStore] with the blobs of the OS image cache and of the bundle store.
type Stores struct {
	Images  *image.BlobStore
	Bundles interface{ Caches() []*image.BlobStore }
}

// holder returns the cache that has most of a blob.
func (s Stores) holder(blob v1.Hash) *image.BlobStore {
	best := s.Images
	most := int64(0)
	for _, cache := range append(s.Bundles.Caches(), s.Images) {
		ranges, _, _ := cache.Ranges(blob) // none after an error
		var held int64
		for _, r := range ranges {
			held += r.To - r.From
		}
		if held > most {
			best = cache
			most = held
		}
	}
	return best
}

// Ranges implements [BlobStore].
func (s Stores) Ranges(blob v1.Hash) ([]image.Range, int64, error) {
	return s.holder(blob).Ranges(blob)
}

// ReadAt implements [BlobStore].
func (s Stores) ReadAt(blob v1.Hash, p []byte, off int64) (int, error) {
	return s.holder(blob).ReadAt(blob, p, off)
}

// Signatures implements [BlobStore].
func (s Stores) Signatures(signed v1.Hash) ([]byte, error) {
	for _, cache := range s.Bundles.Caches() {
		if raw, err := cache.Signatures(signed); !errors.Is(err, fs.ErrNotExist) {
			return raw, err
		}
	}
	return s.Images.Signatures(signed)
}
