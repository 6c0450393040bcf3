// Package why implements `muster why`, which explains what is wrong with a site.
package why

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
)

// errDegraded sets the exit code of `muster why`. It has no text, because the conditions have been printed.
var errDegraded = &api.ExitError{Code: api.ExitFailed, Err: errors.New("")}

// NewCommand returns `muster why`.
func NewCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "why", Args: cobra.NoArgs, SuggestFor: []string{"health"},
		Short: "Show whether the site is healthy, what is wrong, and how to fix it",
		Long: `Show the verdict on the site and the checks that do not pass; -o wide lists the
others too. Then show each root cause, with its remedy and its consequences, and
this node's other conditions.

JSON and YAML list the conditions, each root cause before its consequences. Match
the type and the severity: reasons and messages can change in any release.
` + "`muster status -o json`" + ` has the verdict and all checks, also those that do not apply.

The exit code is 0 if the site is healthy or updating, and 1 if it is degraded or
the machine has no site.`,
		Example: `  muster why
  muster why -o json | jq -r '.[].type'`,
	}
	output := cmdutil.AddOutputFlag(cmdutil.AllowRemote(c), cmdutil.FormatWide)
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := cmdutil.Call(c, api.GetStatus, nil)
		if err != nil {
			return err
		}
		switch {
		case output.IsStructured():
			all := condition.Reports{}
			for _, f := range s.Faults() {
				all = append(append(all, f.Report), f.Consequences...)
			}
			err = output.Encode(c.OutOrStdout(), all)
		case *output == cmdutil.FormatWide:
			err = api.WriteWhyWide(c.OutOrStdout(), s)
		default:
			err = api.WriteWhy(c.OutOrStdout(), s)
		}
		if err == nil && s.Health.Verdict() == api.SiteDegraded {
			return errDegraded
		}
		return err
	}
	return fanout.Query(c)
}
