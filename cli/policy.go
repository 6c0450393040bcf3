package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles"
)

func newPolicyCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "policy",
		Short: "Show or change the site's policy",
		Long: `The policy holds site-wide settings, such as the number of masters. It is copied
from the cloud-config when the site is created. After that, only
` + "`muster policy set`" + ` changes it.`,
	}
	showPolicy := queryCommand(&cobra.Command{Use: "show", Args: cobra.NoArgs, Short: "Show the site's policy"},
		queryEndpoint(api.GetPolicy), api.WritePolicy)
	// Report drift on standard error, because scripts parse the policy.
	showPolicy.PostRunE = func(c *cobra.Command, _ []string) error {
		if cmdutil.HasSites(c) { // c has no single target, and `muster sites` shows the drift
			return nil
		}
		status, err := cmdutil.Call(c, api.GetStatus, nil)
		for _, report := range status.Conditions {
			if report.Code == condition.PolicyDrift {
				fmt.Fprintln(c.ErrOrStderr(), report.Message)
			}
		}
		return err
	}
	set := queryCommand(&cobra.Command{
		Use: "set KEY=VALUE…", Args: cobra.MinimumNArgs(1),
		Short: "Change policy fields (on a master)",
		Long: `Change policy fields. ` + "`muster policy show -o yaml`" + ` lists the keys. The networks
(range, pods, services), external_db and minimum_nodes cannot be changed.

master_nodes counts additional masters: 2 means 3 in total.

Changes need quorum, with one exception: if the witness has moved to a new
address, the master verifies that address, uses it immediately, and updates the
policy once it has quorum.`,
		Example: `  muster policy set master_nodes=2
  muster policy set replace_after=30m dynamic_roles=true`,
	}, func(ctx context.Context, c *api.Client, args []string) (roles.Policy, error) {
		fields, err := policyFields(args)
		if err != nil {
			return roles.Policy{}, err
		}
		return api.Call(ctx, c, api.SetPolicy, fields)
	}, api.WritePolicy)
	set.PostRunE = reportPendingWitness
	parent.AddCommand(showPolicy, set)
	return parent
}

// reportPendingWitness tells the user if the witness's address in args was accepted without quorum.
func reportPendingWitness(c *cobra.Command, args []string) error {
	fields, err := policyFields(args)
	line, changed := fields["witness"].(string)
	if !changed {
		return err
	}
	policy, err := cmdutil.Call(c, api.GetPolicy, nil)
	if err == nil && policy.Witness != roles.PublicWitnessSpec(line) {
		fmt.Fprintln(c.ErrOrStderr(), "This master now uses the witness's new address, and updates the policy once it has quorum.")
	}
	return err
}

// policyFields parses KEY=VALUE arguments. A value that is not JSON, such as 30m, is a string.
func policyFields(args []string) (map[string]any, error) {
	fields := map[string]any{}
	for _, a := range args {
		key, value, ok := strings.Cut(a, "=")
		if !ok || key == "" {
			return nil, cmdutil.UsageError(fmt.Errorf("%q is not KEY=VALUE", a))
		}
		var v any
		if json.Unmarshal([]byte(value), &v) != nil {
			v = value
		}
		fields[key] = v
	}
	return fields, nil
}
