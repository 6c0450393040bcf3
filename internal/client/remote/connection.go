package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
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
	"github.com/muster-edge/muster/roles"
)

const (
	// masterDialTimeout is for a master to answer, before the workers are asked: they know less, and may live.
	masterDialTimeout = 8 * time.Second
	// nodeDialTimeout is for one machine, which may have to be reached through another.
	nodeDialTimeout = 25 * time.Second
	// maxParallelDials is how many machines are dialled at once, maxRelays through how many a single one is.
	maxParallelDials, maxRelays = 8, 3
	// maxPendingDials is how many questions may wait for a machine to be reached.
	maxPendingDials = 16
	// refreshTimeout is for the site to say which machines it has.
	refreshTimeout = 3 * time.Second
)

// Connection is the way to a site, or to one machine of it. It is made when it is first needed, and anew when it broke.
type Connection struct {
	config      Config
	site, node  string
	mastersOnly bool // nobody else will do
	// masterConn carries the requests that no worker may answer. It is nil unless the connection can fall back to one.
	masterConn *Connection
	// pinned are the nodes of the site. The laptop has no token by which another could prove that it belongs there.
	pinned atomic.Pointer[map[peer.ID]bool]

	refreshes sync.WaitGroup
	dials     atomic.Int32

	mu         sync.Mutex
	host       *p2p.Host
	current    peer.ID
	lastFailed peer.ID // had no answer the last time
}

// Connection returns the connection to a site. With the host name or ID of a node, that node gets every request. With node "",
// a master does; while none answers, a worker gets the requests that [api.Route.WorkerCanServe], and the others fail
// with [api.ErrNoAgent].
func (cfg Config) Connection(site, node string) *Connection {
	c := &Connection{config: cfg, site: site, node: node}
	if node == "" {
		c.masterConn = cfg.masterConnection(site)
	}
	return c
}

// masterConnection returns the way to a master that answers. The workers have no API server.
func (cfg Config) masterConnection(site string) *Connection {
	return &Connection{config: cfg, site: site, mastersOnly: true}
}

// Client returns a client of whom the connection leads to.
func (c *Connection) Client() *api.Client {
	name := "site " + c.site
	if c.node != "" {
		name = c.node + " of " + name
	}
	client := api.NewRemoteClient(c.dial, name)
	if c.masterConn != nil {
		client.Masters = c.masterConn.Client()
	}
	return client
}

// Close ends the connection.
func (c *Connection) Close() (err error) {
	if c.masterConn != nil {
		err = c.masterConn.Close()
	}
	c.refreshes.Wait()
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
	// A question that was given up leaves its dial behind, and a page asks for as long as it is open.
	defer c.dials.Add(-1)
	if c.dials.Add(1) > maxPendingDials {
		return nil, fmt.Errorf("%w: it is still being dialled", api.ErrNoAgent)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.host == nil || !c.host.IsConnected(c.current) {
		if err := c.connect(ctx); err != nil {
			return nil, err
		}
	}
	return openStream(ctx, c.host, c.current, proto)
}

func openStream(ctx context.Context, host *p2p.Host, id peer.ID, proto protocol.ID) (p2p.HalfCloseConn, error) {
	s, err := host.Open(ctx, id, proto)
	if err != nil {
		return nil, err
	}
	return p2p.NewStreamConn(s), nil
}

// markFailed has the next question go to another machine than this one, if another can be reached.
func (c *Connection) markFailed(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current.String() == id {
		c.current, c.lastFailed = "", c.current
	}
}

// connect finds a machine that answers.
func (c *Connection) connect(ctx context.Context) error {
	site, err := c.config.Site(c.site)
	if err != nil {
		return &api.ExitError{Code: api.ExitUsage, Err: err}
	}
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
		if c.host, err = p2p.NewHost(p2p.HostConfig{Identity: key, MembershipStatus: c.membershipStatus}); err != nil {
			return err
		}
	}
	found, err := c.find(ctx, nodes)
	if c.mastersOnly && errors.Is(err, api.ErrNoAgent) {
		return fmt.Errorf("%w. This request needs a master. If you made another node the master, run "+
			"`muster --site %s --node NAME login` with its name", err, c.site)
	}
	if err != nil {
		return err
	}
	c.current = found.id
	if found.Master { // a worker in wrong hands must not say where the site is from now on
		host := c.host
		c.refreshes.Go(func() { c.refreshSite(host, found.id, site) })
	}
	return nil
}

func (c *Connection) membershipStatus(id peer.ID) identity.MembershipStatus {
	if (*c.pinned.Load())[id] {
		return identity.StatusMember
	}
	return identity.StatusUnknown
}

