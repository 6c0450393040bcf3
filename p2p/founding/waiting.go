package founding

import (
	"fmt"
	"slices"
	"strings"
)

// WaitReasons says in sentences what this node waits for before there is a site:
// blockers is why it has nothing to propose itself. Empty means founded, or that
// the next step is being taken.
func (m *machine) WaitReasons(blockers []string) []string {
	if m.state.Founded != nil || m.node.IsMember {
		return nil
	}
	if a := m.attempts.promised(); a != nil {
		return a.waitReasons()
	}
	if m.otherSite != "" {
		return []string{fmt.Sprintf("site %s was founded without this node; waiting to be let in", m.otherSite)}
	}
	return append(slices.Clone(blockers), m.discovery.waitReasons()...)
}

func (a *attempt) waitReasons() []string {
	g := a.Genesis
	var out []string
	for _, id := range g.Founders {
		if _, ok := a.promises[id]; ok {
			continue
		}
		switch reason := a.refusals[id]; {
		case !a.node.alive[id]:
			out = append(out, fmt.Sprintf(
				"founder %s has not promised and is not seen; the attempt is given up if it stays away", id))
		case reason != "":
			out = append(out, fmt.Sprintf("founder %s refuses to promise: it %s", id, reason))
		default:
			out = append(out, fmt.Sprintf("waiting for the promise of founder %s", id))
		}
	}
	unreachable := a.node.unreachable(g.Masters)
	switch {
	case len(g.Masters)-len(unreachable) < g.quorum():
		out = append(out, fmt.Sprintf(
			"the founding of site %s can neither be finished nor given up without founding master %s, which is away: "+
				"bring it back, or, if it never returns, run `muster site abandon` on the other founders "+
				"(%d of %d founding masters are seen, %d needed)",
			g.Site, strings.Join(unreachable, ", "), len(g.Masters)-len(unreachable), len(g.Masters), g.quorum()))
	case !a.node.alive[g.Proposer]:
		out = append(out, fmt.Sprintf("proposer %s is away; finishing or giving up its attempt", g.Proposer))
	case len(out) == 0:
		out = append(out, fmt.Sprintf("waiting for the votes of the founding masters on site %s", g.Site))
	}
	return out
}
