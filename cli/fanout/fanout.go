// Package fanout implements --sites, which runs a command on many sites at once and reports the outcome of each.
package fanout

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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

// DirectoryChange describes how a command that changes sites affects the fleet directory. The zero value leaves it
// alone.
type DirectoryChange struct {
	// Record updates the directory after the command has run on the sites.
	Record func(*Run) error
	// Preview announces or refuses an effect of Record that needs no site. It runs before the confirmation.
	Preview func(*Run) error
}

// Query adds --sites to a command that only reads. Its RunE must be safe for concurrent use.
func Query(c *cobra.Command) *cobra.Command { return addSitesFlag(c, nil) }

// Change adds --sites, with a confirmation, to a command that changes a site. Its RunE must be idempotent, and safe
// for concurrent use.
func Change(c *cobra.Command, change DirectoryChange) *cobra.Command {
	return addSitesFlag(c, &change)
}

func addSitesFlag(c *cobra.Command, change *DirectoryChange) *cobra.Command {
	selector := c.Flags().String(cmdutil.SitesFlag, "", "run on each site that `SELECTOR` selects; see muster fleet --help")
	var added []string
	if change != nil && c.Flags().Lookup("yes") == nil {
		cmdutil.AddConfirmFlags(c)
		c.Flags().Lookup("yes").Usage = "with --sites, do not prompt for confirmation"
		c.Flags().Lookup("dry-run").Usage = "with --sites, list the sites, and change nothing"
		added = append(added, "dry-run")
	}
	if c.Flags().Lookup("output") == nil {
		cmdutil.AddOutputFlag(c)
		c.Flags().Lookup("output").Usage = "with --sites, output format: text, json or yaml"
		added = append(added, "output")
	}
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if cmdutil.HasSites(c) {
			f := &Run{Command: c, Args: args, run: run, change: change}
			return f.execute(*selector)
		}
		if i := slices.IndexFunc(added, c.Flags().Changed); i >= 0 { // the command itself would ignore it
			return cmdutil.UsageError(fmt.Errorf("--%s requires --sites", added[i]))
		}
		return run(c, args)
	}
	return c
}

// SiteTimeout keeps one slow or compromised site from holding up the report. Tests shorten it.
var SiteTimeout = 2 * time.Minute

// Outcome is the result of a command on one site.
type Outcome string

// The outcomes of a site.
const (
	OutcomePending     Outcome = "pending" // not attempted
	OutcomeDone        Outcome = "done"
	OutcomeUnchanged   Outcome = "unchanged" // the site does not have the user to remove
	OutcomeFailed      Outcome = "failed"
	OutcomeUnreached   Outcome = "unreached"
	OutcomeInterrupted Outcome = "interrupted" // a change may have taken effect
	OutcomeSkipped     Outcome = "skipped"
)

// SiteResult is an element of the output of `--sites SELECTOR -o json`.
type SiteResult struct {
	Site    string  `json:"site"`
	Outcome Outcome `json:"outcome"`
	Error   string  `json:"error,omitempty"`
	// Result is the command's own JSON output.
	Result json.RawMessage `json:"result,omitempty"`

	output string
}

// fail records the error of a call that used ctx, if there is one.
func (r *SiteResult) fail(ctx context.Context, err error) {
	if err == nil {
		return
	}
	r.Outcome, r.Error = OutcomeFailed, fleet.Shorten(err.Error())
	switch exit, _ := errors.AsType[*api.ExitError](err); {
	case errors.Is(err, ErrUserNotFound):
		r.Outcome = OutcomeUnchanged
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		r.Outcome, r.Error = OutcomeUnreached, fmt.Sprintf("the site did not respond within %s", SiteTimeout)
	case ctx.Err() != nil:
		r.Outcome = OutcomeInterrupted
	case exit == nil && errors.Is(err, api.ErrNoAgent), exit != nil && exit.Code == api.ExitTimeout:
		r.Outcome = OutcomeUnreached
	}
}

// Run is one run of a command on many sites. It keeps no state between runs: a site's own state says what is left
// to do.
type Run struct {
	// Command and Args are what the user ran.
	Command *cobra.Command
	Args    []string
	run     func(*cobra.Command, []string) error
	change  *DirectoryChange // nil for a query

	// Sites are those of Config that were selected, and Results has an entry for each.
	Config  client.Config
	Sites   []api.Site
	format  cmdutil.Format
	Results []*SiteResult
	mu      sync.Mutex // serialises progress lines
}

func (f *Run) isChange() bool { return f.change != nil }

func (f *Run) execute(selector string) error {
	c := f.Command
	if err := f.prepare(); err != nil {
		return err
	}
	if err := f.findSites(selector); err != nil {
		return err
	}
	pending := f.With(OutcomePending)
	if !f.isChange() {
		f.runAll(pending)
		return f.report()
	}
	f.printGroups(OutcomeSkipped, OutcomeUnreached, OutcomeFailed)
	if f.change.Preview != nil {
		if err := f.change.Preview(f); err != nil {
			return err
		}
	} else if len(pending) == 0 {
		return f.report()
	}
	fmt.Fprintf(c.ErrOrStderr(), "`%s` will run on these sites (%d), all at once: %s\n",
		c.CommandPath(), len(pending), siteNames(pending))
	if proceed, err := cmdutil.ConfirmationOf(c).Ask(c); !proceed {
		if err == nil && f.format.IsStructured() {
			return f.format.Encode(c.OutOrStdout(), f.Results)
		}
		return err
	}
	if err := c.Flags().Set("yes", "true"); err != nil {
		return err
	}
	f.runAll(pending)
	var directoryErr error
	if f.change.Record != nil {
		directoryErr = f.change.Record(f)
	}
	return errors.Join(f.report(), directoryErr)
}

