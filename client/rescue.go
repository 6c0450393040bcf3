package client

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/relay"
)

// Rescue is a member of a site whose rescue key is registered with a relay. That key is not encrypted on the machine's
// disk, so it is used only on request, and never for the site's API.
type Rescue struct {
	Member api.SiteMember
	relay.Machine
}

// Rescues returns the members of a site that the relays list as being in rescue mode.
func (p Presence) Rescues(site api.Site) (all []Rescue) {
	for _, n := range nodesOf(site) {
		for _, spec := range site.Relays {
			if m, found := relay.FindRescue(p[spec].machines, n.id); found && m.Error == "" {
				all = append(all, Rescue{n.SiteMember, m})
				break
			}
		}
	}
	return all
}

// Sources returns the addresses from which a site's agents connect, according to the relays.
func (p Presence) Sources(site api.Site) (all []netip.Addr) {
	machines, _ := p.Machines(site)
	for _, m := range machines {
		if isMember(site, m.ID.String()) && !slices.Contains(all, m.Source) {
			all = append(all, m.Source)
		}
	}
	return all
}

// FindRescue returns the machine in rescue mode that has the given host name or ID.
func (p Presence) FindRescue(site api.Site, node string) (Rescue, error) {
	isOther := func(m api.SiteMember) bool { return m.Hostname != node && m.ID != node }
	site.Members = slices.DeleteFunc(slices.Clone(site.Members), isOther)
	if len(site.Members) != 1 {
		return Rescue{}, api.UsageError(fmt.Errorf("%d nodes of site %s are named %.64q; use a name or ID from `muster nodes`",
			len(site.Members), site.Name, node))
	}
	if found := p.Rescues(site); len(found) > 0 {
		return found[0], nil
	}
	return Rescue{}, fmt.Errorf("no relay lists %s as being in rescue mode. It may be off, or not accept this key", node)
}

// RescueConnection returns a connection to a machine's rescue service.
func (cfg Config) RescueConnection(site api.Site, r Rescue) *Connection {
	member := api.SiteMember{ID: r.ID.String(), Hostname: r.Member.Hostname}
	candidate := api.Site{Relays: site.Relays, Members: []api.SiteMember{member}}
	return &Connection{config: cfg, site: site.Name, node: member.Hostname, candidate: &candidate}
}

// RescueStatus asks a machine why it is in rescue mode.
func (cfg Config) RescueStatus(ctx context.Context, site api.Site, r Rescue) (api.Rescue, error) {
	ctx, cancel := context.WithTimeout(ctx, nodeDialTimeout)
	defer cancel()
	connection := cfg.RescueConnection(site, r)
	defer connection.Close()
	client := connection.Client()
	defer client.Close()
	return api.Call(ctx, client, api.GetRescue, nil)
}

// OpenSSH opens a tunnel to the node's SSH server. If the node refuses, the first read fails.
func (c *Connection) OpenSSH(ctx context.Context) (p2p.HalfCloseConn, error) {
	return c.open(ctx, api.SSHProtocol)
}
