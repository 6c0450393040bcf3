package fleet

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

func newAcceptCommand() *cobra.Command {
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
		cfg, sites, err := fleetutil.SelectSites(args[0])
		if err != nil {
			return err
		}
		// A thief can respond for any site that is offline, so pinned nodes are never replaced in bulk.
		sites = slices.DeleteFunc(sites, func(s api.Site) bool { return s.ID != "" && s.Name != args[0] })
		candidates, err := fleet.FindCandidates(c.Context(), cfg, sites)
		if err != nil {
			return cmdutil.WrapInterrupted(err, "nothing was changed")
		}
		plan := []fleet.ClaimRow{}
		for _, candidate := range candidates {
			plan = append(plan, candidate.Rows()...)
		}
		if proceed, err := confirmAcceptance(c, confirm, *output, plan); !proceed {
			return err
		}
		dir, err := fleet.OpenDirectory(cfg)
		if err != nil {
			return err
		}
		accepted, userKeys := []fleet.ClaimRow{}, dir.UserKeys()
		for _, candidate := range candidates {
			if candidate.Err = candidate.Pin(c.Context(), cfg, dir, userKeys); candidate.Err == nil {
				accepted = append(accepted, candidate.Rows()...)
			}
		}
		var names []string
		for _, row := range accepted {
			names = append(names, row.Site)
		}
		fleetutil.SendSites(c, cfg, names...)
		saveRecoveryKeys(c, cfg, dir, names)
		err = cmdutil.Print(c, *output, accepted, func(w io.Writer, accepted []fleet.ClaimRow) error {
			_, err := fmt.Fprintf(w, "Sites accepted: %d.\n", len(accepted))
			return err
		})
		return errors.Join(err, fleet.NotAcceptedError(candidates), replaceFactoryTokens(c, args[0], candidates))
	}
	return c
}

// confirmAcceptance is cmdutil.ConfirmPlan without a prompt if there is nothing to accept.
func confirmAcceptance(
	c *cobra.Command, confirm *cmdutil.Confirmation, output cmdutil.Format, plan []fleet.ClaimRow,
) (proceed bool, err error) {
	isAcceptable := func(r fleet.ClaimRow) bool { return r.Action != fleet.ClaimRefuse }
	if confirm.DryRun() || slices.ContainsFunc(plan, isAcceptable) {
		return cmdutil.ConfirmPlan(c, confirm, output, plan, fleet.WriteClaims)
	}
	if len(plan) > 0 {
		err = fleet.WriteClaims(c.ErrOrStderr(), plan)
	}
	return err == nil, err
}

// saveRecoveryKeys saves the recovery keys of sites that have just been accepted. A site with one machine has no other
// copy that is available when its disk is locked.
func saveRecoveryKeys(c *cobra.Command, cfg client.Config, dir *fleet.Directory, names []string) {
	if !dir.HasBase() || len(names) == 0 {
		return
	}
	isOther := func(s api.Site) bool { return !slices.Contains(names, s.Name) }
	desired, err := dir.Stored(slices.DeleteFunc(dir.Sites(), isOther)...)
	if err != nil {
		cmdutil.Warnf(c, "cannot check for recovery keys: %v. `muster fleet apply` tries again.", err)
	}
	var mu sync.Mutex
	fleet.ForEach(c.Context(), desired, func(s fleet.Desired) {
		changed, err := dir.SaveRecoveryKeys(c.Context(), fleet.Masters(cfg), s)
		mu.Lock()
		defer mu.Unlock()
		if changed {
			fmt.Fprintf(c.ErrOrStderr(), "Saved the disk recovery keys of %s in the fleet directory. Commit them.\n", s.Site.Name)
		}
		if err != nil {
			cmdutil.Warnf(c, "cannot save a recovery key of %s: %s. `muster fleet apply` tries again.",
				s.Site.Name, fleet.Shorten(err.Error()))
		}
	})
}
