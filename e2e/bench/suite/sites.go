package suite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/e2e/bench/convergence"
	"github.com/muster-edge/muster/e2e/bench/idle"
	"github.com/muster-edge/muster/e2e/bench/peer"
	"github.com/muster-edge/muster/e2e/bench/report"
)

// measureConvergence starts one site at a time.
func (s *session) measureConvergence(ctx context.Context) section {
	elapsed := map[string]map[int]report.Measured[time.Duration]{}
	sizes := map[string][]int{"edgevpn": s.EdgeVPNNodes, "muster": s.Nodes}
	for _, name := range s.sitePeers() {
		elapsed[name] = map[int]report.Measured[time.Duration]{}
		for _, nodes := range sizes[name] {
			if ctx.Err() != nil {
				break
			}
			p := s.newPeer(name, true)
			elapsed[name][nodes] = s.startSite(ctx, p, nodes)
			s.stopSite(p)
		}
	}
	return s.convergenceSection(elapsed)
}

// measureIdle measures all sites in the same window, because the cost of a wake-up depends on the host's load.
func (s *session) measureIdle(ctx context.Context) section {
	results := map[string]report.Measured[idle.Result]{}
	var formed []peer.Peer
	for _, name := range s.sitePeers() {
		p := s.newPeer(name, true)
		defer s.stopSite(p)
		if s.startSite(ctx, p, s.IdleNodes).OK() {
			formed = append(formed, p)
		} else {
			results[name] = report.Measured[idle.Result]{Err: errors.New("the site did not form"), Requested: true}
		}
	}
	s.progress("measuring idle sites for %v, after settling for %v", s.Idle.Window, s.Idle.Settle)
	var (
		mu        sync.Mutex
		measuring sync.WaitGroup
	)
	for _, p := range formed {
		measuring.Go(func() {
			result, err := idle.Measure(ctx, p, s.IdleNodes, s.Idle)
			mu.Lock()
			defer mu.Unlock()
			results[p.Name()] = report.Measured[idle.Result]{Value: result, Err: err, Requested: true}
			if err != nil {
				s.recordFailure(err)
			}
		})
	}
	measuring.Wait()
	return s.idleSection(results)
}

// sitePeers returns the requested peers that form a site by themselves. Muster is first, so that its idle site closes
// its spare connections while EdgeVPN's forms.
func (s *session) sitePeers() []string {
	return slices.DeleteFunc([]string{"muster", "edgevpn"}, func(name string) bool { return !s.hasPeer(name) })
}

// startSite returns how long the site took to form. The caller must stop it, even after an error.
func (s *session) startSite(ctx context.Context, p peer.Peer, nodes int) report.Measured[time.Duration] {
	s.progress("%s: starting %d nodes simultaneously", p.Name(), nodes)
	elapsed, err := convergence.Measure(ctx, p, nodes)
	if err != nil {
		s.recordFailure(err)
	} else {
		s.progress("%s: %d nodes joined after %.1f s", p.Name(), nodes, elapsed.Seconds())
	}
	return report.Measured[time.Duration]{Value: elapsed, Err: err, Requested: true}
}

func (s *session) stopSite(p peer.Peer) {
	if err := p.Stop(); err != nil {
		s.recordFailure(err)
	}
}

func (s *session) convergenceSection(elapsed map[string]map[int]report.Measured[time.Duration]) section {
	sizes := slices.Concat(s.Nodes, s.EdgeVPNNodes)
	slices.Sort(sizes)
	var rows []report.Convergence
	for _, nodes := range slices.Compact(sizes) {
		row := report.Convergence{Nodes: nodes, Muster: elapsed["muster"][nodes], EdgeVPN: elapsed["edgevpn"][nodes]}
		if row.Muster.Requested || row.EdgeVPN.Requested {
			rows = append(rows, row)
		}
	}
	table, targets := report.ConvergenceTable(rows)
	return section{
		name:  "convergence",
		title: "Convergence time",
		description: fmt.Sprintf("All nodes start simultaneously, each in its own network namespace on one bridge, "+
			"and discover each other by mDNS only. The time runs from the start of the first process until every "+
			"node reports an address and, for Muster, a role (three masters). EdgeVPN %s only assigns addresses. "+
			"K3s is disabled.", s.version("edgevpn")),
		table:   table,
		targets: targets,
	}
}

func (s *session) idleSection(idleResults map[string]report.Measured[idle.Result]) section {
	table, targets := report.IdleTable(s.IdleNodes, idleResults["muster"], idleResults["edgevpn"])
	return section{
		name:  "idle",
		title: fmt.Sprintf("Idle resource usage, %d nodes", s.IdleNodes),
		description: fmt.Sprintf("Traffic is the sum of both directions on the node's underlay link, and CPU is a "+
			"percentage of one core. The sites run side by side, and are measured for %.0f s, starting %.0f s "+
			"after the last address is assigned. EdgeVPN has no roles, so all its nodes count as workers. "+
			"Private memory cannot be reclaimed: it is the pages that the agent and its helpers have "+
			"written, resident or swapped, and excludes their binaries. 1 kB is 1000 bytes and 1 MB is 10⁶. EdgeVPN "+
			"does not report its goroutines. K3s is disabled.",
			s.Idle.Window.Seconds(), s.Idle.Settle.Seconds()),
		table:   table,
		targets: targets,
	}
}
