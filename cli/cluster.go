package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/remote"
)

func newClusterCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "cluster",
		Short: "Back up and restore the Kubernetes datastore",
	}
	parent.AddCommand(newSnapshotCommand(), cmdutil.AllowRunDir(newRestoreCommand()))
	return parent
}

func newSnapshotCommand() *cobra.Command {
	create := queryCommand(&cobra.Command{
		Use: "snapshot", Args: cobra.NoArgs,
		Short: "Take a snapshot of the Kubernetes datastore (on a master)",
		Long: `Take a snapshot of the Kubernetes datastore while the cluster keeps running.

The snapshot is stored on this master's disk. It survives a wipe of the node but
not the loss of the disk, so copy the printed directory elsewhere. It contains
the cluster's secrets and can be restored only to this cluster.

Muster also takes a snapshot before each K3s upgrade of a master, and keeps the
last three of these automatic snapshots.`,
		Example: `  muster cluster snapshot
  muster cluster snapshot list`,
	}, queryEndpoint(api.TakeSnapshot),
		func(w io.Writer, snapshot api.Snapshot) error {
			_, err := fmt.Fprintf(w, "%s: %.1f MB in %s\n", snapshot.Name, float64(snapshot.Size)/1e6, snapshot.Path)
			return err
		})
	list := queryCommand(&cobra.Command{
		Use: "list", Aliases: []string{"ls"}, Args: cobra.NoArgs,
		Short: "List the snapshots on this node",
	}, queryEndpoint(api.GetSnapshots), api.WriteSnapshots)
	create.AddCommand(list, newSnapshotKeyCommand(), newSnapshotRemoveCommand())
	return create
}

func newSnapshotRemoveCommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "remove NAME", Aliases: []string{"rm"}, Args: cobra.ExactArgs(1), ValidArgsFunction: completeSnapshots,
		Short: "Delete a snapshot from this node",
	})
	confirm := cmdutil.AddConfirmFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		if proceed, err := confirmAction(c, confirm, "Snapshot "+args[0]+" will be permanently deleted."); !proceed {
			return err
		}
		if _, err := cmdutil.Call(c, api.RemoveSnapshot, args[0]); err != nil {
			return err
		}
		return cmdutil.Printf(c, "Removed %s.\n", args[0])
	}
	return c
}

func newSnapshotKeyCommand() *cobra.Command {
	return cmdutil.AllowRemote(&cobra.Command{
		Use: "key", Args: cobra.NoArgs,
		Short: "Print the key that decrypts the datastore backups",
		Long: `In a site with one master, another node stores encrypted backups of the datastore.
This command prints the key that decrypts them. Run it on the master or on an
admin's laptop, and keep the key safe: if the master is lost, the key is available
only from admins' laptops.`,
		Example: "  (umask 077 && muster cluster snapshot key > berlin.key)",
		RunE: func(c *cobra.Command, _ []string) error {
			key, err := snapshotKey(c)
			if err != nil {
				return err
			}
			return cmdutil.Println(c, key)
		},
	})
}

func snapshotKey(c *cobra.Command) (string, error) {
	if site, node := cmdutil.Target(c); site != "" {
		clientConfig, err := remote.DefaultConfig()
		if err != nil {
			return "", err
		}
		return clientConfig.SnapshotKey(c.Context(), site, node)
	}
	resp, err := cmdutil.Call(c, api.GetSnapshotKey, nil)
	if err == nil && resp.Key == "" {
		err = cmdutil.RefusedError(errors.New(
			"this node cannot read the snapshot key; run this on the master, or with --site on an admin's laptop"))
	}
	return resp.Key, err
}

var completeSnapshots = completeOne(api.GetSnapshots, func(snapshot api.Snapshot) string { return snapshot.Name })

