package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/roles"
)

// removalTimeout limits the wait for a node to leave etcd, or for its claims to be deleted.
const removalTimeout = 10 * time.Minute

func newRevokeCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "revoke NODE...", Args: cobra.MinimumNArgs(1),
		Short: "Permanently revoke stolen or compromised nodes",
		Long: `Permanently remove nodes from the site and rotate its token, so that the machines
cannot rejoin with a new identity. The command lists the secrets to replace, and says
whether the cluster must be rebuilt. NODE is a hostname or peer ID. Name all that
were stolen.

Run it with --site if you can. It then never dials these machines, and first unpins
them and denies them at the relays and the witness. That also works while the site
is offline or in conflict. Repeat the command until it exits with 0.

The new token goes into the fleet directory, or without one to standard output.`,
		Example: `  muster --site shop-0042 node revoke kiosk-7
  (umask 077 && muster node revoke kiosk-7 --reason stolen > new-token.txt)`,
		ValidArgsFunction: cmdutil.CompleteNodes,
	}
	r := &Revocation{command: c, output: cmdutil.AddOutputFlag(c), confirm: cmdutil.AddConfirmFlags(c)}
	c.Flags().StringVar(&r.reason, "reason", "", "one-line reason to record with the revocation")
	cmdutil.AddLoseVolumesFlag(c, &r.loseVolumes)
	c.RunE = func(c *cobra.Command, args []string) error {
		if site, _ := cmdutil.Target(c); site != "" {
			return revokeRemotely(r, args)
		}
		r.client = cmdutil.Client(c)
		for _, name := range args {
			node, err := r.plan(c.Context(), name)
			if err != nil {
				return err
			}
			r.Nodes = append(r.Nodes, node)
		}
		if proceed, err := r.ask(); !proceed {
			return err
		}
		return r.report(r.revokeAtSite())
	}
	return c
}

// Revocation is a run of `muster node revoke`, and its structured output.
type Revocation struct {
	Nodes []revokedNode `json:"nodes"`
	Done  bool          `json:"done"`
	// Token is the site's new token, unless the fleet directory has it.
	Token string `json:"token,omitempty"`
	// Secrets are those of the fleet directory that must be replaced.
	Secrets []fleet.Secret `json:"secrets,omitempty"`
	// Rebuild says why and how the cluster must be rebuilt. It is empty if no master was stolen.
	Rebuild string   `json:"rebuild,omitempty"`
	Notes   []string `json:"notes,omitempty"`

	command     *cobra.Command
	output      *cmdutil.Format
	confirm     *cmdutil.Confirmation
	reason      string
	loseVolumes []string
	client      *api.Client
	fleetSite   string // the site's name, if a fleet directory describes it
}

type revokedNode struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	// Volumes are its local volumes.
	Volumes []string `json:"volumes,omitempty"`

	hasClusterKeys bool
}

// plan asks the site what revoking a node involves.
func (r *Revocation) plan(ctx context.Context, name string) (revokedNode, error) {
	plan, err := api.Call(ctx, r.client, api.Revoke, api.RevokeRequest{Node: name})
	if err != nil {
		return revokedNode{}, err
	}
	r.Notes = slices.Compact(append(r.Notes, plan.Notes...))
	removal, err := api.Call(ctx, r.client, api.ChangeMember, api.ChangeRequest{Action: roles.RequestRemove, Node: plan.ID})
	if !plan.NeedsRemoval { // then it only names the volumes
		err = nil
	}
	return revokedNode{plan.ID, plan.Hostname, removal.Volumes, plan.HasClusterKeys}, err
}

// ask completes the plan, and has it confirmed. An answer at the prompt also gives up the volumes.
func (r *Revocation) ask() (proceed bool, err error) {
	if r.Rebuild == "" && slices.ContainsFunc(r.Nodes, func(n revokedNode) bool { return n.hasClusterKeys }) {
		r.Rebuild = "A master's disk holds Kubernetes's CA keys, which cannot be replaced. Whoever has read it is " +
			"cluster-admin from any network that reaches port 6443, such as the site's LAN. Unless you can rule that " +
			"out, rebuild the cluster before it gets new secrets. " + r.howToRebuild()
	}
	for _, n := range r.Nodes {
		if len(n.Volumes) > 0 && !r.confirm.Confirmed() { // --yes alone gives up no volume
			r.loseVolumes = append(r.loseVolumes, n.Volumes...)
			r.confirm.RequireWord(n.Hostname)
		}
	}
	return cmdutil.ConfirmPlan(r.command, r.confirm, *r.output, r, writeRevocationPlan)
}

