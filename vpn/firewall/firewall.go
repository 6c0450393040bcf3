// Package firewall separates a cluster that runs on the mesh from the networks around its nodes.
//
// A node forwards packets and accepts each of its addresses on every interface. Without a firewall, any host on its LAN
// can therefore reach all pods by adding a route.
//
// The rules are in the nftables table "inet muster", which outlives the agent. They name what is private instead of
// listing open ports, so whatever else is addressed to the node passes. A packet must pass every table, so they neither
// weaken another firewall nor depend on its order.
package firewall

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
)

// Config determines the rules.
type Config struct {
	// Pods, Services and Mesh are the site's ranges. They are all zero if the cluster runs on the LAN, and then only
	// SeparatesLANs has an effect.
	Pods, Services, Mesh netip.Prefix
	// Masters are the mesh addresses of the masters.
	Masters []netip.Addr
	// Local are the node's addresses outside the site. They stay usable on a LAN that overlaps a range.
	Local []netip.Addr
	// Trusted are the networks to which the rules do not apply.
	Trusted []netip.Prefix
	// PrivateAPI refuses connections to the Kubernetes API from outside the site.
	PrivateAPI bool
	// SeparatesLANs stops the node from routing between interfaces that are not the site's.
	SeparatesLANs bool
	// Bridges are the names of the node's bridges. The ports of each form one LAN.
	Bridges []string
	// VIP is the site's virtual IP, and VIPLink names the interface on which the node would hold it. VIPLink is empty if
	// there is no such address or interface.
	VIP     netip.Addr
	VIPLink string
}

// TrustsAll reports whether the rules would let every packet pass.
func (c Config) TrustsAll() bool {
	trusts := func(family netip.Addr) bool { return slices.Contains(c.Trusted, netip.PrefixFrom(family, 0)) }
	return trusts(netip.IPv4Unspecified()) && trusts(netip.IPv6Unspecified())
}

func (c Config) ranges() []netip.Prefix { return []netip.Prefix{c.Pods, c.Services, c.Mesh} }

func (c Config) localIn(r netip.Prefix) []netip.Addr {
	all := slices.DeleteFunc(slices.Clone(c.Local), func(a netip.Addr) bool { return !r.Contains(a) })
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

var table = &nftables.Table{Family: nftables.TableFamilyINet, Name: "muster"}

// Table maintains the rules in the kernel. The zero value is ready to use. It is not safe for concurrent use.
type Table struct {
	applied []chain
	// installed is what the kernel made of applied. It fills in defaults, so the two cannot be compared.
	installed contents
}

// Apply installs the rules in one transaction, unless the kernel still has them from the previous call. It reports
// whether something else had changed or removed them.
func (t *Table) Apply(c Config) (repaired bool, _ error) {
	conn, err := connect()
	if err != nil {
		return false, err
	}
	defer disconnect(conn)
	chains := c.chains()
	if reflect.DeepEqual(chains, t.applied) {
		if current, err := read(conn, chains); err == nil && reflect.DeepEqual(current, t.installed) {
			return false, nil
		}
		repaired = true
	}
	if err := write(conn, chains); err != nil {
		return false, fmt.Errorf("write the nftables table: %w", err)
	}
	if t.installed, err = read(conn, chains); err != nil {
		return false, fmt.Errorf("read back the nftables table: %w", err)
	}
	t.applied = chains
	return repaired, nil
}

// Remove deletes the rules, also those of another process.
func (t *Table) Remove() error {
	*t = Table{}
	conn, err := connect()
	if err != nil {
		return nil // the kernel has no nftables
	}
	defer disconnect(conn)
	if _, err := conn.ListTableOfFamily(table.Name, table.Family); err != nil {
		return nil // there is no table
	}
	conn.DelTable(table)
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("remove the firewall: %w", err)
	}
	return nil
}

const (
	// timeout ends the wait for acknowledgements, of which the kernel omits some if it refuses a whole transaction.
	timeout = 30 * time.Second
	// bufferSize, in bytes, fits a transaction with a thousand trusted networks, and its acknowledgements.
	bufferSize = 8 << 20
)

func connect() (*nftables.Conn, error) {
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(func(c *netlink.Conn) error {
		return errors.Join(c.SetDeadline(time.Now().Add(timeout)), c.SetReadBuffer(bufferSize), c.SetWriteBuffer(bufferSize))
	}))
	if err != nil {
		return nil, fmt.Errorf("connect to nftables: %w", err)
	}
	return conn, nil
}

func disconnect(conn *nftables.Conn) { _ = conn.CloseLasting() } // nothing is buffered

// write replaces the table.
func write(conn *nftables.Conn, chains []chain) error {
	conn.AddTable(table) // so that deleting it never fails
	conn.DelTable(table)
	conn.AddTable(table)
	for _, c := range chains {
		added := &nftables.Chain{Table: table, Name: c.name}
		if c.hook != nil {
			added.Type = nftables.ChainTypeFilter
			added.Hooknum = c.hook
			added.Priority = &c.priority
		}
		conn.AddChain(added)
		for _, r := range c.rules {
			conn.AddRule(&nftables.Rule{Table: table, Chain: added, Exprs: r})
		}
	}
	return conn.Flush()
}

// contents is the table as the kernel describes it, without counters.
type contents struct {
	table  *nftables.Table // has the number of chains, and the flag "dormant"
	chains []*nftables.Chain
	rules  []rule
}

// read returns the table's contents. It fails if one of the chains is missing, or has another number of rules.
func read(conn *nftables.Conn, chains []chain) (all contents, err error) {
	if all.table, err = conn.ListTableOfFamily(table.Name, table.Family); err != nil {
		return contents{}, err
	}
	for _, c := range chains {
		found, err := conn.ListChain(table, c.name)
		if err != nil {
			return contents{}, err
		}
		rules, err := conn.GetRules(table, found)
		if err != nil {
			return contents{}, err
		}
		if len(rules) != len(c.rules) {
			return contents{}, fmt.Errorf("chain %s has %d rules instead of %d", c.name, len(rules), len(c.rules))
		}
		all.chains = append(all.chains, found)
		for _, r := range rules {
			all.rules = append(all.rules, slices.DeleteFunc(r.Exprs, isCounter))
		}
	}
	return all, nil
}

func isCounter(e expr.Any) bool {
	_, is := e.(*expr.Counter)
	return is
}
