package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

func newApplyCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "apply [SELECTOR]", Args: cobra.MaximumNArgs(1),
		Short: "Roll out the fleet directory, ring by ring",
		Long: `Give each site the configuration and the release that the fleet directory has for
it; see ` + "`muster fleet diff --help`" + `. No site gets them if a file is invalid or
not committed, or if the checkout is behind its Git upstream, which is fetched first.
A site that refuses its files, or names an unknown commit, is left out alone.

The preview decrypts nothing: sites get stand-ins for changed secrets until you
confirm. It marks the pinned machines to which this computer has not sent any yet.

The label "ring" orders the sites: numbers first, and sites without the label
last. A site gets a change once the earlier rings have run it for their
upgrade.ring_wait, with no check becoming worse. If no earlier ring is to get it,
one site goes first. A first configuration and a return to the last good one do not
wait. SELECTOR limits which sites change, but not which ones they wait for.

For an urgent secret, edit sites/NAME.sops.yaml with sops, and apply only that site,
as in the example. A site gets its files as a whole, so read the preview: to hold back
a release that waits, set upgrade.release in sites/NAME.yaml to the one that it runs.

A user who has left the files is removed first, at every site whose master responds,
even one in conflict. The other sites keep the user until a later run. To deny the
key at the relays, run ` + "`muster --sites all user remove`" + `.

The sites' tokens are recorded in tokens/. Commit those changes.
The relays get the roster; see ` + "`muster relay sync --help`" + `.

Repeat the command, from any checkout, until it exits with 0. Ctrl-C stops it, but
not the changes that have begun.

Exit codes: 0 all sites match, 1 a change has failed or made a site worse,
2 invalid file, 3 work remains, 4 declined, or it needs a pull, --force or --overwrite.`,
		Example: `  muster fleet apply --commit 'Release v2'
  muster fleet apply shop-7 --skip-wait --now --commit 'Replace the payment key'
  muster fleet apply --yes -o json    # from a timer`,
	}
	output, confirm := cmdutil.AddOutputFlag(c), cmdutil.AddConfirmFlags(c)
	plan, opts := &fleet.Plan{}, fleet.ApplyOptions{}
	c.Flags().BoolVar(&plan.Now, "now", false, cmdutil.NowUsage)
	c.Flags().BoolVar(&plan.Retry, "retry", false, "try a revision, or its wait, again at the sites where it has failed")
	c.Flags().BoolVar(&plan.Force, "force", false, "apply uncommitted edits, or else discard a site's unknown commit")
	c.Flags().BoolVar(&plan.Overwrite, "overwrite", false, "reverse the changes that were made at a site by hand")
	c.Flags().BoolVar(&plan.SkipWait, "skip-wait", false, "begin each ring as soon as the one before has the change")
	message := c.Flags().String(fleetutil.CommitFlag, "",
		"commit the fleet's files with this `MESSAGE`, and then what the run records")
	c.MarkFlagsMutuallyExclusive(fleetutil.CommitFlag, "force")
	skip := c.Flags().StringArray("skip", nil, "neither change nor wait for the sites of this `SELECTOR`")
	c.Flags().DurationVar(&opts.OfflineTimeout, "offline-timeout", cmdutil.UnreachableTimeout,
		"how long a site may be offline during its own change")
	c.Flags().DurationVar(&opts.Timeout, "timeout", time.Hour, "how long to wait for a site to finish, or for its ring")
	c.RunE = func(c *cobra.Command, args []string) error {
		if opts.OfflineTimeout <= 0 || opts.Timeout <= 0 {
			return cmdutil.UsageError(errors.New("--timeout and --offline-timeout must be positive"))
		}
		if err := compareSites(c, plan, args, *skip, confirm.DryRun()); err != nil {
			return cmdutil.WrapInterrupted(err, "nothing was changed")
		}
		if warning := plan.ForcedWarning(); warning != "" {
			cmdutil.Warnf(c, "%s", warning)
		}
		refusal := plan.Refusal()
		hasNothingToDo := confirm.DryRun() || (plan.IsBehind && !plan.HasChanges())
		if refusal != nil && hasNothingToDo {
			return cmp.Or(printPlan(c, *output, plan), refusal)
		}
		needsConfirmation := plan.NeedsConfirmation()
		if confirm.DryRun() || needsConfirmation || refusal != nil {
			preview := func(w io.Writer, _ []*fleet.SitePlan) error { return writePlan(w, plan) }
			if proceed, err := cmdutil.ConfirmPlan(c, confirm, *output, plan.Sites, preview); !proceed {
				return err
			}
			opts.IsConfirmed = needsConfirmation // a refusal alone is no reason to decrypt
		}
		apply := func() error { return applyPlan(c, *output, plan, opts) }
		if c.Flags().Changed(fleetutil.CommitFlag) {
			return commitAround(c, plan, *message, apply)
		}
		return apply()
	}
	return c
}

