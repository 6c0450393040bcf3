package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
)

const (
	// masterDialTimeout is how long to wait for a master before falling back to workers, which have less information.
	masterDialTimeout = 8 * time.Second
	// nodeDialTimeout is the timeout for a specific node, which may be reachable only through a relay.
	nodeDialTimeout = 25 * time.Second
	// maxParallelDials limits concurrent dials. maxRelays limits the relays tried for one node.
	maxParallelDials, maxRelays = 8, 3
	// maxPendingDials limits the requests that may wait for a connection.
	maxPendingDials = 16
)

// Connection is a connection to a site, or to one of its nodes. It connects on first use and reconnects after a
// failure.
type Connection struct {
	config      Config
	site, node  string
	mastersOnly bool // never fall back to a worker
	// masterConn carries the requests that only a master may answer. It is nil unless the connection can fall back to a
	// worker.
	masterConn *Connection
	// pinned holds the IDs of the site's nodes, which are the only peers that are accepted. The client has no network
	// token with which it could authenticate others.
	pinned atomic.Pointer[map[peer.ID]bool]
	// candidate replaces the site file, for requests that carry no secret. Nothing is then checked or saved.
	candidate *api.Site
	// browse replaces [multicast.Browse] in tests.
	browse browseFunc

	dials atomic.Int32

	mu         sync.Mutex
	host       *p2p.Host
	relays     *relayDialer
	current    peer.ID
	answer     answer  // the last one of current
	reported   peer.ID // the node that connectReported found, which need not be pinned
	lastFailed peer.ID // the node that last failed to respond
	// inspection is the last one before a change. hasCleared is set once one has let a change pass.
	inspection  Inspection
	inspectedAt time.Time
	hasCleared  bool
}

// Connection returns a connection to a site. If node is a host name or ID, that node gets every request. If node is "",
// a master does. While no master responds, a worker gets the requests for which [api.Route.WorkerCanServe] is true, and
// the others fail with [api.ErrNoAgent].
func (cfg Config) Connection(site, node string) *Connection {
	c := &Connection{config: cfg, site: site, node: node}
	if node == "" {
		c.masterConn = cfg.MasterConnection(site)
	}
	return c
}

// MasterConnection returns a connection to any reachable master. Workers run no API server.
func (cfg Config) MasterConnection(site string) *Connection {
	return &Connection{config: cfg, site: site, mastersOnly: true}
}

// Client returns an API client that uses the connection.
func (c *Connection) Client() *api.Client {
	name := "site " + c.site
	if c.node != "" {
		name = c.node + " of " + name
	}
	client := api.NewRemoteClient(c.dial, name)
	client.Site = c.site
	if c.candidate == nil {
		client.BeforeChange = c.beforeChange
	}
	if c.masterConn != nil {
		client.Masters = c.masterConn.Client()
	}
	return client
}

