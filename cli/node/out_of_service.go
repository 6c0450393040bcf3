package node

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func newOutOfServiceCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "out-of-service NODE", Args: cobra.ExactArgs(1),
		Short: "Declare a node powered off, to move its stateful pods (on a master)",
		Long: `Declare that a node is powered off. Kubernetes then force-deletes its pods and
detaches its volumes, so that StatefulSets and pods with volumes start elsewhere,
except those with local volumes.
Muster removes the taint when the node is Ready again.

Check the machine first. A node that is only disconnected keeps running its pods,
and two copies that write to one volume can corrupt it.

NODE is a hostname or peer ID. The command refuses (exit code 4) if the node
still answers.`,
		Example: `  muster node out-of-service kiosk-7 --dry-run
  muster --site berlin node out-of-service kiosk-7 --yes`,
		ValidArgsFunction: cmdutil.CompleteNodes,
	}
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		req := api.OutOfServiceRequest{Node: args[0]}
		plan, err := cmdutil.Call(c, api.SetOutOfService, req)
		if err != nil {
			return err
		}
		if proceed, err := cmdutil.ConfirmPlan(c, confirm, *output, plan, writeOutOfService); !proceed {
			return err
		}
		req.Node = plan.ID // the name may refer to another node by now
		req.Confirm = true
		done, err := cmdutil.Call(c, api.SetOutOfService, req)
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, done, writeOutOfService)
	}
	return c
}

// writeOutOfService describes a planned or completed declaration.
func writeOutOfService(w io.Writer, r api.OutOfService) error {
	text := r.Hostname + " will be declared out of service. Make sure that it is powered off.\n"
	if r.Done {
		text = r.Hostname + " is out of service until it is Ready again.\n"
	}
	if len(r.Pods) > 0 {
		text += "Kubernetes will force-delete these stateful pods:\n"
	}
	for _, pod := range r.Pods {
		text += "  " + pod + "\n"
	}
	if len(r.Volumes) > 0 {
		text += "These local volumes stay unavailable, and their pods cannot run until it returns:\n"
	}
	for _, volume := range r.Volumes {
		text += "  " + volume + "\n"
	}
	_, err := io.WriteString(w, text)
	return err
}
