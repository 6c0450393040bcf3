package remote

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/relay"
)

// CheckDuplicates returns [ErrConflict] if two machines have the identity of one of a site's nodes. summary is the
// site's latest, or zero.
func (cfg Config) CheckDuplicates(ctx context.Context, site api.Site, presence Presence, summary api.Summary) error {
	machines, _ := presence.Machines(site)
	var masterSources []netip.Addr
	var workers []relay.Machine
	for _, m := range machines {
		switch id := m.ID.String(); {
		case !isMember(site, id):
		case m.Duplicate.IsValid():
			return duplicateError(site, m, m.Duplicate.String())
		case isMaster(site, id):
			masterSources = append(masterSources, m.Source)
		default:
			workers = append(workers, m)
		}
	}
	// A relay sees only the copy of a worker, because workers register only while they see no master. A worker that is
	// cut off somewhere else, while a master sees all nodes, is that copy.
	if !summary.IsMaster || summary.Ready < summary.Nodes {
		return nil
	}
	workers = slices.DeleteFunc(workers, func(m relay.Machine) bool { return slices.Contains(masterSources, m.Source) })
	ctx, cancel := context.WithTimeout(ctx, masterDialTimeout)
	defer cancel()
	for _, m := range workers[:min(len(workers), maxClaimants)] {
		client, closeClient := cfg.statusClient(site, m)
		own, err := api.Call(ctx, client, api.GetSummary, nil)
		closeClient()
		if err == nil && summary.Quorum && !own.Quorum {
			return duplicateError(site, m, "the site")
		}
	}
	return nil
}

// duplicateTimeout limits the question to the relays for a master that is reached directly. A LAN must work without them.
const duplicateTimeout = 2 * time.Second

// refuseDuplicate returns [ErrConflict] if a relay sees two machines with the identity of the connected master, because
// a change or a secret might reach only the copy. A conflict never prevents the withdrawal of a key.
func (c *Connection) refuseDuplicate(ctx context.Context, route string) error {
	if route == api.RemoveUser.Route || route == api.Revoke.Route {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.ensureConnected(ctx); err != nil {
		return err
	}
	site, err := c.siteFile()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, duplicateTimeout)
	defer cancel()
	if m := c.relays.listing(ctx, usedRelays(site), c.current); m.Duplicate.IsValid() {
		return duplicateError(site, m, m.Duplicate.String())
	}
	return nil
}

func duplicateError(site api.Site, m relay.Machine, otherPlace string) error {
	name := m.ID.String()
	if i := slices.IndexFunc(site.Members, func(member api.SiteMember) bool { return member.ID == name }); i >= 0 {
		name = site.Members[i].Hostname
	}
	return refusedError("%w: two machines have the identity of %.64s, at %s and at %s. A disk or VM was cloned. "+
		"Reset the copy, or if it is not yours, revoke the node", ErrConflict, name, m.Source, otherPlace)
}
