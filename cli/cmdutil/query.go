package cmdutil

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

// QueryCommand makes c query the agent and print the response in the selected format.
func QueryCommand[T any](
	c *cobra.Command, query func(context.Context, *api.Client, []string) (T, error), text func(io.Writer, T) error,
) *cobra.Command {
	output := AddOutputFlag(AllowRemote(c))
	c.RunE = func(c *cobra.Command, args []string) error {
		resp, err := query(c.Context(), Client(c), args)
		if err != nil {
			return err
		}
		return Print(c, *output, resp, text)
	}
	return c
}

// QueryEndpoint adapts an endpoint without arguments for QueryCommand.
func QueryEndpoint[T any](e api.Endpoint[api.Empty, T]) func(context.Context, *api.Client, []string) (T, error) {
	return func(ctx context.Context, c *api.Client, _ []string) (T, error) { return api.Call(ctx, c, e, nil) }
}