func applyPlan(c *cobra.Command, output cmdutil.Format, plan *fleet.Plan, opts fleet.ApplyOptions) error {
	unrecorded := len(plan.UnrecordedTokens())
	opts.Progress = timedLines(c.ErrOrStderr())
	if err := plan.Apply(c.Context(), opts); err != nil {
		return err
	}
	statuses := func(w io.Writer, _ []*fleet.SitePlan) error { return plan.WriteStatuses(w) }
	if err := cmdutil.Print(c, output, plan.Sites, statuses); err != nil {
		return err
	}
	if len(plan.UnrecordedTokens()) < unrecorded || plan.SavedRecoveryKeys() {
		fleetutil.RemindToCommit(c, "Updated %s.", plan.Directory.Path(""))
	}
	warnAboutFormerUsers(c, plan.Directory)
	if c.Context().Err() != nil {
		return cmdutil.TimeoutError(errors.New("interrupted; the changes that have begun continue. Repeat the command"))
	}
	// One relay may be down, unless it would then admit a denied key when it returns.
	if !updateRelays(c, plan) && plan.Directory.HasDenials() {
		return cmp.Or(plan.Result(), exitWith(api.ExitTimeout, "work remains. Repeat the command later"))
	}
	return plan.Result()
}

// updateRelays reports whether all relays are up to date. A checkout that is behind, or was edited during the run,
// sends only its denials.
func updateRelays(c *cobra.Command, plan *fleet.Plan) bool {
	_, dir, err := fleetutil.OpenDirectory() // the run may have recorded new tokens
	if err != nil || plan.IsBehind || len(dir.EditedSince(plan.Directory)) > 0 {
		return fleetutil.SendDenials(c, plan.Directory)
	}
	fleetutil.UpdateRelayAdmins(c, dir)
	return fleetutil.WarnAboutRelays(c, dir.SendRoster(c.Context()))
}

// compareSites fills in plan for the sites that the optional argument selects.
func compareSites(c *cobra.Command, plan *fleet.Plan, args, skip []string, isDryRun bool) error {
	cfg, dir, err := fleetutil.OpenDirectory()
	if err != nil {
		return err
	}
	plan.Directory = dir
	plan.Dialer = fleet.Masters(cfg)
	selector := fleet.All
	if len(args) > 0 { // even if it is empty, as from an unset shell variable
		selector = args[0]
	}
	if plan.Selected, err = dir.Select(selector); err != nil {
		return err
	}
	for _, selector := range skip {
		sites, err := dir.Select(selector)
		if err != nil {
			return fmt.Errorf("--skip: %w", err)
		}
		plan.Skipped = append(plan.Skipped, sites...)
	}
	stored, err := dir.Stored(dir.Sites()...)
	if err != nil {
		return err
	}
	if err := fleet.CheckRelays(stored); err != nil {
		return err
	}
	warnAboutFiles(c, stored)
	warnAboutFactoryTokens(c, dir, plan.Selected)
	if err := readCheckout(c, plan, isDryRun); err != nil {
		return err
	}
	if !isDryRun && !plan.IsBehind {
		if changed, err := dir.PinRelays(stored, false); err != nil {
			return fmt.Errorf("update the relays in the site files: %w", err)
		} else if changed {
			fleetutil.RemindToCommit(c, "Updated the relays in %s.", dir.Path(client.PinsDir))
		}
	}
	sites := dir.Sites()
	table, opts := fleet.OpenTable(cfg), fleet.RefreshOptions{OnlyChanged: true, Progress: fleetutil.SiteProgress(c)}
	if err := table.Refresh(c.Context(), sites, opts); err != nil {
		return err
	}
	return plan.Compare(c.Context(), stored, table.Rows(sites))
}

