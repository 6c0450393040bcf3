package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/token"
)

func newFleetAcceptCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "accept SELECTOR", Args: cobra.ExactArgs(1),
		Short: "Trust the machines of a new or reinstalled site, or a spare",
		Long: `Show the ID, public address and serial numbers of each selected site that has not
been accepted, and pin its nodes in its site file. Until then, a site gets only
status requests.

This is trust on first use. Anyone who has a site's cloud-config is listed in the
same way, and would receive the site's secrets. Check the address before you
confirm. A site that several parties claim is refused.

Once all its machines are pinned, a new or rebuilt site's factory token is replaced,
so that no copy of its cloud-config admits a machine. Commit the directory.

If SELECTOR is the name of one accepted site, update its pins. Use this after a
machine has joined or left, after a recovery, and after you have reinstalled the
site. A revoked node is never pinned again. Accepting a recovery also confirms it
for the site's other nodes.`,
		Example: `  muster fleet accept region=de
  muster fleet accept all --dry-run -o json
  muster fleet accept shop-0007,shop-0042 --yes`,
	}
	output, confirm := cmdutil.AddOutputFlag(c), cmdutil.AddConfirmFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		cfg, sites, err := selectSites(args[0])
		if err != nil {
			return err
		}
		// A thief can respond for any site that is offline, so pinned nodes are never replaced in bulk.
		sites = slices.DeleteFunc(sites, func(s api.Site) bool { return s.ID != "" && s.Name != args[0] })
		candidates, err := findCandidates(c.Context(), cfg, sites)
		if err != nil {
			return cmdutil.WrapInterrupted(err, "nothing was changed")
		}
		plan := []claimRow{}
		for _, candidate := range candidates {
			plan = append(plan, candidate.rows()...)
		}
		if proceed, err := confirmAcceptance(c, confirm, *output, plan); !proceed {
			return err
		}
		dir, err := fleet.OpenDirectory(cfg)
		if err != nil {
			return err
		}
		accepted, userKeys := []claimRow{}, dir.UserKeys()
		for _, candidate := range candidates {
			if candidate.err = candidate.pin(c.Context(), cfg, dir, userKeys); candidate.err == nil {
				accepted = append(accepted, candidate.rows()...)
			}
		}
		var names []string
		for _, row := range accepted {
			names = append(names, row.Site)
		}
		sendSites(c, cfg, names...)
		saveRecoveryKeys(c, cfg, dir, names)
		err = cmdutil.Print(c, *output, accepted, func(w io.Writer, accepted []claimRow) error {
			_, err := fmt.Fprintf(w, "Sites accepted: %d.\n", len(accepted))
			return err
		})
		return errors.Join(err, notAcceptedError(candidates), replaceFactoryTokens(c, args[0], candidates))
	}
	return c
}

// confirmAcceptance is confirmPlan without a prompt if there is nothing to accept.
func confirmAcceptance(
	c *cobra.Command, confirm *cmdutil.Confirmation, output cmdutil.Format, plan []claimRow,
) (proceed bool, err error) {
	if confirm.DryRun() || slices.ContainsFunc(plan, func(r claimRow) bool { return r.Action != actionRefuse }) {
		return confirmPlan(c, confirm, output, plan, writeClaims)
	}
	if len(plan) > 0 {
		err = writeClaims(c.ErrOrStderr(), plan)
	}
	return err == nil, err
}

// siteCandidate is a site that `muster fleet accept` has called.
type siteCandidate struct {
	site    api.Site
	contact client.Contact
	err     error // from [client.Config.Pin]
}

func (c *siteCandidate) pin(ctx context.Context, cfg client.Config, dir *fleet.Directory, userKeys []string) error {
	master, err := c.contact.Master()
	if err != nil {
		return err
	}
	var ids []string
	for _, m := range master.File.Members {
		ids = append(ids, m.ID)
	}
	if err := refuseUserKeys(userKeys, ids); err != nil {
		return err
	}
	if isNewInstallation := master.File.ID != c.site.ID; isNewInstallation {
		if err := dir.MarkFactoryToken(c.site.Name, token.SiteKey(cmp.Or(master.File.Key, c.site.Key))); err != nil {
			return err
		}
	}
	return cfg.Pin(ctx, c.contact)
}

// findCandidates calls the sites. It omits those that match their pins.
func findCandidates(ctx context.Context, cfg client.Config, sites []api.Site) (all []*siteCandidate, _ error) {
	presence, err := cfg.Presence(ctx, sites...)
	if err != nil {
		return nil, err
	}
	for _, site := range sites {
		all = append(all, &siteCandidate{site: site})
	}
	fleet.ForEach(ctx, all, func(c *siteCandidate) { c.contact = cfg.Contact(ctx, c.site, presence) })
	return slices.DeleteFunc(all, func(c *siteCandidate) bool {
		master, err := c.contact.Master()
		return err == nil && c.contact.IsPinned(master) && len(c.contact.Changes(master)) == 0
	}), ctx.Err()
}

