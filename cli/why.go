package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// errUnhealthy sets the exit code of `muster why`. It has no text, because the conditions have been printed.
var errUnhealthy = &api.ExitError{Code: api.ExitFailed, Err: errors.New("")}

func newWhyCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "why", Args: cobra.NoArgs, SuggestFor: []string{"health"},
		Short: "Show what is wrong or pending on this node, and how to fix it",
		Long: `Show the conditions of this node and of its site, each with its severity, type,
reason, message and remedy. In scripts, match the type and the severity. Reasons
and messages can change in any release.

The exit code is 0 if the node is healthy, and 1 if it is not running or has a
condition with the severity "error". A degraded site alone does not change it.`,
		Example: `  muster why
  muster why -o json | jq -r '.[].type'`,
	}
	output := cmdutil.AddOutputFlag(cmdutil.AllowRemote(c))
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := cmdutil.Call(c, api.GetStatus, nil)
		if err != nil {
			return err
		}
		if output.IsStructured() {
			err = output.Encode(c.OutOrStdout(), s.Conditions)
		} else {
			err = api.WriteWhy(c.OutOrStdout(), s)
		}
		if err == nil && !s.Healthy() {
			return errUnhealthy
		}
		return err
	}
	return c
}