// readCheckout refuses uncommitted edits, which the next run from another checkout would not have.
func readCheckout(c *cobra.Command, plan *fleet.Plan, isDryRun bool) (err error) {
	if plan.Checkout, err = plan.Directory.Checkout(c.Context()); err != nil {
		return fmt.Errorf("read the history of the fleet directory: %w", err)
	}
	if plan.IsBehind, err = plan.Directory.IsBehind(c.Context()); err != nil {
		cmdutil.Warnf(c, "cannot fetch Git's upstream, so this checkout may be old: %v.", err)
	}
	switch edited := fleet.JoinNames(plan.Checkout.Uncommitted); {
	case !plan.Checkout.HasGit():
		cmdutil.Warnf(c, "the fleet directory is not in Git, so nothing keeps an old copy of it from undoing changes, "+
			"and only `muster --sites all user remove` denies a key.")
	case edited == "", c.Flags().Changed(fleetutil.CommitFlag):
	case plan.Force, isDryRun:
		cmdutil.Warnf(c, "these files are not committed: %s.", edited)
	default:
		return exitWith(api.ExitRefused, "these files are not committed: "+edited+". Commit and push them, or pass --commit MESSAGE")
	}
	return nil
}

// warnAboutFiles names the likely mistakes in a valid directory.
func warnAboutFiles(c *cobra.Command, desired []fleet.Desired) {
	if slices.ContainsFunc(desired, func(s fleet.Desired) bool { return len(s.Admins()) == 1 }) {
		cmdutil.Warnf(c, "p2p.users has only one admin key. If it is lost, so are the tokens and all remote access. "+
			"Add a second key, and keep it offline.")
	}
}

func printPlan(c *cobra.Command, output cmdutil.Format, plan *fleet.Plan) error {
	text := func(w io.Writer, _ []*fleet.SitePlan) error { return writePlan(w, plan) }
	return cmdutil.Print(c, output, plan.Sites, text)
}

func writePlan(w io.Writer, plan *fleet.Plan) error {
	return errors.Join(plan.WriteDiffs(w), plan.WriteStatuses(w))
}

// timedLines returns a function that writes a line with the time. It is safe for concurrent use.
func timedLines(w io.Writer) func(format string, args ...any) {
	var mu sync.Mutex
	return func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintf(w, "%s  %s\n", time.Now().Format(time.TimeOnly), strings.TrimSpace(fmt.Sprintf(format, args...)))
	}
}

// exitWith returns the error for an exit code. An empty message prints nothing.
func exitWith(code int, message string) error {
	if code == api.ExitOK {
		return nil
	}
	return &api.ExitError{Code: code, Err: errors.New(message)}
}

// warnAboutFormerUsers names the latest user who has left the files, and whom the relays still serve.
func warnAboutFormerUsers(c *cobra.Command, dir *fleet.Directory) {
	users, err := dir.FormerUsers(c.Context())
	if err == nil {
		users, err = dir.Deniable(users)
	}
	if err != nil {
		cmdutil.Warnf(c, "%v.", err)
	} else if len(users) > 0 { // by key, because the name may have a new one
		cmdutil.Warnf(c, "former users whose keys are not denied: %d. Offline sites still accept them. For %s, run "+
			"`muster --sites all user remove %s`.", len(users), users[0].Name, users[0].ID)
	}
}
