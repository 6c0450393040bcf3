package cli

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
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
)

var errSitesWithTarget = cmdutil.UsageError(errors.New("--sites cannot be used with --site, --node or --run-dir"))

// sitesUnsupportedError names the commands that accept --sites.
func sitesUnsupportedError(root *cobra.Command) error {
	var paths []string
	for queue := []*cobra.Command{root}; len(queue) > 0; queue = queue[1:] {
		c := queue[0]
		queue = append(queue, c.Commands()...)
		if c.Flags().Lookup(cmdutil.SitesFlag) != nil {
			paths = append(paths, strings.TrimPrefix(c.CommandPath(), root.Name()+" "))
		}
	}
	slices.Sort(paths)
	return cmdutil.UsageError(fmt.Errorf("--sites works only with these commands: %s. For one site, use --site NAME",
		strings.Join(paths, ", ")))
}

// fleetChange describes how a command that changes sites affects the fleet directory. The zero value leaves it alone.
type fleetChange struct {
	// record updates the directory after the command has run on the sites.
	record func(*fanOut) error
	// preview announces or refuses an effect of record that needs no site. It runs before the confirmation.
	preview func(*fanOut) error
}

// fanOutQuery adds --sites to a command that only reads. Its RunE must be safe for concurrent use.
func fanOutQuery(c *cobra.Command) *cobra.Command { return addSitesFlag(c, nil) }

// fanOutChange adds --sites, with a confirmation, to a command that changes a site. Its RunE must be idempotent, and safe
// for concurrent use.
func fanOutChange(c *cobra.Command, change fleetChange) *cobra.Command {
	return addSitesFlag(c, &change)
}

func addSitesFlag(c *cobra.Command, change *fleetChange) *cobra.Command {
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
			f := &fanOut{command: c, args: args, run: run, change: change}
			return f.execute(*selector)
		}
		if i := slices.IndexFunc(added, c.Flags().Changed); i >= 0 { // the command itself would ignore it
			return cmdutil.UsageError(fmt.Errorf("--%s requires --sites", added[i]))
		}
		return run(c, args)
	}
	return c
}

// siteTimeout keeps one slow or compromised site from holding up the report. Tests shorten it.
var siteTimeout = 2 * time.Minute

// outcome is the result of a command on one site.
type outcome string

const (
	outcomePending     outcome = "pending" // not attempted
	outcomeDone        outcome = "done"
	outcomeUnchanged   outcome = "unchanged" // the site does not have the user to remove
	outcomeFailed      outcome = "failed"
	outcomeUnreached   outcome = "unreached"
	outcomeInterrupted outcome = "interrupted" // a change may have taken effect
	outcomeSkipped     outcome = "skipped"
)

// siteResult is an element of the output of `--sites SELECTOR -o json`.
type siteResult struct {
	Site    string  `json:"site"`
	Outcome outcome `json:"outcome"`
	Error   string  `json:"error,omitempty"`
	// Result is the command's own JSON output.
	Result json.RawMessage `json:"result,omitempty"`

	output string
}

// fail records the error of a call that used ctx, if there is one.
func (r *siteResult) fail(ctx context.Context, err error) {
	if err == nil {
		return
	}
	r.Outcome, r.Error = outcomeFailed, fleet.Shorten(err.Error())
	switch exit, _ := errors.AsType[*api.ExitError](err); {
	case errors.Is(err, errUserNotFound):
		r.Outcome = outcomeUnchanged
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		r.Outcome, r.Error = outcomeUnreached, fmt.Sprintf("the site did not respond within %s", siteTimeout)
	case ctx.Err() != nil:
		r.Outcome = outcomeInterrupted
	case exit == nil && errors.Is(err, api.ErrNoAgent), exit != nil && exit.Code == api.ExitTimeout:
		r.Outcome = outcomeUnreached
	}
}

// fanOut runs one command on many sites. It keeps no state between runs: a site's own state says what is left to do.
type fanOut struct {
	command *cobra.Command
	args    []string
	run     func(*cobra.Command, []string) error
	change  *fleetChange // nil for a query

	config  client.Config
	sites   []api.Site
	format  cmdutil.Format
	results []*siteResult
	mu      sync.Mutex // serialises progress lines
}

func (f *fanOut) isChange() bool { return f.change != nil }

func (f *fanOut) execute(selector string) error {
	c := f.command
	if err := f.prepare(); err != nil {
		return err
	}
	if err := f.findSites(selector); err != nil {
		return err
	}
	pending := f.with(outcomePending)
	if !f.isChange() {
		f.runAll(pending)
		return f.report()
	}
	f.printGroups(outcomeSkipped, outcomeUnreached, outcomeFailed)
	if f.change.preview != nil {
		if err := f.change.preview(f); err != nil {
			return err
		}
	} else if len(pending) == 0 {
		return f.report()
	}
	fmt.Fprintf(c.ErrOrStderr(), "`%s` will run on these sites (%d), all at once: %s\n",
		c.CommandPath(), len(pending), siteNames(pending))
	if proceed, err := cmdutil.ConfirmationOf(c).Ask(c); !proceed {
		if err == nil && f.format.IsStructured() {
			return f.format.Encode(c.OutOrStdout(), f.results)
		}
		return err
	}
	if err := c.Flags().Set("yes", "true"); err != nil {
		return err
	}
	f.runAll(pending)
	var directoryErr error
	if f.change.record != nil {
		directoryErr = f.change.record(f)
	}
	return errors.Join(f.report(), directoryErr)
}

