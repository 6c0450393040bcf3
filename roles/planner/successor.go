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
func Successor(in roles.Input, id roles.NodeID) roles.NodeID { return masterSlot{in, id}.successor() }

// successor returns the live worker that takes the place, "" if there is none.
func (p masterSlot) successor() roles.NodeID {
	if all := p.successors(); len(all) > 0 {
		return all[0]
	}
	return ""
}

// successors returns the live workers that may take the place: who asks to be a master first, then who holds no volumes
// of pods, which nobody has while it wipes and joins again (history S17), then who is Ready, then who came first.
func (p masterSlot) successors() []roles.NodeID {
	if len(slotHolders(p.State)) > p.State.Policy.MasterCount() {
		return nil // the site has fewer masters without this one, as it is to have
	}
	var candidates []roles.Member
	for _, m := range p.State.ActiveMembers() {
		if m.ID != p.holder && canPromote(p.Input, m) {
			candidates = append(candidates, m)
		}
	}
	slices.SortStableFunc(candidates, func(a, b roles.Member) int {
		rank := func(no bool) int {
			if no {
				return 1
			}
			return 0
		}
		x, y := p.Health[a.ID], p.Health[b.ID]
		return cmp.Or(
			rank(a.StaticRole != roles.Master)-rank(b.StaticRole != roles.Master),
			rank(x.HasVolumes)-rank(y.HasVolumes), rank(!x.K8sReady)-rank(!y.K8sReady),
		)
	})
	ids := make([]roles.NodeID, len(candidates))
	for i, m := range candidates {
		ids[i] = m.ID
	}
	return ids
}

// canPromote tells whether a member may become a master now: it is a live worker, and nothing speaks against it.
func canPromote(in roles.Input, m roles.Member) bool {
	s, h := in.State, in.Health[m.ID]
	_, addressed := s.Addresses[m.ID]
	_, requested := s.Requests[m.ID]
	_, overlaps := roles.FindOverlap(s.Policy.Range, h.LANs)
	return !m.Removed && s.Roles[m.ID] == roles.Worker && addressed && s.Names[m.ID] != "" && !requested && !overlaps &&
		m.StaticRole != roles.Worker && (s.Policy.Auto || m.StaticRole == roles.Master) &&
		in.IsAlive(m.ID) && !h.Conflict && !h.HoldsLease && !h.NoFacts && ineligibleReason(in, m) == ""
}

// ineligibleReason says what keeps a member from serving beside the masters that there are, "" if nothing does.
func ineligibleReason(in roles.Input, m roles.Member) string {
	switch h := in.Health[m.ID]; {
	case !in.State.IsTrusted(m):
		return reasonUnapproved
	case h.SettingsMismatch || h.DatastoreMismatch:
		return reasonSettingsMismatch
	case h.Outdated:
		return reasonOutdated
	}
	return ""
}

const (
	reasonUnapproved       = "it is not approved for promotion. If the machine is yours, run `muster node approve NODE` on a master"
	reasonSettingsMismatch = "its configuration gives K3s other settings than all servers share, or another datastore (docs/operations.md)"
	reasonOutdated         = "one of its two images has a version of Muster that this site is past: bring it to a newer image"
)

// describeIneligible says which live workers could be masters if they were as those are, "" if there are none.
func (p masterSlot) describeIneligible() string {
	all := map[string][]roles.NodeID{}
	for _, m := range p.State.ActiveMembers() {
		if m.ID != p.holder && p.State.Roles[m.ID] == roles.Worker && p.IsAlive(m.ID) {
			if reason := ineligibleReason(p.Input, m); reason != "" {
				all[reason] = append(all[reason], m.ID)
			}
		}
	}
	var messages []string
	for _, reason := range slices.Sorted(maps.Keys(all)) {
		messages = append(messages, fmt.Sprintf("%s: %s", roles.JoinNames(displayNames(p.State, all[reason])), reason))
	}
	return strings.Join(messages, "; ")
}

// noSuccessorReason says that no worker may take the place.
func (p masterSlot) noSuccessorReason() string {
	if reason := p.describeIneligible(); reason != "" {
		return "no live worker may take its place: " + reason
	}
	return "no live worker may take its place"
}
