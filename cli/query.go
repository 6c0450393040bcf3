package cli

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// queryCommand makes c query the agent and print the response in the selected format.
func queryCommand[T any](
	c *cobra.Command, query func(context.Context, *api.Client, []string) (T, error), text func(io.Writer, T) error,
) *cobra.Command {
	output := cmdutil.AddOutputFlag(cmdutil.AllowRemote(c))
	c.RunE = func(c *cobra.Command, args []string) error {
		resp, err := query(c.Context(), cmdutil.Client(c), args)
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, resp, text)
	}
	return c
}

// queryEndpoint adapts an endpoint without arguments for queryCommand.
func queryEndpoint[T any](e api.Endpoint[api.Empty, T]) func(context.Context, *api.Client, []string) (T, error) {
	return func(ctx context.Context, c *api.Client, _ []string) (T, error) { return api.Call(ctx, c, e, nil) }
}

// confirmPlan shows what a destructive command will do, and reports whether it may proceed. With --dry-run, the plan is
// the command's output. Otherwise it goes to standard error, so that standard output holds only the result.
func confirmPlan[T any](
	c *cobra.Command, confirm *cmdutil.Confirmation, output cmdutil.Format, plan T, text func(io.Writer, T) error,
) (proceed bool, err error) {
	if confirm.DryRun() {
		err = cmdutil.Print(c, output, plan, text)
	} else {
		err = text(c.ErrOrStderr(), plan)
	}
	if err != nil {
		return false, err
	}
	return confirm.Ask(c)
}

// confirmAction is confirmPlan for a command whose effect is described by a fixed text.
func confirmAction(c *cobra.Command, confirm *cmdutil.Confirmation, effect string) (proceed bool, err error) {
	return confirmPlan(c, confirm, cmdutil.FormatText, effect, func(w io.Writer, effect string) error {
		_, err := fmt.Fprintln(w, effect)
		return err
	})
}

// optionalArg returns the first argument, or "" if there is none.
func optionalArg(args []string) string {
	if len(args) == 0 {
		return ""
	}
	return args[0]
}