// prepare checks the flags before any site is called.
func (f *fanOut) prepare() error {
	flags := f.command.Flags()
	if slices.ContainsFunc(cmdutil.TargetFlags, flags.Changed) {
		return errSitesWithTarget
	}
	if f.format = cmdutil.Format(flags.Lookup("output").Value.String()); f.format.IsStructured() {
		return flags.Set("output", string(cmdutil.FormatJSON))
	}
	return nil
}

// findSites creates a result for each site. Those that are absent are not tried again, because each would take long.
func (f *fanOut) findSites(selector string) error {
	cfg, sites, err := selectSites(selector)
	if err != nil {
		return err
	}
	table, opts := fleet.OpenTable(cfg), fleet.RefreshOptions{OnlyChanged: true, Progress: siteProgress(f.command)}
	if err := table.Refresh(f.command.Context(), sites, opts); err != nil {
		return cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	f.config, f.sites = cfg, sites
	for _, row := range table.Rows(sites) {
		r := &siteResult{Site: row.Name, Outcome: outcomeUnreached, Error: string(row.State) + ": " + row.Reason}
		switch {
		case row.IsUp(), row.State == fleet.StateError: // the command itself may work
			r.Outcome, r.Error = outcomePending, ""
		case row.State == fleet.StateConflict, row.State == fleet.StateRefused:
			r.Outcome = outcomeFailed
		case row.State == fleet.StateUnconfirmed:
			r.Outcome = outcomeSkipped
		}
		f.results = append(f.results, r)
	}
	return nil
}

// runAll runs the command on all of the sites at once.
func (f *fanOut) runAll(sites []*siteResult) {
	fleet.ForEach(f.command.Context(), sites, func(r *siteResult) {
		ctx, cancel := context.WithTimeout(f.command.Context(), siteTimeout)
		defer cancel()
		f.runOn(ctx, r)
	})
}

// runOn runs the command on one site.
func (f *fanOut) runOn(ctx context.Context, r *siteResult) {
	var out bytes.Buffer
	c, release := cmdutil.ForSite(ctx, f.command, r.Site, &out)
	err := f.run(c, f.args)
	release()
	r.Outcome, r.output = outcomeDone, out.String()
	if r.fail(ctx, err); json.Valid(out.Bytes()) {
		r.Result = out.Bytes()
	}
	if f.isChange() {
		headline, _, _ := strings.Cut(r.output, "\n")
		f.progress("%s: %s. %s", r.Site, r.Outcome, cmp.Or(r.Error, fleet.Shorten(strings.Trim(headline, "{"))))
	}
}

func (f *fanOut) progress(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fmt.Fprintf(f.command.ErrOrStderr(), format+"\n", args...)
}

func (f *fanOut) with(o outcome) []*siteResult {
	return slices.DeleteFunc(slices.Clone(f.results), func(r *siteResult) bool { return r.Outcome != o })
}

// printGroups names the sites with each of the outcomes, with one of their errors.
func (f *fanOut) printGroups(outcomes ...outcome) {
	for _, o := range outcomes {
		if group := f.with(o); len(group) > 0 {
			fmt.Fprintf(f.command.ErrOrStderr(), "%s (%d): %s\n", o, len(group), siteNames(group))
			if first := group[0]; first.Error != "" {
				fmt.Fprintf(f.command.ErrOrStderr(), "  %s: %s\n", first.Site, first.Error)
			}
		}
	}
}

func sitesOf(results []*siteResult) (names []string) {
	for _, r := range results {
		names = append(names, r.Site)
	}
	return names
}

func siteNames(results []*siteResult) string { return fleet.JoinNames(sitesOf(results)) }

// report prints the results, and returns an error unless every site is done.
func (f *fanOut) report() error {
	var err error
	switch {
	case f.format.IsStructured():
		err = f.format.Encode(f.command.OutOrStdout(), f.results)
	case !f.isChange():
		for _, r := range f.results {
			// The text is indented so that a site cannot forge another one's heading.
			text := strings.ReplaceAll(strings.TrimSpace(r.output+r.Error), "\n", "\n  ")
			err = cmp.Or(err, cmdutil.Printf(f.command, "==> %s <==\n  %s\n\n", r.Site, cmp.Or(text, string(r.Outcome))))
		}
	}
	done := len(f.with(outcomeDone))
	text, code := fmt.Sprintf("%d of %d sites are done", done, len(f.results)), api.ExitOK
	for _, worse := range []struct {
		outcome outcome
		code    int
	}{
		{outcomeSkipped, api.ExitRefused},
		{outcomePending, api.ExitTimeout},
		{outcomeInterrupted, api.ExitTimeout},
		{outcomeUnreached, api.ExitTimeout},
		{outcomeFailed, api.ExitFailed},
	} {
		if group := f.with(worse.outcome); len(group) > 0 {
			text, code = text+fmt.Sprintf("\n%s (%d): %s", worse.outcome, len(group), siteNames(group)), worse.code
		}
	}
	switch {
	case code == api.ExitTimeout && f.isChange():
		text += "\nNothing is queued. Repeat the command to finish."
	case code == api.ExitOK && f.isChange():
		fmt.Fprintln(f.command.ErrOrStderr(), text+".")
	}
	if err != nil || code == api.ExitOK {
		return err
	}
	return &api.ExitError{Code: code, Err: errors.New(text)}
}
