package deploy

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/roles"
)

// ApproveInstalled approves the machines that this node installs, if its site would otherwise leave them pending. Only
// a master can do that. A failure is only reported, because an admin can still approve the machines afterwards.
func ApproveInstalled(c *cobra.Command, req api.ApprovalRequest) {
	policy, err := cmdutil.Call(c, api.GetPolicy, nil)
	if err != nil || policy.Join != roles.JoinApproval { // this machine may not be a node
		return
	}
	approval, err := cmdutil.Call(c, api.ApproveNode, req)
	if err != nil {
		fmt.Fprintf(c.ErrOrStderr(), "warning: new machines stay pending until you run `muster node approve`: %v\n", err)
		return
	}
	fmt.Fprintln(c.ErrOrStderr(), approval)
}