func (r *Revocation) howToRebuild() string {
	install := "with a new token"
	if r.fleetSite != "" {
		install = fmt.Sprintf("from `muster fleet cloud-config %s --rebuild`, run `muster fleet accept %[1]s` and "+
			"`muster fleet apply %[1]s`", r.fleetSite)
	}
	return "A rebuild loses all volumes, so first back up the application if it still runs. Then install every machine " +
		install + ", and restore the application's backup. Keep the password that decrypts it until then."
}

// revokeAtSite goes on after a failure, because a master that cannot be removed must not spare a worker.
func (r *Revocation) revokeAtSite() (failures error) {
	for _, n := range r.Nodes {
		failures = errors.Join(failures, r.revokeNode(n))
	}
	return failures
}

func (r *Revocation) revokeNode(n revokedNode) error {
	ctx, req := r.command.Context(), api.RevokeRequest{Node: n.ID, Reason: r.reason}
	plan, err := api.Call(ctx, r.client, api.Revoke, req)
	if err == nil && plan.NeedsRemoval {
		err = r.remove(n)
	}
	if err != nil {
		return err
	}
	req.Confirm = true
	done, err := api.Call(ctx, r.client, api.Revoke, req)
	if err != nil {
		return err
	}
	r.Token = done.Token
	switch {
	case plan.NeedsRemoval, len(n.Volumes) == 0:
	case api.CheckVolumeLoss(n.Volumes, r.loseVolumes) == nil:
		return r.remove(n)
	default:
		r.Notes = append(r.Notes, fmt.Sprintf("Pods wait for the local volumes of %s. To give them up, repeat the "+
			"command with --lose-volumes %s.", n.Hostname, strings.Join(n.Volumes, ",")))
	}
	return nil
}

// volumes returns the local volumes of all the nodes.
func (r *Revocation) volumes() (all []string) {
	for _, n := range r.Nodes {
		all = append(all, n.Volumes...)
	}
	return all
}

// remove does what `muster node remove` does.
func (r *Revocation) remove(n revokedNode) error {
	ctx, cancel := context.WithTimeout(r.command.Context(), removalTimeout)
	defer cancel()
	req := api.ChangeRequest{Action: roles.RequestRemove, Node: n.ID, LoseVolumes: r.loseVolumes, Confirm: true}
	change, err := api.Call(ctx, r.client, api.ChangeMember, req)
	if err != nil {
		return err
	}
	_, err = r.client.WaitForChange(ctx, req, change, func(waiting string) { fmt.Fprintln(r.command.ErrOrStderr(), waiting) })
	return err
}

// report prints the result, and returns failure. The secrets must be replaced in either case.
func (r *Revocation) report(failure error) error {
	c := r.command
	if r.Done = failure == nil; r.output.IsStructured() {
		return cmp.Or(failure, r.output.Encode(c.OutOrStdout(), r))
	}
	for _, n := range r.Nodes {
		if r.Done {
			fmt.Fprintf(c.ErrOrStderr(), "%s (%s) is revoked.\n", n.Hostname, n.ID)
		}
	}
	fmt.Fprint(c.ErrOrStderr(), r.advice())
	if r.Token == "" {
		return failure
	}
	return cmp.Or(failure, cmdutil.Println(c, r.Token))
}

func writeRevocationPlan(w io.Writer, r *Revocation) error {
	var text strings.Builder
	for _, n := range r.Nodes {
		fmt.Fprintf(&text, "%s (%s) will be permanently revoked, and the site's token will be rotated.\n", n.Hostname, n.ID)
		if len(n.Volumes) > 0 {
			fmt.Fprintf(&text, "Its local volumes are given up: %s\n", strings.Join(n.Volumes, ", "))
		}
	}
	_, err := io.WriteString(w, text.String()+r.advice())
	return err
}

func (r *Revocation) advice() string {
	var text strings.Builder
	text.WriteString("\nReplace the secrets among these, and withdraw the old values where they were issued:\n")
	for _, s := range r.Secrets {
		fmt.Fprintf(&text, "  - %s in %s", s.Path, s.File)
		if s.OtherSites > 0 {
			fmt.Fprintf(&text, ", which other sites share (%d)", s.OtherSites)
		}
		text.WriteString("\n")
	}
	if r.fleetSite == "" {
		text.WriteString("  - those in the site's configuration, such as applications.values\n")
	}
	text.WriteString("  - the Secrets that were created in Kubernetes, such as generated database passwords\n")
	rebuild := cmp.Or(r.Rebuild, "A kubelet's certificate cannot be revoked. Rebuild the cluster only if the attacker has "+
		"used the node inside the site, or can reach port 6443. "+r.howToRebuild())
	const closePort = "Make sure that the site's configuration has `p2p.private_api: true`, which closes port 6443 to the LAN."
	for _, paragraph := range append([]string{closePort, rebuild}, r.Notes...) {
		text.WriteString("\n" + paragraph + "\n")
	}
	return text.String()
}
