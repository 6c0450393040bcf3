package cmdutil

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

// completionTimeout limits how long shell completion waits for the agent.
const completionTimeout = 2 * time.Second

// CompleteOne completes a command's only argument from an agent endpoint.
func CompleteOne[T any](known api.Endpoint[api.Empty, []T], name func(T) string) cobra.CompletionFunc {
	return CompleteFrom(QueryEndpoint(known), name)
}

// CompleteFrom is like CompleteOne for any query.
func CompleteFrom[T any](
	query func(context.Context, *api.Client, []string) ([]T, error), name func(T) string,
) cobra.CompletionFunc {
	return func(c *cobra.Command, args []string, _ string) (names []string, _ cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		ctx, cancel := context.WithTimeout(c.Context(), completionTimeout)
		defer cancel()
		all, err := query(ctx, Client(c), nil)
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		for _, one := range all {
			if text := name(one); text != "" {
				names = append(names, text)
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteNodes completes the hostname of one of the site's nodes.
var CompleteNodes = CompleteOne(api.GetNodes, func(n api.Node) string {
	if n.Pending != nil {
		return ""
	}
	return n.Hostname
})
