package cli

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
	"github.com/muster-edge/muster/cli/fleet"
	"github.com/muster-edge/muster/cli/remote"
)

// applyErrors are the messages of `muster sites apply`, by exit code.
var applyErrors = map[int]string{
	api.ExitUsage: "a site refuses its configuration, so no site was changed",
	api.ExitFailed: "a change has failed, and later rings do not get it. Do not repair it with `muster rollout` or " +
		"`muster config`: revert or correct the files and apply them, or repeat the same revision with --retry",
	api.ExitTimeout: "work remains. Repeat the command later",
}

func newSitesApplyCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "apply [SELECTOR]", Args: cobra.MaximumNArgs(1),
		Short: "Roll out the fleet directory, ring by ring",
		Long: `Give each site the configuration and the release that the fleet directory has for
it; see ` + "`muster sites diff --help`" + `. If any site refuses its file, none is changed.

The label "ring" orders the selected sites: numbers first, and sites without the
label last. A ring passes when at least one of its sites has finished, and none
is worse than before. A site that is offline or in conflict is left for later. One
that is paused or outside its window continues by itself, and does not count as
finished.

A user who has left the files is removed first, at every site whose master responds,
even one in conflict. The other sites keep the user until a later run. The key is
added to ` + fleet.DenyFile + `, and the sites' tokens are recorded in tokens/. Commit those changes.

The command keeps no state, so repeat it until it exits with 0. Ctrl-C stops it,
but not the changes that have begun.

Exit codes: 0 all sites match, 1 a change has failed or made a site worse,
2 invalid file, 3 work remains, 4 declined.`,
		Example: `  muster sites apply
  muster sites apply ring=0 --now
  muster sites apply --yes -o json    # from a timer`,
	}
	output, confirm := cmdutil.AddOutputFlag(c), cmdutil.AddConfirmFlags(c)
	plan, opts := &fleet.Plan{}, fleet.ApplyOptions{}
	c.Flags().BoolVar(&plan.Now, "now", false, nowUsage)
	c.Flags().BoolVar(&plan.Retry, "retry", false, "try a revision again at the sites where it has failed")
	c.Flags().DurationVar(&opts.OfflineTimeout, "offline-timeout", unreachableTimeout,
		"how long a site may be offline during its own change")
	c.Flags().DurationVar(&opts.Timeout, "timeout", time.Hour, "how long to wait for a site to finish")
	c.Flags().DurationVar(&opts.Soak, "soak", time.Minute, "how long to wait after a ring before checking its health again")
	c.RunE = func(c *cobra.Command, args []string) error {
		if opts.OfflineTimeout <= 0 || opts.Timeout <= 0 {
			return cmdutil.UsageError(errors.New("--timeout and --offline-timeout must be positive"))
		}
		sites, err := compareSites(c, plan, args)
		if err != nil {
			return err
		}
		if plan.ExitCode() == api.ExitUsage {
			return cmp.Or(printPlan(c, *output, plan), exitWith(api.ExitUsage, applyErrors[api.ExitUsage]))
		}
		if confirm.DryRun() || plan.HasChanges() {
			preview := func(w io.Writer, _ []*fleet.SitePlan) error { return writePlan(w, plan) }
			if proceed, err := confirmPlan(c, confirm, *output, plan.Sites, preview); !proceed {
				return err
			}
		}
		leavers, unrecorded := plan.Leavers, len(plan.UnrecordedTokens())
		opts.Progress = timedLines(c.ErrOrStderr())
		if err := plan.Apply(c.Context(), opts); err != nil {
			return err
		}
		statuses := func(w io.Writer, _ []*fleet.SitePlan) error { return plan.WriteStatuses(w) }
		if err := cmdutil.Print(c, *output, plan.Sites, statuses); err != nil {
			return err
		}
		if len(plan.UnrecordedTokens()) < unrecorded {
			fmt.Fprintf(c.ErrOrStderr(), "Updated %s. Commit it.\n", plan.Directory.Path("tokens"))
		}
		explainDenial(c, plan.Directory, leavers)
		if c.Context().Err() != nil {
			return cmdutil.TimeoutError(errors.New("interrupted; the changes that have begun continue. Repeat the command"))
		}
		code := plan.ExitCode()
		if !checkRelays(c, plan.Directory, sites) {
			code = cmp.Or(code, api.ExitTimeout)
		}
		return exitWith(code, applyErrors[code])
	}
	return c
}

// openDirectory opens the fleet directory. Where this platform cannot validate a configuration, only the sites do.
func openDirectory(cfg remote.Config) (*fleet.Directory, error) {
	return fleet.OpenDirectory(cfg, localConfig.check)
}

// compareSites fills in plan for the sites that the optional argument selects, and returns their site files.
func compareSites(c *cobra.Command, plan *fleet.Plan, args []string) ([]api.Site, error) {
	selector := fleet.All
	if len(args) > 0 { // even if it is empty, as from an unset shell variable
		selector = args[0]
	}
	cfg, sites, err := selectSites(selector)
	if err != nil {
		return nil, err
	}
	if plan.Directory, err = openDirectory(cfg); err != nil {
		return nil, err
	}
	desired, err := plan.Directory.Render(c.Context(), sites...)
	if err != nil {
		return nil, cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	warnAboutFiles(c, desired)
	table, opts := fleet.OpenTable(cfg), fleet.RefreshOptions{OnlyChanged: true, Progress: siteProgress(c)}
	if err = table.Refresh(c.Context(), sites, opts); err == nil {
		plan.Dialer = fleet.Masters(cfg)
		err = plan.Compare(c.Context(), desired, table.Rows(sites))
	}
	return sites, cmdutil.WrapInterrupted(err, "nothing was changed")
}

// warnAboutFiles names the likely mistakes in a valid directory.
func warnAboutFiles(c *cobra.Command, desired []fleet.Desired) {
	if slices.ContainsFunc(desired, func(s fleet.Desired) bool { return len(s.Admins()) == 1 }) {
		warnf(c, "p2p.users has only one admin key. If it is lost, so are the tokens and all remote access. "+
			"Add a second key, and keep it offline.")
	}
}

func warnf(c *cobra.Command, format string, args ...any) {
	fmt.Fprintf(c.ErrOrStderr(), "Warning: "+format+"\n", args...)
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