// prepare checks the flags before any site is called.
func (f *Run) prepare() error {
	flags := f.Command.Flags()
	if slices.ContainsFunc(cmdutil.TargetFlags, flags.Changed) {
		return cmdutil.ErrSitesWithTarget
	}
	if f.format = cmdutil.Format(flags.Lookup("output").Value.String()); f.format.IsStructured() {
		return flags.Set("output", string(cmdutil.FormatJSON))
	}
	return nil
}

// findSites creates a result for each site. Those that are absent are not tried again, because each would take long.
func (f *Run) findSites(selector string) error {
	cfg, sites, err := fleetutil.SelectSites(selector)
	if err != nil {
		return err
	}
	table := fleet.OpenTable(cfg)
	opts := fleet.RefreshOptions{OnlyChanged: true, Progress: fleetutil.SiteProgress(f.Command)}
	if err := table.Refresh(f.Command.Context(), sites, opts); err != nil {
		return cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	f.Config, f.Sites = cfg, sites
	for _, row := range table.Rows(sites) {
		r := &SiteResult{Site: row.Name, Outcome: OutcomeUnreached, Error: string(row.State) + ": " + row.Reason}
		switch {
		case row.IsUp(), row.State == fleet.StateError: // the command itself may work
			r.Outcome, r.Error = OutcomePending, ""
		case row.State == fleet.StateConflict, row.State == fleet.StateRefused:
			r.Outcome = OutcomeFailed
		case row.State == fleet.StateUnconfirmed:
			r.Outcome = OutcomeSkipped
		}
		f.Results = append(f.Results, r)
	}
	return nil
}

// runAll runs the command on all of the sites at once.
func (f *Run) runAll(sites []*SiteResult) {
	fleet.ForEach(f.Command.Context(), sites, func(r *SiteResult) {
		ctx, cancel := context.WithTimeout(f.Command.Context(), SiteTimeout)
		defer cancel()
		f.runOn(ctx, r)
	})
}

// runOn runs the command on one site.
func (f *Run) runOn(ctx context.Context, r *SiteResult) {
	var out bytes.Buffer
	c, release := cmdutil.ForSite(ctx, f.Command, r.Site, &out)
	err := f.run(c, f.Args)
	release()
	r.Outcome, r.output = OutcomeDone, out.String()
	if r.fail(ctx, err); json.Valid(out.Bytes()) {
		r.Result = out.Bytes()
	}
	if f.isChange() {
		headline, _, _ := strings.Cut(r.output, "\n")
		f.progress("%s: %s. %s", r.Site, r.Outcome, cmp.Or(r.Error, fleet.Shorten(strings.Trim(headline, "{"))))
	}
}

func (f *Run) progress(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fmt.Fprintf(f.Command.ErrOrStderr(), format+"\n", args...)
}

// With returns the results that have the outcome o.
func (f *Run) With(o Outcome) []*SiteResult {
	return slices.DeleteFunc(slices.Clone(f.Results), func(r *SiteResult) bool { return r.Outcome != o })
}

// printGroups names the sites with each of the outcomes, with one of their errors.
func (f *Run) printGroups(outcomes ...Outcome) {
	for _, o := range outcomes {
		if group := f.With(o); len(group) > 0 {
			fmt.Fprintf(f.Command.ErrOrStderr(), "%s (%d): %s\n", o, len(group), siteNames(group))
			if first := group[0]; first.Error != "" {
				fmt.Fprintf(f.Command.ErrOrStderr(), "  %s: %s\n", first.Site, first.Error)
			}
		}
	}
}

// SitesOf returns the names of the sites in results.
func SitesOf(results []*SiteResult) (names []string) {
	for _, r := range results {
		names = append(names, r.Site)
	}
	return names
}

func siteNames(results []*SiteResult) string { return fleet.JoinNames(SitesOf(results)) }

// report prints the results, and returns an error unless every site is done.
func (f *Run) report() error {
	var err error
	switch {
	case f.format.IsStructured():
		err = f.format.Encode(f.Command.OutOrStdout(), f.Results)
	case !f.isChange():
		for _, r := range f.Results {
			// The text is indented so that a site cannot forge another one's heading.
			text := strings.ReplaceAll(strings.TrimSpace(r.output+r.Error), "\n", "\n  ")
			err = cmp.Or(err, cmdutil.Printf(f.Command, "==> %s <==\n  %s\n\n", r.Site, cmp.Or(text, string(r.Outcome))))
		}
	}
	done := len(f.With(OutcomeDone))
	text, code := fmt.Sprintf("%d of %d sites are done", done, len(f.Results)), api.ExitOK
	for _, worse := range []struct {
		outcome Outcome
		code    int
	}{
		{OutcomeSkipped, api.ExitRefused},
		{OutcomePending, api.ExitTimeout},
		{OutcomeInterrupted, api.ExitTimeout},
		{OutcomeUnreached, api.ExitTimeout},
		{OutcomeFailed, api.ExitFailed},
	} {
		if group := f.With(worse.outcome); len(group) > 0 {
			text, code = text+fmt.Sprintf("\n%s (%d): %s", worse.outcome, len(group), siteNames(group)), worse.code
		}
	}
	switch {
	case code == api.ExitTimeout && f.isChange():
		text += "\nNothing is queued. Repeat the command to finish."
	case code == api.ExitOK && f.isChange():
		fmt.Fprintln(f.Command.ErrOrStderr(), text+".")
	}
	if err != nil || code == api.ExitOK {
		return err
	}
	return &api.ExitError{Code: code, Err: errors.New(text)}
}

// ErrUserNotFound fails `--sites SELECTOR user remove` only if every site returns it, so that the command can be
// repeated for sites that were offline.
var ErrUserNotFound = errors.New("user not found")
