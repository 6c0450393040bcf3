package fleet

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/fleet"
)

// replaceFactoryTokens replaces the factory token of each selected site whose machines are all pinned. One that is
// still on its way needs that token to join, and one that is not pinned needs it to use the relays.
//
// It is part of `muster fleet accept`, and not of an apply, because a timer's checkout may be discarded with the token.
func replaceFactoryTokens(c *cobra.Command, selector string, candidates []*fleet.Candidate) error {
	cfg, dir, err := fleetutil.OpenDirectory() // with the new pins
	if err != nil {
		return err
	}
	sites, err := dir.Select(selector)
	sites = slices.DeleteFunc(sites, func(s api.Site) bool {
		isRefused := func(c *fleet.Candidate) bool { return c.Site.Name == s.Name && c.Err != nil }
		return slices.ContainsFunc(candidates, isRefused) || !dir.HasFactoryToken(s)
	})
	if err != nil || len(sites) == 0 {
		return err
	}
	stored, err := dir.Stored(sites...)
	if err != nil {
		return fmt.Errorf("replace the factory tokens: %w. Then repeat the command", err)
	}
	var due []*tokenReplacement
	for _, s := range stored {
		if pinned := len(s.Site.Members); pinned < s.Machines() {
			fmt.Fprintf(c.ErrOrStderr(), "%s has %d of its %d machines, so it keeps its factory token. "+
				"Run `muster fleet accept %[1]s` once the others have joined.\n", s.Site.Name, pinned, s.Machines())
			continue
		}
		due = append(due, &tokenReplacement{Desired: s, err: errors.New("interrupted")})
	}
	fleet.ForEach(c.Context(), due, func(r *tokenReplacement) {
		r.err = dir.ReplaceFactoryToken(c.Context(), fleet.Masters(cfg), r.Desired)
	})
	var replaced []string
	for _, r := range due {
		if r.err != nil {
			cmdutil.Warnf(c, "%s: %s.", r.Site.Name, fleet.Shorten(r.err.Error()))
			err = cmdutil.TimeoutError(errors.New("not every factory token is replaced and recorded. Repeat the command"))
			continue
		}
		replaced = append(replaced, r.Site.Name)
	}
	if len(replaced) > 0 {
		fleetutil.SendSites(c, cfg, replaced...)
		fmt.Fprintf(c.ErrOrStderr(), "Replaced the factory token of %s.\n", fleet.JoinNames(replaced))
	}
	return err
}

type tokenReplacement struct {
	fleet.Desired
	err error
}

func warnAboutFactoryTokens(c *cobra.Command, dir *fleet.Directory, sites []api.Site) {
	var names []string
	for _, site := range sites {
		if dir.HasFactoryToken(site) {
			names = append(names, site.Name)
		}
	}
	if len(names) > 0 {
		cmdutil.Warnf(c, "these sites still have their factory tokens: %s. Run `muster fleet accept NAME`.",
			fleet.JoinNames(names))
	}
}
