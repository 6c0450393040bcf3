package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

func newLedgerCommand() *cobra.Command {
	parent := &cobra.Command{
		Use: "ledger", Short: "Read the site's decisions; recover them when their majority is lost",
	}
	get := queryCommand(&cobra.Command{
		Use: "get [PREFIX]", Args: cobra.MaximumNArgs(1),
		Short:   "List decisions by the beginning of their keys; secrets show as \"sealed\"",
		Example: "  muster ledger get role/\n  muster ledger get -o json | jq '.[].key'",
	}, func(ctx context.Context, c *api.Client, args []string) ([]api.Entry, error) {
		return api.Call(ctx, c, api.GetLedger, optionalArg(args))
	}, api.WriteLedger)
	parent.AddCommand(get, newLedgerRecoverCommand(), newLedgerConfirmCommand())
	return parent
}
