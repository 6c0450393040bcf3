package founding

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// WaitReasons returns the conditions that delay the bootstrap on this node. blockers are the reasons why the node
// cannot propose a site itself. The result is empty if the bootstrap is complete or is making progress.
func (m *machine) WaitReasons(blockers condition.List) condition.List {
	if m.hasSite() {
		return nil
	}
	if a := m.attempts.promised(); a != nil {
		return a.waitReasons()
	}
	if m.otherSite != "" {
		return condition.TypeJoinPending.Pending(
			"Site {site} was bootstrapped without this node, which is waiting to be admitted.", "site", m.otherSite).List()
	}
	return slices.Concat(blockers, m.discovery.waitReasons())
}

func (a *attempt) waitReasons() condition.List {
	g := a.Genesis
	var all condition.List
	for _, id := range g.Founders {
		if _, ok := a.promises[id]; ok {
			continue
		}
		switch reason, refused := a.refusals[id]; {
		case !a.node.alive[id]:
			all = append(all, condition.TypeSiteForming.Pending("The node is unreachable and has not accepted the bootstrap "+
				"proposal. The attempt will be aborted unless it comes back online.").About(id))
		case refused: // the peer's text is only quoted; decodeMessage has sanitized and bounded it
			all = append(all, condition.TypeSiteForming.Pending(
				"The node rejected the bootstrap proposal with the reason \"{reason}\".", "reason", reason).About(id))
		default:
			all = append(all, condition.TypeSiteForming.Pending(
				"The node has not accepted the bootstrap proposal yet.").About(id))
		}
	}
	unreachable := a.node.unreachable(g.Masters)
	switch online := len(g.Masters) - len(unreachable); {
	case online < g.quorum():
		all = append(all, condition.FoundingStalled.New(
			"site", g.Site, "online", online, "total", len(g.Masters), "required", g.quorum(), "masters", unreachable))
	case !a.node.alive[g.Proposer]:
		all = append(all, condition.TypeSiteForming.Pending("The node that proposed the bootstrap is unreachable. "+
			"The other nodes will finish or abort the attempt.").About(g.Proposer))
	case len(all) == 0:
		all = append(all, condition.TypeSiteForming.Pending("The initial masters are voting on the bootstrap of site {site}.",
			"site", g.Site))
	}
	return all
}
