package client

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/multicast"
	"github.com/muster-edge/muster/roles"
)

const (
	// searchDelay is how long the addresses in the site file are tried before a search starts, so that a site whose
	// addresses have not changed causes no search.
	searchDelay = time.Second
	// maxProbes limits concurrent probes. The limit applies separately to the addresses in the site file and to those
	// from mDNS, so that neither starves the other.
	maxProbes = 32
	// maxResponders limits the mDNS responders of one search, because any host can forge responses.
	maxResponders = 2 * p2p.MaxMembers
	// maxAddresses limits the IP addresses that the site file accumulates for one node.
	maxAddresses = 8
)

// browseFunc has the contract of [multicast.Browse].
type browseFunc func(ctx context.Context, name string, found func(netip.Addr)) error

// search finds the nodes of a site that have changed their addresses. It probes every address in the site file, and
// every host that responds to the site's mDNS name, for the key that it holds. A probe is a TLS handshake with a
// disposable key, so it does not identify the user.
type search struct {
	paths  *p2p.Paths
	nodes  []node
	label  string // for mDNS; "" if the site file has none
	browse browseFunc
	// findsAll includes the machines that are not among nodes.
	findsAll bool

	started atomic.Bool

	mu        sync.Mutex
	seen      []searchResult
	browseErr error
}

// searchResult is an address at which a node of the site was found and authenticated by its key.
type searchResult struct {
	peer.AddrInfo
	hostPort string
}

func newSearch(paths *p2p.Paths, site api.Site, browse browseFunc) *search {
	s := &search{paths: paths, nodes: nodesOf(site), browse: browse}
	if browse == nil {
		s.browse = multicast.Browse
	}
	if roles.IsLabel(site.MDNSLabel) && len(site.MDNSLabel) < 63 { // a DNS label, including the underscore
		s.label = site.MDNSLabel
	}
	return s
}

// start searches until ctx is done or nothing is left to try, and then closes the channel. The caller must drain it.
func (s *search) start(ctx context.Context) <-chan searchResult {
	found := make(chan searchResult)
	go func() {
		defer close(found)
		if process.Sleep(ctx, searchDelay) != nil {
			return
		}
		s.started.Store(true)
		var sources sync.WaitGroup
		defer sources.Wait()
		listed, ports := s.listedAddresses()
		if len(ports) == 0 {
			ports = []uint16{address.DefaultPort}
		}
		sources.Go(func() { s.probeAll(ctx, listed, found) })
		if s.label != "" {
			responders := make(chan string, maxResponders)
			sources.Go(func() { s.findResponders(ctx, ports, responders) })
			sources.Go(func() { s.probeAll(ctx, responders, found) })
		}
	}()
	return found
}

// listedAddresses returns a closed channel with the distinct addresses in the site file, and their distinct ports.
func (s *search) listedAddresses() (_ <-chan string, ports []uint16) {
	var all []string
	for _, n := range s.nodes {
		all = append(all, n.Addresses...)
	}
	queue, queued := make(chan string, len(all)), map[string]bool{}
	defer close(queue)
	for _, hostPort := range all {
		if !queued[hostPort] {
			queued[hostPort] = true
			queue <- hostPort
		}
		if at, err := netip.ParseAddrPort(hostPort); err == nil && !slices.Contains(ports, at.Port()) {
			ports = append(ports, at.Port())
		}
	}
	return queue, ports
}

// findResponders queues the address of each mDNS responder with each of ports, and closes the queue when it ends. The
// ports must be guessed: a node's response includes its port, but only a token holder can read it.
func (s *search) findResponders(ctx context.Context, ports []uint16, queue chan<- string) {
	defer close(queue)
	queued := map[netip.AddrPort]bool{}
	err := s.browse(ctx, multicast.NetworkName(s.label), func(from netip.Addr) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, port := range ports {
			if at := netip.AddrPortFrom(from, port); !queued[at] && len(queued) < cap(queue) {
				queued[at] = true
				queue <- at.String()
			}
		}
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.browseErr = err
}

// probeAll probes the queued addresses, and reports those at which a node of the site responds.
func (s *search) probeAll(ctx context.Context, queue <-chan string, found chan<- searchResult) {
	var workers sync.WaitGroup
	defer workers.Wait()
	for range maxProbes {
		workers.Go(func() {
			for hostPort := range queue {
				if seen, ok := s.probe(ctx, hostPort); ok {
					found <- seen
				}
			}
		})
	}
}

func (s *search) probe(ctx context.Context, hostPort string) (searchResult, bool) {
	addr, err := address.ParseBootstrap(hostPort)
	if err != nil || ctx.Err() != nil {
		return searchResult{}, false
	}
	addr, _ = peer.SplitAddr(addr) // Probe would believe an ID in the address
	info, err := s.paths.Probe(ctx, addr)
	isWanted := s.findsAll || slices.ContainsFunc(s.nodes, func(n node) bool { return n.id == info.ID })
	if err != nil || !isWanted {
		return searchResult{}, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen = append(s.seen, searchResult{info, hostPort})
	return searchResult{info, hostPort}, true
}

// results returns everything that the search has found.
func (s *search) results() []searchResult {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.seen)
}

// describe returns a sentence without a full stop that says what an unsuccessful search tried, or "" if it never
// started.
func (s *search) describe() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	const tried = "Also tried every other address in the site file"
	switch {
	case !s.started.Load():
		return ""
	case s.label == "":
		return tried
	case s.browseErr != nil:
		return fmt.Sprintf("%s, and could not use mDNS: %v", tried, s.browseErr)
	}
	return tried + ", and mDNS on this machine's networks"
}

// rememberAddresses saves the addresses at which nodes were found. It never changes the list of members or their
// roles. It saves one new address per node, because a host on the LAN can forward any number of its own addresses to a
// node, and these would displace the real ones.
func (cfg Config) rememberAddresses(site api.Site, results []searchResult) {
	if len(results) == 0 {
		return
	}
	latest, err := cfg.Site(site.Name) // another command may have updated it during the search
	if err != nil || latest.ID != site.ID {
		return
	}
	moved := map[peer.ID]bool{}
	for _, seen := range results {
		if !moved[seen.ID] && assignAddress(latest.Members, seen.ID.String(), seen.hostPort) {
			moved[seen.ID] = true
		}
	}
	if len(moved) > 0 {
		_ = cfg.SaveSite(latest) // the next connection searches again
	}
}

// assignAddress adds hostPort to the member id and removes it from all other members. It does nothing if that member
// already has the address, and reports whether it changed anything.
func assignAddress(members []api.SiteMember, id, hostPort string) bool {
	i := slices.IndexFunc(members, func(m api.SiteMember) bool { return m.ID == id })
	if i < 0 || slices.Contains(members[i].Addresses, hostPort) {
		return false
	}
	for j := range members {
		members[j].Addresses = slices.DeleteFunc(members[j].Addresses, func(a string) bool { return a == hostPort })
	}
	ips := 0
	members[i].Addresses = slices.DeleteFunc(slices.Insert(members[i].Addresses, 0, hostPort), func(a string) bool {
		if _, err := netip.ParseAddrPort(a); err != nil {
			return false // a user added this name
		}
		ips++
		return ips > maxAddresses
	})
	return true
}