func newRestoreCommand() *cobra.Command {
	var req api.RestoreRequest
	c := &cobra.Command{
		Use: "restore SNAPSHOT", Args: cobra.MaximumNArgs(1),
		Short: "Restore the cluster from a snapshot (on a master)",
		Long: `Restore the whole cluster from a snapshot on this master. SNAPSHOT is a name from
` + "`muster cluster snapshot list`" + `, or the path of a snapshot of this cluster taken
with ` + "`k3s etcd-snapshot`" + ` or etcdctl.

This master starts from the snapshot, the other masters rejoin it, and K3s
restarts on the workers. Until the restored cluster is serving, --cancel on
another master aborts the restore without data loss. Nodes that were removed or
revoked since the snapshot do not return.

If the site's only master is lost, run this as root on the worker that stores
its backups; that worker becomes the master. Pass the key from
` + "`muster cluster snapshot key`" + ` on standard input.`,
		Example: `  muster cluster restore 20261221-031500 --dry-run
  muster cluster restore /media/etcd-snapshot-kiosk-1-1766286000
  muster cluster restore 20261221-031500 --yes < berlin.key    # the only master is lost`,
		ValidArgsFunction: func(c *cobra.Command, args []string, text string) ([]string, cobra.ShellCompDirective) {
			if strings.HasPrefix(text, "/") {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return completeSnapshots(c, args, text)
		},
	}
	output := cmdutil.AddOutputFlag(c)
	confirm := cmdutil.AddConfirmFlags(c)
	c.Flags().BoolVar(&req.Cancel, "cancel", false, "cancel the restore that is in progress")
	c.Flags().BoolVar(&req.LoseNewer, "lose-newer", false, "if the only master is lost, "+loseNewerUsage)
	timeout := c.Flags().Duration("timeout", 15*time.Minute, timeoutUsage)
	c.MarkFlagsMutuallyExclusive("cancel", "yes")
	c.MarkFlagsMutuallyExclusive("cancel", "dry-run")
	c.RunE = func(c *cobra.Command, args []string) error {
		if (len(args) == 1) == req.Cancel {
			return cmdutil.UsageError(errors.New("specify either a snapshot or --cancel; " +
				"`muster cluster snapshot list` lists this node's snapshots"))
		}
		req.Snapshot = optionalArg(args)
		if strings.Contains(req.Snapshot, "/") { // the agent has a different working directory
			path, err := filepath.Abs(req.Snapshot)
			if err != nil {
				return err
			}
			req.Snapshot = path
		}
		cmdutil.RequireMaster(c)
		if !confirm.Confirmed() && !req.Cancel {
			plan, err := cmdutil.Call(c, api.RestoreSnapshot, req)
			if err != nil {
				return err
			}
			if proceed, err := confirmPlan(c, confirm, *output, plan, api.WriteRestore); !proceed {
				return err
			}
		}
		req.Confirm = !req.Cancel
		r, err := cmdutil.Call(c, api.RestoreSnapshot, req)
		if err == nil && r.Locked {
			fmt.Fprintln(c.ErrOrStderr(), "This snapshot is encrypted. Enter the key from `muster cluster snapshot key`:")
			in := bufio.NewReader(io.LimitReader(cmdutil.Interruptible(c.Context(), c.InOrStdin()), 4<<10))
			if req.Key, err = in.ReadString('\n'); err != nil && !errors.Is(err, io.EOF) {
				return err
			}
			if req.Key = strings.TrimSpace(req.Key); req.Key == "" {
				return cmdutil.UsageError(errors.New("the snapshot key is required on standard input"))
			}
			r, err = cmdutil.Call(c, api.RestoreSnapshot, req)
		}
		if err == nil && req.Confirm && *timeout > 0 {
			ctx, cancel := context.WithTimeout(c.Context(), *timeout)
			defer cancel()
			r, err = cmdutil.Client(c).WaitForRestore(ctx, r.Snapshot, func(waiting string) {
				fmt.Fprintln(c.ErrOrStderr(), waiting)
			})
		}
		if err != nil {
			return err
		}
		return cmdutil.Print(c, *output, r, api.WriteRestore)
	}
	return c
}
