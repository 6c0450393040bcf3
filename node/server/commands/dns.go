package commands

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// DNS lists the user-defined DNS records.
func (c *Commands) DNS(context.Context, api.Empty) ([]api.DNSRecord, error) {
	return network.DNSRecords(c.Ledger.View())
}

// maxDNSRecords limits the user-defined records. Otherwise a stolen operator key could fill the ledger and block all
// writes, including the key's removal.
const maxDNSRecords = 2000

// SetDNS sets the addresses of a name in the mesh. It warns if this node does not use the mesh's DNS.
func (c *Commands) SetDNS(ctx context.Context, req api.DNSRequest) (warnings []string, err error) {
	s, err := c.requireMaster("set a DNS record")
	if err != nil {
		return nil, err
	}
	if !roles.IsDNSName(strings.ToLower(req.Name)) { // report a usage error, not a refusal by the ledger
		return nil, api.UsageError(fmt.Errorf("%q is not a DNS name. Use dot-separated labels of letters, digits and "+
			"inner hyphens, at most 253 characters in total. The first label may be *", req.Name))
	}
	var record roles.DNS
	for _, text := range req.Addresses {
		address, err := netip.ParseAddr(text)
		if err != nil {
			return nil, api.UsageError(fmt.Errorf("%q is not an IP address", text))
		}
		if address.Is4() {
			record.A = append(record.A, address.String())
		} else {
			record.AAAA = append(record.AAAA, address.String())
		}
	}
	if len(req.Addresses) == 0 {
		return nil, api.UsageError(errors.New("a DNS record needs at least one address"))
	}
	value, err := roles.EncodeRecord(record)
	if err != nil {
		return nil, err
	}
	key := roles.DNSKey(strings.ToLower(req.Name))
	if s.View.IndexOf(key) == 0 && len(s.View.List(roles.PrefixDNS)) >= maxDNSRecords {
		return nil, fmt.Errorf("%w: the site has reached its limit of %d DNS records. Remove one with `muster site dns remove`",
			api.ErrRefused, maxDNSRecords)
	}
	if err := c.propose(ctx, decisions.Txn{}.If(key, s.View.IndexOf(key)).Set(key, value)); err != nil {
		return nil, fmt.Errorf("set DNS record %s: %w", req.Name, err)
	}
	if !c.ConfigReader.Current.P2P.DNS {
		warnings = append(warnings, "This node cannot resolve the name yet, because it does not use the mesh DNS. "+
			"Set `p2p.dns: true` in its configuration.")
	}
	return warnings, nil
}

// RemoveDNS deletes a DNS record.
func (c *Commands) RemoveDNS(ctx context.Context, name string) (api.Empty, error) {
	s, err := c.requireMaster("remove a DNS record")
	if err != nil {
		return nil, err
	}
	key := roles.DNSKey(strings.ToLower(name))
	index := s.View.IndexOf(key)
	if index == 0 {
		return nil, api.UsageError(fmt.Errorf("there is no DNS record %s; see `muster site dns list`", name))
	}
	if err := c.propose(ctx, decisions.Txn{}.If(key, index).Delete(key)); err != nil {
		return nil, fmt.Errorf("remove DNS record %s: %w", name, err)
	}
	return nil, nil
}
