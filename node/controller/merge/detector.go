package merge

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// Detector reports other sites that have the same token. It also reports a conflict if one site has two ledger generations
// (started by recoveries) and neither supersedes the other. It does not resolve conflicts; see [ConflictResolver].
type Detector struct {
	controller.Env

	Node Node

	mu         sync.Mutex
	reported   condition.List
	reportedAt time.Time
}

// Node is this node, before and after it has joined a site.
type Node interface {
	// Peers returns the connected peers. Each announces its site.
	Peers() []p2p.Peer
	// OwnSite returns the node's site. member is false if the node has not joined one, and merged is true if the site
	// has been merged into another.
	OwnSite() (own ledger.Site, member, merged bool)
}

// ConflictingSite is another site with this node's token, and its connected nodes.
type ConflictingSite struct {
	Site  ledger.Site
	Nodes []peer.ID
}

func (s *Detector) discovered() map[ledger.Site][]peer.ID {
	seen := map[ledger.Site][]peer.ID{}
	for _, p := range s.Node.Peers() {
		if p.Info.Site != "" && !p.UsesPreviousToken {
			own := ledger.Site{ID: p.Info.Site, Generation: p.Info.Generation}
			seen[own] = append(seen[own], p.ID)
		}
	}
	return seen
}

// Current returns the discovered sites, except superseded ones.
func (s *Detector) Current() []ledger.Site {
	return currentSites(slices.Collect(maps.Keys(s.discovered())))
}

// Conflicting returns the other discovered sites, sorted by ID.
func (s *Detector) Conflicting() []ConflictingSite {
	own, _, _ := s.Node.OwnSite()
	seen := s.discovered()
	maps.DeleteFunc(seen, func(other ledger.Site, _ []peer.ID) bool { return other.ID == own.ID })
	var all []ConflictingSite
	for _, other := range currentSites(slices.Collect(maps.Keys(seen))) {
		slices.Sort(seen[other])
		all = append(all, ConflictingSite{other, seen[other]})
	}
	slices.SortFunc(all, func(a, b ConflictingSite) int { return strings.Compare(a.Site.ID, b.Site.ID) })
	return all
}

// currentSites removes duplicates and superseded generations. Two generations with the same number are both kept,
// because neither takes precedence.
func currentSites(all []ledger.Site) []ledger.Site {
	var current []ledger.Site
	for i, s := range all {
		superseded := slices.ContainsFunc(all, func(o ledger.Site) bool {
			return o.ID == s.ID && generations.Supersedes(o.Generation, s.Generation)
		})
		if !superseded && !slices.Contains(all[:i], s) {
			current = append(current, s)
		}
	}
	return current
}

// Conflicts returns the conflicts between the discovered sites and this node's.
func (s *Detector) Conflicts() condition.List {
	switch own, member, merged := s.Node.OwnSite(); {
	case merged:
		return nil
	case member:
		return memberConflicts(own, s.discovered())
	}
	return joinerConflict(s.discovered(), s.Names()).List()
}

// joinerConflict returns a condition if a node without a site has discovered more than one.
func joinerConflict(seen map[ledger.Site][]peer.ID, names condition.Names) condition.Condition {
	current := currentSites(slices.Collect(maps.Keys(seen)))
	if len(current) < 2 {
		return condition.Condition{}
	}
	sites := roles.SortedNames(current, func(s ledger.Site) string {
		nodes := roles.SortedNames(sortedIDs(seen[s]), names)
		return fmt.Sprintf("%s (%s)", formatSite(s), strings.Join(nodes, ", "))
	})
	return condition.SiteConflictBlocksJoin.New("count", len(sites), "sites", sites)
}

func memberConflicts(own ledger.Site, seen map[ledger.Site][]peer.ID) condition.List {
	var all condition.List
	for _, s := range slices.SortedFunc(maps.Keys(seen), compareSites) {
		superseded := generations.Supersedes(s.Generation, own.Generation) ||
			generations.Supersedes(own.Generation, s.Generation)
		switch {
		case s.ID != own.ID:
			all = append(all, condition.SiteConflict.New(
				"site", formatSite(own), "other", formatSite(s), "nodes", sortedIDs(seen[s])))
		case s != own && !superseded:
			all = append(all, condition.SiteConflictAfterRecovery.New("generation", generations.Format(own.Generation),
				"other", generations.Format(s.Generation), "nodes", sortedIDs(seen[s])))
		}
	}
	return all
}

func compareSites(a, b ledger.Site) int {
	return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Generation, b.Generation))
}

func sortedIDs(nodes []peer.ID) []string { return roles.SortedNames(nodes, peer.ID.String) }

func formatSite(s ledger.Site) string {
	if s.Generation == 0 {
		return s.ID
	}
	return s.ID + " generation " + generations.Format(s.Generation)
}

// CheckJoin refuses enrolment while there is a site conflict. A joining node may enrol before it has discovered both
// sites, and must join neither.
func (s *Detector) CheckJoin() error {
	if conflicts := s.Conflicts(); len(conflicts) > 0 {
		return fmt.Errorf("%s: %s", conflicts[0].Code, conflicts[0].Report(s.Names()))
	}
	return nil
}

// Reconcile implements [controller.Reconciler].
func (s *Detector) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	conflicts := s.Conflicts()
	s.Report(conflicts)
	return controller.Result{Conditions: conflicts}, nil
}

// conflictReportInterval is the least time between two reports.
const conflictReportInterval = 10 * time.Second

// Report logs new conflicts, and records an event for each.
func (s *Detector) Report(conflicts condition.List) {
	s.mu.Lock()
	before := s.reported
	if len(conflicts) > 0 {
		if time.Since(s.reportedAt) < conflictReportInterval { // any token holder can invent many sites per second
			s.mu.Unlock()
			return
		}
		s.reportedAt = time.Now()
	}
	s.reported = conflicts
	s.mu.Unlock()
	for _, c := range conflicts {
		if !slices.ContainsFunc(before, c.Equal) {
			msg := c.Report(s.Names()).Text()
			s.Log.Error("site conflict", "reason", msg)
			s.Event("conflict", "SiteConflict: another site has the same network token", msg, c)
		}
	}
	if len(before) > 0 && len(conflicts) == 0 {
		s.Log.Info("site conflict resolved")
		s.Event("conflict", "the conflict with another site is resolved", "")
	}
}
