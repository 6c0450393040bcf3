package client

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
)

// discoverTimeout is how long one search lasts: searchDelay, and then three mDNS queries.
const discoverTimeout = 4 * time.Second

// WithPins returns the saved site of the same name, but with site's token, or site itself if there is none. Unless
// replace is set, it fails with [ErrNameTaken] if the saved one is unreadable or has never had that token.
func (cfg Config) WithPins(site api.Site, replace bool) (api.Site, error) {
	old, err := cfg.Site(site.Name)
	switch {
	case old.Key == site.Key || slices.Contains(old.FormerKeys, site.Key):
		old.Key = site.Key
		old.MDNSLabel = site.MDNSLabel
		return old, nil
	case errors.Is(err, ErrNoSite) || replace:
		return Without(site, old.Revoked...), nil
	}
	return api.Site{}, fmt.Errorf("%s: %w", site.Name, ErrNameTaken)
}

// Discover is like [Config.Contact], but also calls the machines that respond to mDNS or, if there are addresses
// (HOST:PORT), those machines and their masters. It saves nothing, and sends only status requests.
func (cfg Config) Discover(ctx context.Context, site api.Site, addresses []string) (Contact, error) {
	claims, hasUnproved, err := cfg.searchClaims(ctx, site, addresses)
	if len(addresses) > 0 && len(claims) > 0 && !slices.ContainsFunc(claims, Claim.IsFromMaster) {
		for _, n := range claims[0].nodes {
			if n.Role.IsMaster() && len(n.LANAddresses) > 0 {
				addresses = append(addresses, netip.AddrPortFrom(n.LANAddresses[0], address.DefaultPort).String())
			}
		}
		claims, hasUnproved, err = cfg.searchClaims(ctx, site, addresses)
	}
	if err != nil {
		return Contact{}, err
	}
	presence, err := cfg.Presence(ctx, site)
	if err != nil {
		return Contact{}, err
	}
	contact := cfg.Contact(ctx, site, presence)
	for _, claim := range claims {
		if !slices.ContainsFunc(contact.Claims, func(c Claim) bool { return c.ID == claim.ID }) {
			contact.Claims = append(contact.Claims, claim)
		}
	}
	contact.Claims = rankClaims(site, contact.Claims)
	contact.HasUnproved = hasUnproved
	return contact, nil
}

// searchClaims returns the claims of the machines that one search finds, and whether it has found any other.
func (cfg Config) searchClaims(ctx context.Context, site api.Site, addresses []string) ([]Claim, bool, error) {
	key, err := cfg.Key()
	if err != nil {
		return nil, false, err
	}
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: key, MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusUnknown },
	})
	if err != nil {
		return nil, false, err
	}
	defer host.Close()
	search := newSearch(host.Paths(), site, nil)
	search.findsAll = true
	if len(addresses) > 0 {
		search.label = ""
		search.nodes = []node{{SiteMember: api.SiteMember{Addresses: addresses}}}
	}
	searchCtx, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	found := map[peer.ID]string{}
	for seen := range search.start(searchCtx) {
		if !slices.Contains(site.Revoked, seen.ID.String()) {
			found[seen.ID] = seen.hostPort
		}
	}
	claims := make([]Claim, len(found))
	var calls errgroup.Group
	calls.SetLimit(maxProbes)
	for i, id := range slices.Sorted(maps.Keys(found)) {
		calls.Go(func() error {
			claims[i] = cfg.claimAt(ctx, site, id, found[id])
			return ctx.Err()
		})
	}
	err = calls.Wait()
	claims = slices.DeleteFunc(claims, func(c Claim) bool { return c.ID == "" })
	return claims, len(claims) < len(found), err
}

// claimAt is [Config.claim] for a machine at a known address.
func (cfg Config) claimAt(ctx context.Context, site api.Site, id peer.ID, hostPort string) Claim {
	candidate := site
	candidate.Members = []api.SiteMember{{ID: id.String(), Addresses: []string{hostPort}}}
	claim := cfg.claim(ctx, candidate, relay.Machine{ID: id})
	hasToken := token.SiteKey(site.Key).Verify(id.String(), claim.Summary.Site, claim.Summary.Proof)
	if !hasToken && !isMember(site, id.String()) {
		return Claim{}
	}
	assignAddress(claim.File.Members, id.String(), hostPort) // it may be a forwarded port
	return claim
}

// Forget removes a site's file and its Kubernetes credential, if they exist.
func (cfg Config) Forget(name string) error {
	file, err := cfg.Path(SiteFile(name))
	if err != nil {
		return err
	}
	for _, path := range []string{cfg.credentialPath(name), file} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
