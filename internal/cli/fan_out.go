package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/client/fleet"
	"github.com/muster-edge/muster/internal/client/remote"
	"github.com/muster-edge/muster/internal/sanitize"
)

// The commands that accept --sites. Their RunE must be safe for concurrent use, and a change must be idempotent.
var (
	fleetQueries = []string{
		"status", "why", "nodes", "node list", "events", "config status", "rollout status", "rollout history",
		"user list", "user audit", "policy show", "dns list",
	}
	fleetChanges = []string{
		"config apply", "rollout pause", "rollout resume", "rollout stop", "user add", "user remove", "token rotate",
	}
)

var errSitesWithTarget = cmdutil.UsageError(errors.New("--sites cannot be used with --site, --node or --run-dir"))

// addFanOut adds --sites to the commands that accept it.
func addFanOut(root *cobra.Command) {
	for _, path := range slices.Concat(fleetQueries, fleetChanges) {
		c, _, err := root.Find(strings.Fields(path))
		if err != nil {
			panic(err)
		}
		selector := c.Flags().String(cmdutil.SitesFlag, "", "run on each site that `SELECTOR` selects; see muster sites --help")
		isChange := slices.Contains(fleetChanges, path)
		if isChange && c.Flags().Lookup("yes") == nil {
			cmdutil.AddConfirmFlags(c)
			c.Flags().Lookup("yes").Usage = "with --sites, do not prompt for confirmation"
			c.Flags().Lookup("dry-run").Usage = "with --sites, list the sites, and change nothing"
			c.RunE = rejectDryRun(c.RunE)
		}
		run := c.RunE
		c.RunE = func(c *cobra.Command, args []string) error {
			if !cmdutil.HasSites(c) {
				return run(c, args)
			}
			f := &fanOut{command: c, args: args, run: run, path: path, isChange: isChange}
			return f.execute(*selector)
		}
	}
}

// rejectDryRun keeps a command that has no dry run for a single site from ignoring the flag.
func rejectDryRun(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		if cmdutil.ConfirmationOf(c).DryRun() {
			return cmdutil.UsageError(errors.New("--dry-run requires --sites"))
		}
		return run(c, args)
	}
}

// outcome is the result of a command on one site.
type outcome string

