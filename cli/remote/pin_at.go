package remote

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
)

// PinAt is [Config.Pin] for machines that the caller has created itself, at known addresses. It pins the members that
// the first master reports, if that master is pinned already or proves that it has the site's token. It fails with
// [api.ErrNoAgent] if there is no such master.
func (cfg Config) PinAt(ctx context.Context, name string, addresses []netip.AddrPort) error {
	site, err := cfg.Site(name)
	if err != nil {
		return err
	}
	key, err := cfg.Key()
	if err != nil {
		return err
	}
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: key, MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusUnknown },
	})
	if err != nil {
		return err
	}
	defer host.Close()
	for _, at := range addresses {
		found, err := identify(ctx, host, at)
		if err != nil {
			continue
		}
		id := found.String()
		candidate := site
		candidate.Members = []api.SiteMember{{ID: id, Addresses: []string{at.String()}}}
		claim := cfg.claim(ctx, candidate, relay.Machine{ID: found})
		hasToken := token.SiteKey(site.Key).Verify(id, claim.Summary.Site, claim.Summary.Proof)
		if claim.IsFromMaster() && (hasToken || isMaster(site, id)) {
			return cfg.Pin(Contact{Claims: []Claim{claim}, site: site})
		}
	}
	return fmt.Errorf("%w: no master of the site has responded yet", api.ErrNoAgent)
}

// identify returns the ID of the machine at an address.
func identify(ctx context.Context, host *p2p.Host, at netip.AddrPort) (peer.ID, error) {
	addr, err := address.ParseBootstrap(at.String())
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	info, err := host.Paths().Probe(ctx, addr)
	return info.ID, err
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
