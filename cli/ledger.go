package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

func newLedgerCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "ledger",
		Short: "Inspect or recover the site's replicated state",
	}
	get := queryCommand(&cobra.Command{
		Use: "get [PREFIX]", Args: cobra.MaximumNArgs(1),
		Short: "List ledger entries by key prefix",
		Long:  "List ledger entries whose key starts with PREFIX. Secrets are shown as \"sealed\".",
		Example: `  muster ledger get role/
  muster ledger get -o json | jq '.[].key'`,
	}, func(ctx context.Context, c *api.Client, args []string) ([]api.Entry, error) {
		return api.Call(ctx, c, api.GetLedger, optionalArg(args))
	}, api.WriteLedger)
	parent.AddCommand(get, newLedgerRecoverCommand(), newLedgerConfirmCommand())
	return parent
}
