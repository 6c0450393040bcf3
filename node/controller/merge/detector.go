package merge

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// Detector are those with this node's token that it sees, its own among them. Two sites with one token are a SiteConflict
// (history S28), and so are two generations of one site of which neither ends the other. Neither side changes: an
// operator has to end one.
type Detector struct {
	// Peers are who is connected; each says to which site it belongs.
	Peers func() []p2p.Peer
	// Own is this node's site, false while it has none. Over says that it has ended: then nothing
	// stands against another.
	Own   func() (own ledger.Site, member, merged bool)
	Name  func(peer.ID) string
	Event func(kind, what, reason string)
	Log   *slog.Logger

	mu         sync.Mutex
	reported   []string
	reportedAt time.Time
}

// ConflictingSite is another site with this node's token, and who of it is in sight.
type ConflictingSite struct {
	Site  ledger.Site
	Nodes []peer.ID
}

func (s *Detector) discovered() map[ledger.Site][]peer.ID {
	seen := map[ledger.Site][]peer.ID{}
	for _, p := range s.Peers() {
		if p.Info.Site != "" && !p.UsesPreviousToken {
			own := ledger.Site{ID: p.Info.Site, Generation: p.Info.Generation}
			seen[own] = append(seen[own], p.ID)
		}
	}
	return seen
}

// Current are the sites in sight without those that were superseded.
func (s *Detector) Current() []ledger.Site {
	return currentSites(slices.Collect(maps.Keys(s.discovered())))
}

// Conflicting returns the other sites in sight, sorted.
func (s *Detector) Conflicting() []ConflictingSite {
	own, _, _ := s.Own()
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

// currentSites leaves out repetitions and what was superseded. Two generations of one number are left as two: neither
// counts more than the other.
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

// Conflicts says in a sentence each which sites stand against each other.
func (s *Detector) Conflicts() []string {
	own, member, merged := s.Own()
	seen := map[ledger.Site][]string{}
	for other, nodes := range s.discovered() {
		if member && other == own {
			continue // they are many, and no conflict
		}
		for _, id := range nodes {
			seen[other] = append(seen[other], s.Name(id))
		}
	}
	switch {
	case merged:
		return nil
	case member:
		return memberConflicts(own, seen)
	}
	return joinerConflict(seen)
}

// joinerConflict is what a node without a site says of more than one.
func joinerConflict(seen map[ledger.Site][]string) []string {
	current := currentSites(slices.Collect(maps.Keys(seen)))
	if len(current) < 2 {
		return nil
	}
	var sites []string
	for _, s := range current {
		slices.Sort(seen[s])
		sites = append(sites, formatSite(s)+" of "+roles.JoinNames(seen[s]))
	}
	slices.Sort(sites)
	return []string{fmt.Sprintf("SiteConflict: %d sites with this token are in sight (%s), and this node joins none of them: end all but one",
		len(sites), roles.JoinNames(sites))}
}

func memberConflicts(own ledger.Site, seen map[ledger.Site][]string) []string {
	var all []string
	for s, nodes := range seen {
		slices.Sort(nodes)
		switch {
		case s.ID != own.ID:
			all = append(all, fmt.Sprintf("SiteConflict: %s belong to %s, which has the same token, this node belongs to %s, and newcomers join neither. "+
				"A site that is young and that nobody uses ends by itself within a minute; else `muster site merge` on a master of the one that is to go",
				roles.JoinNames(nodes), formatSite(s), formatSite(own)))
		case s != own && !generations.Supersedes(s.Generation, own.Generation) &&
			!generations.Supersedes(own.Generation, s.Generation):
			all = append(all, fmt.Sprintf("SiteConflict: the site was recovered twice, and %s belong to generation %s beside this node's %s: reset the nodes of one of the two",
				roles.JoinNames(nodes), generations.Format(s.Generation), generations.Format(own.Generation)))
		}
	}
	slices.Sort(all)
	return all
}

func formatSite(s ledger.Site) string {
	if s.Generation == 0 {
		return "site " + s.ID
	}
	return "site " + s.ID + " generation " + generations.Format(s.Generation)
}

// Admit refuses newcomers while another site with this token is in sight: one may ask before it sees both, and is to
// join neither. Who leaves a site that has ended comes to this one for good.
func (s *Detector) Admit(_ peer.ID, _ ledger.EnrolmentRequest, left string) error {
	if left != "" {
		return nil
	}
	if conflicts := s.Conflicts(); len(conflicts) > 0 {
		return errors.New(conflicts[0])
	}
	return nil
}

// Run reports conflicts, for a member.
func (s *Detector) Run(context.Context, *site.Snapshot) ([]string, error) {
	conflicts := s.Conflicts()
	s.Report(conflicts)
	return conflicts, nil
}

// conflictReportInterval is the least time between two reports.
const conflictReportInterval = 10 * time.Second

// Report says what is new among the conflicts, once, in log and events.
func (s *Detector) Report(conflicts []string) {
	s.mu.Lock()
	before := s.reported
	if len(conflicts) > 0 {
		if time.Since(s.reportedAt) < conflictReportInterval { // whoever has the token can make up sites, many a second
			s.mu.Unlock()
			return
		}
		s.reportedAt = time.Now()
	}
	s.reported = conflicts
	s.mu.Unlock()
	for _, msg := range conflicts {
		if !slices.Contains(before, msg) {
			s.Log.Error("site conflict", "reason", msg)
			s.Event("conflict", "SiteConflict", msg)
		}
	}
	if len(before) > 0 && len(conflicts) == 0 {
		s.Log.Info("site conflict is over")
		s.Event("conflict", "over", "")
	}
}