const (
	outcomePending   outcome = "pending" // not attempted
	outcomeDone      outcome = "done"
	outcomeUnchanged outcome = "unchanged"
	outcomeFailed    outcome = "failed"
	outcomeUnreached outcome = "unreached"
	outcomeSkipped   outcome = "skipped"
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

// fail records an error, if there is one.
func (r *siteResult) fail(err error) {
	if err == nil {
		return
	}
	r.Outcome, r.Error = outcomeFailed, sanitize.Line(err.Error())
	isUnreached := errors.Is(err, api.ErrNoAgent)
	if exit, ok := errors.AsType[*api.ExitError](err); ok {
		isUnreached = exit.Code == api.ExitTimeout
	}
	if isUnreached {
		r.Outcome = outcomeUnreached
	}
}

// fanOut runs one command on many sites. It keeps no state between runs: a site's own state says what is left to do.
type fanOut struct {
	command  *cobra.Command
	args     []string
	run      func(*cobra.Command, []string) error
	path     string
	isChange bool

	config  remote.Config
	format  cmdutil.Format
	results []*siteResult
	mu      sync.Mutex // serialises progress lines
}

func (f *fanOut) execute(selector string) error {
	c := f.command
	if err := f.prepare(); err != nil {
		return err
	}
	if err := f.findSites(selector); err != nil {
		return err
	}
	pending := f.with(outcomePending)
	if !f.isChange {
		fleet.ForEach(c.Context(), pending, func(r *siteResult) { f.runOn(r) })
		return f.report()
	}
	inWaves, order := f.path == "config apply", "all at once"
	if inWaves {
		var err error
		if pending, err = f.planConfig(); err != nil {
			return err
		}
		order = "one first, and then a tenth at a time"
	}
	f.printGroups(outcomeUnchanged, outcomeSkipped, outcomeUnreached, outcomeFailed)
	if len(pending) == 0 {
		return f.report()
	}
	fmt.Fprintf(c.ErrOrStderr(), "`muster %s` will run on these sites (%d), %s: %s\n",
		f.path, len(pending), order, siteNames(pending))
	if proceed, err := cmdutil.ConfirmationOf(c).Ask(c); !proceed {
		if err == nil && f.format.IsStructured() {
			return f.format.Encode(c.OutOrStdout(), f.results)
		}
		return err
	}
	if err := c.Flags().Set("yes", "true"); err != nil {
		return err
	}
	if inWaves {
		fleet.Waves(c.Context(), pending, f.runOn)
	} else {
		fleet.ForEach(c.Context(), pending, func(r *siteResult) { f.runOn(r) })
	}
	return f.report()
}

// prepare checks the flags before any site is called.
func (f *fanOut) prepare() error {
	flags := f.command.Flags()
	if slices.ContainsFunc(cmdutil.TargetFlags, flags.Changed) {
		return errSitesWithTarget
	}
	if f.path == "token rotate" && !flags.Changed("once") {
		return cmdutil.UsageError(errors.New("--sites requires --once NAME, so that a repeat rotates no token twice"))
	}
	cmdutil.CacheInput(f.command)
	if output := flags.Lookup("output"); output != nil {
		if f.format = cmdutil.Format(output.Value.String()); f.format.IsStructured() {
			return flags.Set("output", string(cmdutil.FormatJSON))
		}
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
	f.config = cfg
	for _, row := range table.Rows(sites) {
		r := &siteResult{Site: row.Name, Outcome: outcomeUnreached, Error: string(row.State) + ": " + row.Reason}
		switch {
		case row.IsUp(), row.State == fleet.StateError: // the command itself may work
			r.Outcome, r.Error = outcomePending, ""
		case row.State == fleet.StateConflict, row.State == fleet.StateRefused:
			r.Outcome = outcomeFailed
		}
		f.results = append(f.results, r)
	}
	return nil
}

// runOn runs the command on one site, and reports whether it succeeded.
func (f *fanOut) runOn(r *siteResult) bool {
	var out bytes.Buffer
	c, release := cmdutil.ForSite(f.command, r.Site, &out)
	err := f.run(c, f.args)
	release()
	r.Outcome, r.output = outcomeDone, out.String()
	if r.fail(err); json.Valid(out.Bytes()) {
		r.Result = out.Bytes()
	}
	if f.path == "token rotate" && err == nil { // the site file needs the new site key; any later call saves it too
		_, _ = f.config.Summary(f.command.Context(), r.Site, 10*time.Second)
	}
	if f.isChange {
		headline, _, _ := strings.Cut(r.output, "\n")
		f.mu.Lock()
		defer f.mu.Unlock()
		fmt.Fprintf(f.command.ErrOrStderr(), "%s: %s. %s\n", r.Site, r.Outcome, cmp.Or(r.Error, strings.Trim(headline, "{")))
	}
	return err == nil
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

// maxSiteNames limits the sites that one message names. The structured output has all.
const maxSiteNames = 100

func siteNames(results []*siteResult) string {
	var names []string
	for _, r := range results[:min(len(results), maxSiteNames)] {
		names = append(names, r.Site)
	}
	if more := len(results) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}

// report prints the results, and returns an error unless every site is done.
func (f *fanOut) report() error {
	var err error
	switch {
	case f.format.IsStructured():
		err = f.format.Encode(f.command.OutOrStdout(), f.results)
	case !f.isChange:
		for _, r := range f.results {
			err = cmp.Or(err, cmdutil.Printf(f.command, "==> %s <==\n%s\n\n", r.Site, strings.TrimSpace(r.output+r.Error)))
		}
	}
	done := len(f.with(outcomeDone)) + len(f.with(outcomeUnchanged))
	text, code := fmt.Sprintf("%d of %d sites are done", done, len(f.results)), api.ExitOK
	for _, worse := range []struct {
		outcome outcome
		code    int
	}{
		{outcomeSkipped, api.ExitRefused},
		{outcomePending, api.ExitTimeout},
		{outcomeUnreached, api.ExitTimeout},
		{outcomeFailed, api.ExitFailed},
	} {
		if group := f.with(worse.outcome); len(group) > 0 {
			text, code = text+fmt.Sprintf("\n%s (%d): %s", worse.outcome, len(group), siteNames(group)), worse.code
		}
	}
	switch {
	case code == api.ExitTimeout && f.isChange:
		text += "\nNothing is queued. Repeat the command to finish."
	case code == api.ExitOK && f.isChange:
		fmt.Fprintln(f.command.ErrOrStderr(), text+".")
	}
	if err != nil || code == api.ExitOK {
		return err
	}
	return &api.ExitError{Code: code, Err: errors.New(text)}
}
