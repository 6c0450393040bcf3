package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/roles"
)

// Successor returns who would take the place of a master now, "" if nobody would.
func Successor(in roles.Input, id roles.NodeID) roles.NodeID { return place{in, id}.successor() }

// successor returns the live worker that takes the place, "" if there is none.
func (p place) successor() roles.NodeID {
	if all := p.successors(); len(all) > 0 {
		return all[0]
	}
	return ""
}

// successors returns the live workers that may take the place: who asks to be a master first, then who holds no volumes
// of pods, which nobody has while it wipes and joins again (history S17), then who is Ready, then who came first.
func (p place) successors() []roles.NodeID {
	if len(placeHolders(p.State)) > p.State.Policy.Masters() {
		return nil // the site has fewer masters without this one, as it is to have
	}
	var able []roles.Member
	for _, m := range p.State.Live() {
		if m.ID != p.holder && fit(p.Input, m) {
			able = append(able, m)
		}
	}
	slices.SortStableFunc(able, func(a, b roles.Member) int {
		rank := func(no bool) int {
			if no {
				return 1
			}
			return 0
		}
		x, y := p.Health[a.ID], p.Health[b.ID]
		return cmp.Or(
			rank(a.StaticRole != roles.Master)-rank(b.StaticRole != roles.Master),
			rank(x.Volumes)-rank(y.Volumes), rank(!x.K8sReady)-rank(!y.K8sReady),
		)
	})
	ids := make([]roles.NodeID, len(able))
	for i, m := range able {
		ids[i] = m.ID
	}
	return ids
}

// fit tells whether a member may become a master now: it is a live worker, and nothing speaks against it.
func fit(in roles.Input, m roles.Member) bool {
	s, h := in.State, in.Health[m.ID]
	_, addressed := s.Addresses[m.ID]
	_, asked := s.Requests[m.ID]
	_, clash := roles.Overlap(s.Policy.Range, h.LANs)
	return !m.Removed && s.Roles[m.ID] == roles.Worker && addressed && s.Names[m.ID] != "" && !asked && !clash &&
		m.StaticRole != roles.Worker && (s.Policy.Auto || m.StaticRole == roles.Master) &&
		in.Alive(m.ID) && !h.Conflict && !h.HoldsLease && !h.Unheard && misfit(in, m) == ""
}

// misfit says what keeps a member from serving beside the masters that there are, "" if nothing does.
func misfit(in roles.Input, m roles.Member) string {
	switch h := in.Health[m.ID]; {
	case !in.State.Trusts(m):
		return unapproved
	case h.OtherSettings || h.OtherDatastore:
		return otherSettings
	case h.Outdated:
		return outdated
	}
	return ""
}

const (
	unapproved    = "it is not approved for promotion. If the machine is yours, run `muster node approve NODE` on a master"
	otherSettings = "its configuration gives K3s other settings than all servers share, or another datastore (docs/operations.md)"
	outdated      = "one of its two images has a version of Muster that this site is past: bring it to a newer image"
)

// misfitting says which live workers could be masters if they were as those are, "" if there are none.
func (p place) misfitting() string {
	all := map[string][]roles.NodeID{}
	for _, m := range p.State.Live() {
		if m.ID != p.holder && p.State.Roles[m.ID] == roles.Worker && p.Alive(m.ID) {
			if why := misfit(p.Input, m); why != "" {
				all[why] = append(all[why], m.ID)
			}
		}
	}
	var said []string
	for _, why := range slices.Sorted(maps.Keys(all)) {
		said = append(said, fmt.Sprintf("%s: %s", roles.Enumerate(shownAll(p.State, all[why])), why))
	}
	return strings.Join(said, "; ")
}

// nobody says that no worker may take the place.
func (p place) nobody() string {
	if why := p.misfitting(); why != "" {
		return "no live worker may take its place: " + why
	}
	return "no live worker may take its place"
}
