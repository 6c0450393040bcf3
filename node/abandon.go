package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/roles"
)

// abandonFounding withdraws this node from an unfinished site bootstrap whose initial masters are lost. The user must
// accept the risk first.
func (a *Agent) abandonFounding(_ context.Context, req api.AbandonRequest) (api.AbandonPlan, error) {
	switch _, err := a.asMember(); {
	case err == nil:
		return api.AbandonPlan{}, fmt.Errorf("%w: this node is a member of a site; run `muster os reset` to remove it",
			api.ErrRefused)
	case !errors.Is(err, commands.ErrNoSite):
		return api.AbandonPlan{}, err
	}
	f := a.founding.Load()
	if f == nil {
		return api.AbandonPlan{}, fmt.Errorf("%w: %w", api.ErrRefused, founding.ErrNotPromised)
	}
	b, err := f.Blocked()
	if err != nil {
		return api.AbandonPlan{}, fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	for _, p := range a.Peers() {
		if p.Info.Site == b.Site {
			return api.AbandonPlan{}, fmt.Errorf(
				"%w: site %s already exists and %s is a member; this node joins once it receives the result of "+
					"the bootstrap",
				api.ErrRefused, b.Site, a.nameOf(p.ID))
		}
	}
	name := func(id string) string { return site.NameOf(roles.NodeID(id), a.nameOf) }
	offline := roles.JoinNames(roles.SortedNames(b.Unreachable, name))
	p := api.AbandonPlan{
		Site: b.Site, Proposer: name(b.Proposer), Founders: roles.SortedNames(b.Founders, name),
		Masters: roles.SortedNames(b.Masters, name), Unreachable: roles.SortedNames(b.Unreachable, name),
		Risk: fmt.Sprintf("%s may already have bootstrapped site %s, because this node agreed to take part, or may "+
			"do so when it returns. Two sites would then share one token and report SiteConflict until you dissolve "+
			"one manually. Abandon the bootstrap only if %s never returns, or is wiped first",
			offline, b.Site, offline),
	}
	if req.Site != "" && req.Site != b.Site {
		return p, fmt.Errorf("%w: this node is bootstrapping site %s, not %s", api.ErrRefused, b.Site, req.Site)
	}
	if !req.Confirm {
		return p, nil
	}
	if err := f.Abandon(b.Site); err != nil {
		return p, fmt.Errorf("abandon site %s: %w", b.Site, err)
	}
	p.Done = true
	a.log.Warn("site bootstrap abandoned", "site", b.Site, "reason", "a user ran `muster site abandon` on this node")
	a.events.add("founding", "abandoned the bootstrap of site "+b.Site, "offline masters: "+offline)
	a.changed.Notify()
	return p, nil
}