// find returns the node that is meant, or the first one that answers: of the masters, else of the others.
func (c *Connection) find(ctx context.Context, nodes []node) (node, error) {
	if c.node != "" {
		matches := func(n node) bool { return n.Hostname == c.node || n.ID == c.node }
		i := slices.IndexFunc(nodes, matches)
		if i < 0 {
			return node{}, &api.ExitError{Code: api.ExitUsage, Err: fmt.Errorf(
				"it has no machine %.64q, but %s", c.node, describeNodes(nodes))}
		}
		// Until the coordinator has named a new member, it is listed under the host name that it claims.
		if slices.ContainsFunc(nodes[i+1:], matches) {
			return node{}, &api.ExitError{Code: api.ExitUsage, Err: fmt.Errorf(
				"more than one node is named %.64q. Use the node's ID", c.node)}
		}
		return c.dialFirst(ctx, nodeDialTimeout, []node{nodes[i].withRelays(nodes)})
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
	if !c.mastersOnly { // a worker that can be reached is among the first ones, if a person wrote down where it is
		all = slices.AppendSeq(all, slices.Chunk(rest[:min(len(rest), 2*maxParallelDials)], maxParallelDials))
	}
	var tried []node
	for _, group := range all {
		if len(group) == 0 {
			continue
		}
		if found, err := c.dialFirst(ctx, masterDialTimeout, group); !errors.Is(err, api.ErrNoAgent) {
			return found, err
		}
		tried = append(tried, group...)
	}
	if len(tried) == 0 {
		return node{}, fmt.Errorf("%w: the site file names no master", api.ErrNoAgent)
	}
	return node{}, unreachableError(tried)
}

func unreachableError(nodes []node) error {
	return fmt.Errorf("%w: from here %s cannot be reached", api.ErrNoAgent, describeNodes(nodes))
}

// dialFirst dials nodes all at once, and keeps the connection to the one that is there first.
func (c *Connection) dialFirst(ctx context.Context, timeout time.Duration, nodes []node) (found node, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type result struct {
		node
		err error
	}
	results := make(chan result, len(nodes))
	for _, n := range nodes {
		go func() { results <- result{n, c.host.Connect(ctx, peer.AddrInfo{ID: n.id, Addrs: n.addrs})} }()
	}
	refused := false
	for range nodes { // all of them, so that none outlives this
		switch res := <-results; {
		case res.err != nil:
			refused = refused || errors.Is(res.err, p2p.ErrClosedByPeer)
		case found.id == "":
			found = res.node
			cancel()
		default:
			c.host.Disconnect(res.id)
		}
	}
	switch {
	case found.id != "":
		return found, nil
	case refused:
		return node{}, &api.ExitError{Code: api.ExitRefused, Err: fmt.Errorf(
			"it does not know the key of this machine, or not any more: `muster operator add %s` on a master lets it in",
			c.host.ID())}
	}
	return node{}, unreachableError(nodes)
}

// refreshSite keeps which machines the site has now, so that the laptop finds it when all of today's are others.
func (c *Connection) refreshSite(host *p2p.Host, master peer.ID, old api.Site) {
	ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
	defer cancel()
	client := api.NewRemoteClient(func(ctx context.Context) (net.Conn, error) {
		return openStream(ctx, host, master, api.Protocol)
	}, c.site)
	defer client.Close()
	// Ignore an error: the laptop's list of machines still works, and the next connection asks again.
	latest, err := api.Call(ctx, client, api.GetSite, nil)
	if err == nil && latest.Version == api.SiteVersion && len(latest.Members) > 0 {
		_ = c.config.SaveSite(mergeSite(old, latest))
	}
}

// node is a machine of the site, and how it is dialled.
type node struct {
	api.SiteMember
	id    peer.ID
	addrs []multiaddr.Multiaddr
}

// nodesOf returns the machines of a site, first those whose place a person wrote down, then the masters.
func nodesOf(site api.Site) (all []node) {
	for _, m := range site.Members {
		id, ok := identity.Parse(m.ID)
		if !ok {
			continue
		}
		n := node{SiteMember: m, id: id}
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
	slices.SortStableFunc(all, func(res, b node) int { return rank(res) - rank(b) })
	return all
}

// hasDNSName tells whether one of its addresses has a name, as only people write it: the router's, for example.
func (n node) hasDNSName() bool {
	return slices.ContainsFunc(n.Addresses, func(hostPort string) bool { _, err := netip.ParseAddrPort(hostPort); return err != nil })
}

// withRelays returns the node with ways that lead through others, for one that is behind a router.
func (n node) withRelays(nodes []node) node {
	relays := 0
	n.addrs = slices.Clone(n.addrs)
	for _, r := range nodes {
		if r.id == n.id || len(r.addrs) == 0 || relays == maxRelays {
			continue
		}
		relays++
		for _, addr := range r.addrs {
			n.addrs = append(n.addrs, addr.Encapsulate(address.CircuitVia(r.id)))
		}
	}
	return n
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