// Close closes the connection.
func (c *Connection) Close() (err error) {
	if c.masterConn != nil {
		err = c.masterConn.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.host == nil {
		return err
	}
	err = errors.Join(err, c.host.Close())
	c.host = nil
	return err
}

func (c *Connection) dial(ctx context.Context) (net.Conn, error) { return c.open(ctx, api.Protocol) }

func (c *Connection) open(ctx context.Context, proto protocol.ID) (p2p.HalfCloseConn, error) {
	// Limit the waiting requests: an abandoned request leaves its dial running, and the web UI keeps polling for as
	// long as it is open.
	defer c.dials.Add(-1)
	if c.dials.Add(1) > maxPendingDials {
		return nil, fmt.Errorf("%w: earlier connection attempts are still pending", api.ErrNoAgent)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.ensureConnected(ctx); err != nil {
		return nil, err
	}
	if proto == api.KubernetesProtocol { // kubectl sends Secrets
		if err := c.clear(ctx); err != nil {
			return nil, err
		}
	}
	return openStream(ctx, c.host, c.current, proto)
}

// ensureConnected requires c.mu.
func (c *Connection) ensureConnected(ctx context.Context) error {
	if c.host != nil && c.host.IsConnected(c.current) {
		return nil
	}
	return c.connect(ctx)
}

func openStream(ctx context.Context, host *p2p.Host, id peer.ID, proto protocol.ID) (p2p.HalfCloseConn, error) {
	s, err := host.Open(ctx, id, proto)
	if err != nil {
		return nil, err
	}
	return p2p.NewStreamConn(s), nil
}

// markFailed makes the next request prefer a node other than id.
func (c *Connection) markFailed(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current.String() == id {
		c.current, c.lastFailed = "", c.current
	}
}

// connect connects to a reachable node.
func (c *Connection) connect(ctx context.Context) error {
	site, err := c.siteFile()
	if err != nil {
		return err
	}
	err = c.connectTo(ctx, site)
	// A request that was cleared for a pinned node must not reach another with the same name.
	resolvesName := c.node != "" && c.candidate == nil && !c.hasCleared
	if resolvesName && err == nil {
		err = c.checkName(ctx)
	}
	switch {
	case resolvesName && !c.config.IsFleet():
		if errors.Is(err, ErrUnknownNode) || errors.Is(err, api.ErrNoAgent) {
			return c.connectReported(ctx, site, err)
		}
	case errors.Is(err, ErrUnknownNode):
		return fmt.Errorf("%w. If it is new, run `%s`", err, c.config.AcceptCommand(c.site))
	}
	return err
}

// connectTo connects to one of the members that site lists.
func (c *Connection) connectTo(ctx context.Context, site api.Site) error {
	nodes := nodesOf(site)
	pinned := map[peer.ID]bool{}
	for _, n := range nodes {
		pinned[n.id] = true
	}
	c.pinned.Store(&pinned)
	if c.host == nil {
		key, err := c.config.Key()
		if err != nil {
			return err
		}
		c.relays = &relayDialer{client: newRelayClient(key)}
		c.host, err = p2p.NewHost(p2p.HostConfig{Identity: key, MembershipStatus: c.membershipStatus, RelayDialer: c.relays})
		if err != nil {
			return err
		}
	}
	ctx, end := c.relays.begin(ctx)
	defer end()
	search := newSearch(c.host.Paths(), site, c.browse)
	found, err := c.find(ctx, site, search)
	if c.candidate == nil {
		c.config.rememberAddresses(site, search.results())
	}
	if errors.Is(err, api.ErrNoAgent) && c.candidate == nil && c.relays.reportsAbsence() {
		return fmt.Errorf("%w: no master is connected to a relay. Check the site's power and uplink", api.ErrNoAgent)
	}
	if tried := search.describe(); tried != "" && errors.Is(err, api.ErrNoAgent) {
		err = fmt.Errorf("%w. %s", err, tried)
	}
	if results, refused := c.relays.describe(); len(results) > 0 && errors.Is(err, api.ErrNoAgent) {
		if refused { // only now, because a relay may lie while another path works
			return refusedError("%w. %s", c.notAuthorizedError(), strings.Join(results, ". "))
		}
		err = fmt.Errorf("%w. %s", err, strings.Join(results, ". "))
	}
	hasWorker := slices.ContainsFunc(nodes, func(n node) bool { return !n.Master })
	if c.mastersOnly && hasWorker && errors.Is(err, api.ErrNoAgent) {
		return fmt.Errorf("%w. This request needs a master. If another node is the master now, run "+
			"`%s`", err, c.config.ReplaceCommand(c.site))
	}
	if err != nil {
		return err
	}
	chosen := answer{node: found}
	if found.Master && c.node == "" {
		chosen = c.bestMaster(ctx, site, found, search)
	}
	// The connection may break between the inspection and the request that it has cleared.
	if c.hasCleared && c.mastersOnly {
		if err := c.config.checkSpeaksFor(site, chosen); err != nil {
			c.host.Disconnect(chosen.id)
			return err
		}
	}
	c.current = chosen.id
	c.answer = chosen
	c.inspectedAt = time.Time{}
	if c.candidate == nil {
		c.config.recordHints(c.site, chosen)
	}
	return nil
}

func (c *Connection) siteFile() (api.Site, error) {
	if c.candidate != nil {
		return *c.candidate, nil
	}
	return c.config.PinnedSite(c.site)
}

func (c *Connection) membershipStatus(id peer.ID) identity.MembershipStatus {
	if (*c.pinned.Load())[id] {
		return identity.StatusMember
	}
	return identity.StatusUnknown
}

// find connects to the requested node, or else to the first node that responds, preferring masters.
func (c *Connection) find(ctx context.Context, site api.Site, search *search) (node, error) {
	nodes := nodesOf(site)
	if c.node != "" {
		named, err := FindNode(site, c.node)
		if err != nil {
			return node{}, err
		}
		i := slices.IndexFunc(nodes, func(n node) bool { return n.ID == named.ID })
		// From outside the site, a worker is reachable only through a master that is registered with a relay.
		gateways := slices.DeleteFunc(slices.Clone(nodes), func(n node) bool {
			return !n.Master || len(n.calls) == 0 || n.id == nodes[i].id
		})
		return c.dialFirst(ctx, nodeDialTimeout, []node{nodes[i].withRelays(nodes)}, gateways, search)
	}
	var masters, others, rest []node
	for _, n := range nodes {
		switch {
		case !n.Master:
			rest = append(rest, n)
		case n.id == c.lastFailed:
			others = append(others, n.withRelays(nodes))
		default:
			masters = append(masters, n.withRelays(nodes))
		}
	}
	all := [][]node{masters, others}
	if !c.mastersOnly { // a worker with a hand-written DNS name sorts first, so it is included
		all = slices.AppendSeq(all, slices.Chunk(rest[:min(len(rest), 2*maxParallelDials)], maxParallelDials))
	}
	var tried []node
	for _, group := range all {
		if len(group) == 0 {
			continue
		}
		if found, err := c.dialFirst(ctx, masterDialTimeout, group, nil, search); !errors.Is(err, api.ErrNoAgent) {
			return found, err
		}
		tried = append(tried, group...)
	}
	if len(tried) == 0 {
		return node{}, fmt.Errorf("%w: the site file lists no master", api.ErrNoAgent)
	}
	return node{}, unreachableError(tried)
}

// ErrUnknownNode means that a site file pins no node with a name or an ID.
var ErrUnknownNode = errors.New("unknown node")

// FindNode returns the pinned node with a host name or an ID. Every error is a usage error.
func FindNode(site api.Site, name string) (api.SiteMember, error) {
	_, isID := identity.Parse(name) // a node could take another's ID as its host name
	matches := slices.DeleteFunc(nodesOf(site), func(n node) bool { return n.ID != name && (isID || n.Hostname != name) })
	switch len(matches) {
	case 0:
		return api.SiteMember{}, api.UsageError(fmt.Errorf("%w %.64q; the site has %s",
			ErrUnknownNode, name, cmp.Or(describeNodes(nodesOf(site)), "none")))
	case 1:
		return matches[0].SiteMember, nil
	}
	// Until the coordinator has assigned a name to a new member, it is listed under the one that it reports.
	return api.SiteMember{}, api.UsageError(fmt.Errorf("more than one node is named %.64q. Use the node's ID", name))
}

func unreachableError(nodes []node) error {
	return fmt.Errorf("%w on %s", api.ErrNoAgent, describeNodes(nodes))
}

// dialFirst dials nodes concurrently and keeps the first connection that succeeds. It dials them at their listed
// addresses, through the site's relays, through each of gateways that responds, and wherever search finds them.
func (c *Connection) dialFirst(
	ctx context.Context, timeout time.Duration, nodes, gateways []node, search *search,
) (found node, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type result struct {
		node
		err error
	}
	results, pending := make(chan result), 0
	dial := func(n node, addrs []multiaddr.Multiaddr) {
		pending++
		go func() { results <- result{n, c.host.Connect(ctx, peer.AddrInfo{ID: n.id, Addrs: addrs})} }()
	}
	for _, n := range slices.Concat(nodes, gateways) {
		dial(n, slices.Concat(n.addrs, n.calls))
	}
	searchCtx, stopSearch := context.WithCancel(ctx)
	defer stopSearch()
	discovered, relays, refused := search.start(searchCtx), 0, false
	for pending > 0 || discovered != nil { // wait for every dial and for the search, so that no goroutine leaks
		select {
		case seen, ok := <-discovered:
			switch i := slices.IndexFunc(nodes, func(n node) bool { return n.id == seen.ID }); {
			case !ok:
				discovered = nil
			case i >= 0:
				dial(nodes[i], seen.Addrs)
			case relays < maxRelays:
				relays++
				for _, n := range nodes {
					dial(n, circuitsVia(seen.ID, seen.Addrs))
				}
			}
		case res := <-results:
			pending--
			switch {
			case errors.Is(res.err, p2p.ErrClosedByPeer):
				refused = true
			case res.err != nil:
			case slices.ContainsFunc(gateways, func(n node) bool { return n.id == res.id }):
				// Only now, because libp2p tries a peer's circuits one at a time and waits 5 s for each dead gateway.
				// The circuit uses the existing connection, and a call address exempts it from the dial delay.
				for _, n := range nodes {
					dial(n, circuitsVia(res.id, res.calls[:1]))
				}
			case found.id == "":
				found = res.node
				cancel()
			case res.id != found.id:
				c.host.Disconnect(res.id)
			}
			if refused && pending == 0 {
				stopSearch()
			}
		}
	}
	switch {
	case found.id != "":
		return found, nil
	case refused:
		return node{}, &api.ExitError{Code: api.ExitRefused, Err: c.notAuthorizedError()}
	}
	return node{}, unreachableError(nodes)
}

func (c *Connection) notAuthorizedError() error {
	return fmt.Errorf("this machine's key is not authorized: it was never enrolled, or was removed. An admin, or root on "+
		"a master, can enrol it with `muster user add %s --name NAME --role ROLE`", c.host.ID())
}

// node is a member of the site with its dial addresses.
type node struct {
	api.SiteMember
	id    peer.ID
	addrs []multiaddr.Multiaddr
	calls []multiaddr.Multiaddr // through the site's relays
}

// nodesOf returns the members of a site: first those with a DNS name, then masters, then the rest.
func nodesOf(site api.Site) (all []node) {
	calls := relay.Addrs(usedRelays(site))
	for _, m := range site.Members {
		id, ok := identity.Parse(m.ID)
		if !ok {
			continue
		}
		n := node{SiteMember: m, id: id, calls: calls}
		for _, hostPort := range m.Addresses {
			if addr, err := address.ParseBootstrap(hostPort); err == nil {
				n.addrs = append(n.addrs, address.DialForms(addr)...)
			}
		}
		all = append(all, n)
	}
	rank := func(n node) int {
		switch {
		case n.hasDNSName():
			return 0
		case n.Master:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(all, func(a, b node) int { return rank(a) - rank(b) })
	return all
}

// hasDNSName reports whether one of the node's addresses is a DNS name, such as that of the site's router. Such
// addresses are only ever added by users.
func (n node) hasDNSName() bool {
	return slices.ContainsFunc(n.Addresses, func(hostPort string) bool { _, err := netip.ParseAddrPort(hostPort); return err != nil })
}

// withRelays returns n with additional addresses relayed through other nodes, in case n is behind NAT.
func (n node) withRelays(nodes []node) node {
	relays := 0
	n.addrs = slices.Clone(n.addrs)
	for _, r := range nodes {
		if r.id == n.id || len(r.addrs) == 0 || relays == maxRelays {
			continue
		}
		relays++
		n.addrs = append(n.addrs, circuitsVia(r.id, r.addrs)...)
	}
	return n
}

// circuitsVia returns the addresses for dialling any node through the relay at addrs.
func circuitsVia(via peer.ID, addrs []multiaddr.Multiaddr) (circuits []multiaddr.Multiaddr) {
	for _, addr := range addrs {
		circuits = append(circuits, addr.Encapsulate(address.CircuitVia(via)))
	}
	return circuits
}

func describeNodes(nodes []node) string {
	var all []string
	for _, n := range nodes {
		name := n.Hostname
		if len(n.Addresses) > 0 {
			name += " (" + n.Addresses[0] + ")"
		}
		all = append(all, name)
	}
	return roles.JoinNames(all)
}
