package network

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

const dnsPort = 53

// DNSController serves the site's DNS names on this node's mesh address as the machine's resolver, if p2p.dns is set.
type DNSController struct {
	controller.Env

	Mesh      interface{ Address() netip.Addr }
	NetworkID string
	Enabled   bool // p2p.dns

	server     *vpn.DNS
	listenAddr netip.Addr
}

// Reconcile implements [controller.Reconciler].
func (c *DNSController) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	address := s.State.Addresses[s.Self]
	if !c.Enabled || !address.IsValid() || c.Mesh.Address() != address {
		return controller.Result{}, c.stop(ctx)
	}
	zone, err := c.zone(s)
	if err != nil {
		return controller.Result{}, err
	}
	if c.server != nil && c.listenAddr != address { // a recovery may have changed this node's address
		if err := c.Close(); err != nil {
			return controller.Result{}, err
		}
	}
	if c.server == nil {
		if c.server, err = vpn.ServeDNS([]netip.AddrPort{netip.AddrPortFrom(address, dnsPort)}, c.Log); err != nil {
			return controller.Result{}, err
		}
		c.listenAddr = address
	}
	c.server.SetZone(zone)
	upstreams, err := vpn.Resolver{}.Use(ctx, address, c.NetworkID+"."+vpn.Suffix)
	if err != nil {
		return controller.Result{}, err
	}
	c.server.SetUpstreams(upstreams)
	return controller.Result{}, nil
}

// stop restores the machine's resolver and stops the server once the mesh address is gone, as after the node has left
// its site.
func (c *DNSController) stop(ctx context.Context) error {
	if c.server == nil {
		return nil
	}
	if err := (vpn.Resolver{}).Restore(ctx); err != nil {
		return err
	}
	return c.Close()
}

// Close stops the DNS server. It does not restore the machine's resolver; [vpn.Resolver.Restore] does.
func (c *DNSController) Close() error {
	if c.server == nil {
		return nil
	}
	server := c.server
	c.server = nil
	return server.Close()
}

// zone returns the members' names and the user-defined records.
func (c *DNSController) zone(s *site.Snapshot) (vpn.Zone, error) {
	zone := vpn.Zone{}
	for _, member := range s.State.Members {
		if at, ok := s.State.Addresses[member.ID]; ok && s.State.Names[member.ID] != "" && !member.Removed {
			zone.Set(c.NetworkID, s.State.Names[member.ID], at)
		}
	}
	records, err := DNSRecords(s.View)
	for _, r := range records {
		zone.Set(c.NetworkID, r.Name, r.Addresses...)
	}
	return zone, err
}

// DNSRecords returns the user-defined DNS records.
func DNSRecords(view decisions.View) ([]api.DNSRecord, error) {
	all := []api.DNSRecord{}
	for _, e := range view.List(roles.PrefixDNS) {
		record, err := roles.Decode[roles.DNS](e)
		if err != nil {
			return nil, err
		}
		row := api.DNSRecord{Name: strings.TrimPrefix(e.Key, roles.PrefixDNS)}
		for _, text := range append(record.Value.A, record.Value.AAAA...) {
			address, err := netip.ParseAddr(text)
			if err != nil {
				return nil, fmt.Errorf("read %s: %w", e.Key, err)
			}
			row.Addresses = append(row.Addresses, address)
		}
		all = append(all, row)
	}
	return all, nil
}
