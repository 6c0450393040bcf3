package site

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func newLedgerCommand() *cobra.Command {
	return cmdutil.QueryCommand(&cobra.Command{
		Use: "ledger [PREFIX]", Args: cobra.MaximumNArgs(1),
		Short: "List the entries of the site's replicated state",
		Long:  "List ledger entries whose key starts with PREFIX. Secrets are shown as \"sealed\".",
		Example: `  muster site ledger role/
  muster site ledger -o json | jq '.[].key'`,
	}, func(ctx context.Context, c *api.Client, args []string) ([]api.Entry, error) {
		return api.Call(ctx, c, api.GetLedger, cmdutil.OptionalArg(args))
	}, api.WriteLedger)
}
