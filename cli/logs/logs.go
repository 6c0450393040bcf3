// Package logs implements `muster logs`, which prints a node's logs, events and audit log.
package logs

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/internal/process"
)

// NewCommand returns `muster logs`.
func NewCommand() *cobra.Command {
	parent := journalCommand(api.LogAgent, &cobra.Command{
		Use:   "logs",
		Short: "Print a node's logs, events or audit log",
		Long: `Print one of a node's logs, oldest line first. The default is the agent's log.
Those of K3s, the kernel and steps may contain secrets, and require the role admin.

With --follow, the command continues after the agent or the machine has restarted.`,
		Example: `  muster --site berlin --node kiosk-7 logs | grep -i level=error
  muster --site berlin --node kiosk-7 logs k3s --since 10m -f
  muster --site berlin logs events`,
	})
	events := cmdutil.QueryCommand(&cobra.Command{
		Use: "events", Args: cobra.NoArgs,
		Short: "List this node's events, such as elections, failovers and reboots",
	}, cmdutil.QueryEndpoint(api.GetEvents), api.WriteEvents)
	audit := cmdutil.QueryCommand(&cobra.Command{
		Use: "audit", Args: cobra.NoArgs,
		Short: "Print this node's audit log",
		Long: `Print the API requests that this node received, including denied ones. Each node
keeps its own log for 30 days. Repeated reads are recorded once an hour. Requests
from the local root user are recorded only if they change something.`,
	}, cmdutil.QueryEndpoint(api.GetAudit), api.WriteAudit)
	steps := cmdutil.QueryCommand(&cobra.Command{
		Use: "steps", Args: cobra.NoArgs,
		Short: "Print the output of failed cloud-config steps (admins only)",
		Long: `Print the output of the last 20 commands that failed in this node's cloud-config
stages, up to the last 8 KiB of each. It survives a reboot and a rollback.`,
	}, cmdutil.QueryEndpoint(api.GetStepOutput), api.WriteLog)
	parent.AddCommand(
		journalCommand(api.LogAgent, &cobra.Command{Use: "agent", Short: "Print the log of Muster's agent"}),
		journalCommand(api.LogK3s, &cobra.Command{Use: "k3s", Short: "Print the log of K3s (admins only)"}),
		journalCommand(api.LogKernel, &cobra.Command{Use: "kernel", Short: "Print the kernel's log (admins only)"}),
		steps, fanout.Query(events), fanout.Query(audit),
	)
	return parent
}

// journalCommand makes c print a log from a node's journal.
func journalCommand(source api.LogSource, c *cobra.Command) *cobra.Command {
	cmdutil.AllowRemote(c).Args = cobra.NoArgs
	since := c.Flags().Duration("since", 6*time.Hour, "start with the lines of the last `DURATION`")
	follow := c.Flags().BoolP("follow", "f", false, "keep printing new lines")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		isText := *output == cmdutil.FormatText
		site, node := cmdutil.Target(c)
		switch {
		case *since < 0:
			return cmdutil.UsageError(errors.New("--since must not be negative"))
		case *follow && !isText:
			return cmdutil.UsageError(errors.New("--follow prints only text"))
		case *follow && site != "" && node == "": // another master could respond after a restart
			return cmdutil.UsageError(errors.New("--follow with --site requires --node"))
		case isText:
			return printLog(c, source, *since, *follow)
		}
		all := []string{}
		collect := func(lines []string) error { all = append(all, lines...); return nil }
		if err := readLog(c, source, *since, false, collect); err != nil {
			return err
		}
		return cmdutil.Print(c, *output, all, api.WriteLog)
	}
	return c
}

// printLog prints a log as text.
func printLog(c *cobra.Command, source api.LogSource, since time.Duration, follow bool) error {
	count := 0
	err := readLog(c, source, since, follow, func(lines []string) error {
		count += len(lines)
		return api.WriteLog(c.OutOrStdout(), lines)
	})
	if err == nil && count == 0 {
		fmt.Fprintf(c.ErrOrStderr(), "The %s log has no lines from the last %s.\n", source, since)
	}
	return err
}

// readLog passes each page of a log to emit. If follow is set, it polls until the command is interrupted.
func readLog(c *cobra.Command, source api.LogSource, since time.Duration, follow bool, emit func([]string) error) error {
	req, start := api.JournalRequest{Source: source}, time.Now().Add(-since)
	progress := cmdutil.NewProgress(c.ErrOrStderr())
	for responded := false; ; {
		req.Seconds = int64(time.Since(start) / time.Second)
		page, err := cmdutil.Call(c, api.GetJournal, req)
		_, isRejected := errors.AsType[*api.ExitError](err)
		switch {
		case follow && c.Context().Err() != nil:
			return nil
		case err == nil:
			req.Cursor, responded = page.Cursor, true
			progress = cmdutil.NewProgress(c.ErrOrStderr()) // the next outage is reported too
			err = emit(page.Lines)
		case follow && responded && !isRejected:
			err = progress.Report("", cmdutil.DescribeOutage(err), nil)
		}
		if err != nil || (!follow && !page.More) {
			return err
		}
		if !page.More {
			_ = process.Sleep(c.Context(), cmdutil.WatchInterval) // the next call notices an interruption
		}
	}
}
