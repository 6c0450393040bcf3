package site

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
)

func newDNSCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "dns",
		Short: "Manage the site's DNS records",
		Long: `With p2p.dns: true, each node serves DNS on its mesh address, for node names and
the records set here, and uses that server as its resolver.`,
	}
	set := &cobra.Command{
		Use: "set NAME ADDRESS…", Args: cobra.MinimumNArgs(2),
		Short:   "Create or update a DNS record (on a master)",
		Example: "  muster site dns set registry.example 10.187.0.7",
		RunE: func(c *cobra.Command, args []string) error {
			notes, err := cmdutil.Call(c, api.SetDNS, api.DNSRequest{Name: args[0], Addresses: args[1:]})
			if err != nil {
				return err
			}
			msg := fmt.Sprintf("%s resolves to %s in mesh DNS.", args[0], strings.Join(args[1:], " "))
			return cmdutil.Println(c, strings.Join(append([]string{msg}, notes...), "\n"))
		},
	}
	remove := &cobra.Command{
		Use: "remove NAME", Args: cobra.ExactArgs(1),
		Short:             "Remove a DNS record (on a master)",
		ValidArgsFunction: cmdutil.CompleteOne(api.GetDNS, func(r api.DNSRecord) string { return r.Name }),
		RunE: func(c *cobra.Command, args []string) error {
			if _, err := cmdutil.Call(c, api.RemoveDNS, args[0]); err != nil {
				return err
			}
			return cmdutil.Printf(c, "Removed %s.\n", args[0])
		},
	}
	list := cmdutil.QueryCommand(&cobra.Command{
		Use: "list", Args: cobra.NoArgs,
		Short: "List the custom DNS records",
	},
		cmdutil.QueryEndpoint(api.GetDNS), api.WriteDNS)
	parent.AddCommand(cmdutil.AllowRemote(set), cmdutil.AllowRemote(remove), fanout.Query(list))
	return parent
}
