// Package snapshot implements `muster snapshot`, which backs up and restores the Kubernetes datastore.
package snapshot

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
)

// NewCommand returns `muster snapshot`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use: "snapshot", SuggestFor: []string{"backup"},
		Short: "Back up and restore the Kubernetes datastore (not volumes)",
		Long: `A snapshot holds Kubernetes's objects, but not the contents of volumes. An
application's database needs its own backup.`,
	}
	parent.AddCommand(newCreateCommand(), newListCommand(), newKeyCommand(), newRemoveCommand(),
		cmdutil.AllowRemote(newRestoreCommand()))
	return parent
}

func newRemoveCommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "remove NAME", Args: cobra.ExactArgs(1), ValidArgsFunction: completeSnapshots,
		Short: "Delete a snapshot",
	})
	confirm := cmdutil.AddConfirmFlags(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := selectHolder(c, args[0]); err != nil {
			return err
		}
		if proceed, err := cmdutil.ConfirmAction(c, confirm, "Snapshot "+args[0]+" will be permanently deleted."); !proceed {
			return err
		}
		if _, err := cmdutil.Call(c, api.RemoveSnapshot, args[0]); err != nil {
			return err
		}
		return cmdutil.Printf(c, "Removed %s.\n", args[0])
	}
	return c
}

func newKeyCommand() *cobra.Command {
	return cmdutil.AllowRemote(&cobra.Command{
		Use: "key", Args: cobra.NoArgs,
		Short: "Print the key that decrypts the datastore backups",
		Long: `In a site with one master, another node stores encrypted backups of the datastore.
This command prints the key that decrypts them. Run it on the master or on an
admin's laptop, and keep the key safe: if the master is lost, the key is available
only from admins' laptops, with --node and a worker that you trust.

The key is replaced when an admin is removed or demoted, and when a
backup is restored on a worker. Save it again then. The new key has one more line,
and also decrypts older backups.`,
		Example: "  (umask 077 && muster snapshot key > berlin.key)",
		RunE: func(c *cobra.Command, _ []string) error {
			key, err := snapshotKey(c)
			if err != nil {
				return err
			}
			return cmdutil.Println(c, key)
		},
	})
}

// snapshotKey asks a worker only if the user has named it, because a worker could make up a key.
func snapshotKey(c *cobra.Command) (string, error) {
	resp, err := cmdutil.Call(c, api.GetSnapshotKey, nil)
	if err != nil || resp.Key != "" {
		return resp.Key, err
	}
	site, _ := cmdutil.Target(c)
	if site == "" {
		return "", cmdutil.RefusedError(errors.New(
			"this node cannot read the snapshot key; run this on the master, or with --site on an admin's laptop"))
	}
	clientConfig, err := client.DefaultConfig()
	if err != nil {
		return "", err
	}
	return clientConfig.OpenSnapshotKey(site, resp.Sealed)
}

var completeSnapshots = cmdutil.CompleteOne(api.GetSnapshots, func(s api.Snapshot) string { return s.Name })
