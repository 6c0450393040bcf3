package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
)

func newDNSCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "dns",
		Short: "Set, remove and list names that every node of the site resolves",
		Long: `Every node answers DNS on its mesh address: the nodes' own names, and the records
set here. With p2p.dns: true a node also uses it as its own resolver.`,
	}
	set := &cobra.Command{
		Use: "set NAME ADDRESS…", Args: cobra.MinimumNArgs(2),
		Short:   "Set a record for the whole site (masters only)",
		Example: "  muster dns set registry.example 10.1.0.7",
		RunE: func(c *cobra.Command, args []string) error {
			notes, err := cmdutil.Call(c, api.SetDNS, api.DNSRequest{Name: args[0], Addresses: args[1:]})
			if err != nil {
				return err
			}
			msg := fmt.Sprintf("%s is %s in the mesh's DNS.", args[0], strings.Join(args[1:], " "))
			return cmdutil.Println(c, strings.Join(append([]string{msg}, notes...), "\n"))
		},
	}
	remove := removeCommand(api.RemoveDNS, "Remove a record (masters only)",
		completeOne(api.GetDNS, func(r api.DNSRecord) string { return r.Name }))
	list := queryCommand(&cobra.Command{Use: "list", Args: cobra.NoArgs, Short: "List the records that were set"},
		queryEndpoint(api.GetDNS), api.WriteDNS)
	parent.AddCommand(cmdutil.AllowRemote(set), remove, list)
	return parent
}
