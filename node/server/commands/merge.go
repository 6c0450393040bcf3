package commands

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// Merge plans the end of this site in another one in sight, and decides it when it is asked to.
func (o *Commands) Merge(ctx context.Context, ask api.MergeRequest) (api.MergePlan, error) {
	s, err := o.master("end the site")
	if err != nil {
		return api.MergePlan{}, err
	}
	view, state := s.View, s.State
	p := api.MergePlan{
		Site: o.Ledger.Site().ID, Into: ask.Into, Machines: roles.Names(site.MembersOf(view), o.Name), Lost: []string{},
	}
	if end, there, err := roles.Read[roles.End](view, roles.KeyEnd); err != nil || there {
		return p, fmt.Errorf("%w: this site has ended already, in site %s", api.ErrRefused, end.Value.Into)
	}
	if why := merge.TooFewSign(s); why != "" {
		return p, fmt.Errorf("%w: end the site: %s", api.ErrRefused, why)
	}
	others := o.Foreign()
	to := slices.IndexFunc(others, func(f merge.Foreigner) bool { return f.Site.ID == ask.Into })
	if to < 0 {
		return p, api.Misused(fmt.Errorf("site %q is not in sight; %s", ask.Into, spellForeigners(others)))
	}
	if what := roles.MadeByHand(view); what != "" {
		p.Lost = append(p.Lost, what)
	}
	if merge.Began(state) {
		made, err := o.Cluster.Made(ctx)
		if err != nil {
			made = []string{"what people made in its cluster, which does not answer: " + sanitize.Line(err.Error())}
		}
		p.Lost = append(p.Lost, made...)
	}
	if state.Policy.ExternalDB != "" {
		p.Lost = append(p.Lost,
			"its cluster's database, which stays as it is; empty it before another cluster is to use it")
	}
	if !ask.Yes {
		return p, nil
	}
	for _, via := range others[to].Nodes {
		if err = o.Ledger.RequestMerge(ctx, via, true); err == nil || errors.Is(err, ledger.ErrRefused) {
			break
		}
	}
	if err != nil {
		return p, fmt.Errorf("ask site %s to take this one in: %w", ask.Into, undecided(err))
	}
	if err := merge.EndSite(ctx, o.Ledger, ask.Into, true); err != nil {
		return p, fmt.Errorf("end site %s: %w", p.Site, undecided(err))
	}
	p.Done = true
	o.Event("ending", "this site ends in site "+ask.Into, "an operator ran `muster site merge` here")
	return p, nil
}

func spellForeigners(others []merge.Foreigner) string {
	if len(others) == 0 {
		return "no other site with this token is"
	}
	return "in sight: " + roles.Enumerate(roles.Names(others, func(f merge.Foreigner) string { return f.Site.ID }))
}
