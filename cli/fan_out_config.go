package cli

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleet"
)

// sitePlan is what `config apply` would do on one site.
type sitePlan struct {
	*siteResult
	api.ConfigurationPlan
	state    api.ConfigurationState
	revision string
}

// isUnsettled reports whether an earlier change is in progress or has halted.
func (p *sitePlan) isUnsettled() bool {
	return p.state == api.ConfigurationProgressing || p.state == api.ConfigurationHalted
}

// planConfig makes a dry run on every site, prints the diff, and returns the sites to change in their order.
func (f *fanOut) planConfig() ([]*sitePlan, error) {
	req, err := applyRequest(f.command, f.args)
	if err != nil {
		return nil, err
	}
	req.DryRun = true
	var plans []*sitePlan
	for _, r := range f.with(outcomePending) {
		plans = append(plans, &sitePlan{siteResult: r})
	}
	fleet.ForEach(f.command.Context(), plans, func(p *sitePlan) { f.dryRun(p, req) })
	if err := f.command.Context().Err(); err != nil {
		return nil, cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	plans = slices.DeleteFunc(plans, func(p *sitePlan) bool { return p.Outcome != outcomePending })
	installed := slices.DeleteFunc(slices.Clone(f.results), func(r *siteResult) bool { return r.isNew })
	plans = orderConfigPlans(plans, len(installed))
	if i := slices.IndexFunc(plans, func(p *sitePlan) bool { return p.Diff != "" }); i >= 0 {
		f.progress("Plan for %s:", plans[i].Site)
		err = api.WriteConfigurationPlan(f.command.ErrOrStderr(), plans[i].ConfigurationPlan)
	}
	return plans, err
}

func (f *fanOut) dryRun(p *sitePlan, req api.ConfigurationRequest) {
	ctx, cancel := context.WithTimeout(f.command.Context(), siteTimeout)
	defer cancel()
	c, release := cmdutil.ForSite(ctx, f.command, p.Site, io.Discard)
	defer release()
	cmdutil.RequireMaster(c)
	current, err := cmdutil.Call(c, api.GetConfig, nil)
	if p.state, p.revision = current.State, current.ID(); err == nil {
		p.ConfigurationPlan, err = cmdutil.Call(c, api.ChangeConfig, req)
	}
	p.fail(ctx, err)
}

// previewedRevisionKey is the context key for the ID of the revision that the user has agreed to replace.
type previewedRevisionKey struct{}

// applyConfig changes one site, and reports whether it succeeded. It has no timeout, because every node may have to
// reboot. Later waves start long after the preview, so it fails if somebody else has changed the site since.
func (f *fanOut) applyConfig(p *sitePlan) bool {
	f.progress("%s: applying.", p.Site)
	f.runOn(context.WithValue(f.command.Context(), previewedRevisionKey{}, &p.revision), p.siteResult)
	return p.Outcome == outcomeDone
}

var (
	errOwnConfig = errors.New("its configuration differs from the majority's, and would be overwritten. " +
		"Select only the sites that should get this file")
	errNoMajority = errors.New("too few of the selected sites respond to tell whether this one has its own " +
		"configuration. Select fewer sites")
)

// orderConfigPlans returns the plans to carry out, and sets the outcome of the others. selected also counts the sites
// that have no plan.
//
// A site is changed only if it has the same baseline as most others, because it may need its own proxy or addresses.
// Sites that are already done vote with the configuration that they had before, so a repeat skips the same sites.
// Those that were installed with this file vote too, with an empty baseline.
// Unsettled sites come first, so that a repeat learns their result before it risks another site.
func orderConfigPlans(plans []*sitePlan, selected int) []*sitePlan {
	votes := map[string]int{}
	for _, p := range plans {
		votes[p.Baseline]++
	}
	var unsettled, rest []*sitePlan
	for _, p := range plans {
		switch {
		case p.Diff == "" && !p.isUnsettled():
			p.Outcome = outcomeUnchanged
		case p.Diff != "" && 2*len(plans) <= selected:
			p.Outcome, p.Error = outcomeSkipped, errNoMajority.Error()
		case p.Diff != "" && 2*votes[p.Baseline] <= len(plans):
			p.Outcome, p.Error = outcomeSkipped, errOwnConfig.Error()
		case p.isUnsettled():
			unsettled = append(unsettled, p)
		default:
			rest = append(rest, p)
		}
	}
	return append(unsettled, rest...)
}