// claimAction is what `muster fleet accept` does with a master's claim.
type claimAction string

const (
	actionAccept  claimAction = "accept"
	actionUpdate  claimAction = "update"  // a pinned master confirms the changes
	actionReplace claimAction = "replace" // none does
	actionRefuse  claimAction = "refuse"  // the site is contested
)

// claimRow is an element of the output of `muster fleet accept -o json`.
type claimRow struct {
	Site   string      `json:"site"`
	Action claimAction `json:"action"`
	ID     string      `json:"id"`
	Master string      `json:"master"`
	// Addresses are those from which the machines connect, according to the relays.
	Addresses []string `json:"addresses"`
	Serials   []string `json:"serials"`
	// Changes are those to the pins of an accepted site.
	Changes []string `json:"changes,omitempty"`
	// HasFormerToken is set if the master has a token that the site had replaced.
	HasFormerToken bool `json:"former_token,omitempty"`
}

// rows returns one row for a site that can be accepted, and otherwise one for each master that claims it.
func (c *siteCandidate) rows() (all []claimRow) {
	master, err := c.contact.Master()
	switch {
	case err == nil && c.site.ID == "":
		return []claimRow{c.row(actionAccept, master, c.contact.Claims...)}
	case err == nil && c.contact.IsPinned(master):
		return []claimRow{c.row(actionUpdate, master, c.contact.Claims...)}
	case err == nil:
		return []claimRow{c.row(actionReplace, master, c.contact.Claims...)}
	}
	for _, claim := range c.contact.Claims {
		if claim.IsFromMaster() {
			all = append(all, c.row(actionRefuse, claim, claim))
		}
	}
	return all
}

// row describes the site of master, with the addresses of machines.
func (c *siteCandidate) row(action claimAction, master client.Claim, machines ...client.Claim) claimRow {
	r := claimRow{
		Site: c.site.Name, Action: action, ID: master.File.ID, Master: master.ID.String(), Serials: master.Serials,
		HasFormerToken: slices.Contains(c.site.FormerKeys, master.File.Key),
	}
	if c.site.ID != "" {
		r.Changes = c.contact.Changes(master)
	}
	for _, m := range machines {
		if address := m.Source.String(); m.Source.IsValid() && !slices.Contains(r.Addresses, address) {
			r.Addresses = append(r.Addresses, address)
		}
	}
	return r
}

func writeClaims(w io.Writer, rows []claimRow) error {
	header := []string{"SITE", "ACTION", "SITE-ID", "PUBLIC-IP", "MASTER", "SERIALS"}
	for _, r := range rows {
		if r.HasFormerToken {
			fmt.Fprintf(w, "Warning: these machines have a token that %s had replaced, so they may be anyone's who has "+
				"an old cloud-config.\n", r.Site)
			break
		}
	}
	for _, r := range rows {
		if r.Action == actionReplace {
			fmt.Fprintf(w, "Warning: no pinned master of %s confirms this. A thief looks the same, so accept only a "+
				"recovery or an installation of your own.\n", r.Site)
		}
		for _, change := range r.Changes {
			if r.Action != actionRefuse {
				fmt.Fprintf(w, "%s: %s.\n", r.Site, fleet.Shorten(change))
			}
		}
	}
	return api.WriteTable(w, header, rows, func(r claimRow) []string {
		return []string{
			r.Site, string(r.Action), fmt.Sprintf("%.40s", r.ID), strings.Join(r.Addresses, ", "), r.Master,
			fleet.Shorten(strings.Join(r.Serials, ", ")),
		}
	})
}

// notAcceptedError names the sites that could not be pinned. It returns nil if there are none.
func notAcceptedError(candidates []*siteCandidate) error {
	var absent, problems []string
	var errs []error
	for _, c := range candidates {
		switch {
		case errors.Is(c.err, api.ErrNoAgent):
			absent = append(absent, c.site.Name)
			problems = append(problems, c.contact.RelayProblems...)
		case c.err != nil:
			errs = append(errs, fmt.Errorf("%s was not accepted: %w", c.site.Name, c.err))
		}
	}
	if len(absent) == 0 {
		return errors.Join(errs...)
	}
	err := fmt.Errorf("no master of these sites responds (%d): %s. Repeat the command once they are running",
		len(absent), fleet.JoinNames(absent))
	if slices.Sort(problems); len(problems) > 0 {
		err = fmt.Errorf("%w and reachable. %s", err, strings.Join(slices.Compact(problems), " "))
	}
	if len(errs) == 0 {
		return cmdutil.TimeoutError(err)
	}
	return errors.Join(append(errs, err)...)
}
