// Package user implements `muster user`, which manages remote users and their roles.
package user

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

// NewCommand returns `muster user`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "user",
		Short: "Manage remote users and their roles",
		Long: `A user accesses the site remotely, with a key and a role (RBAC). add and remove
take effect at once, and override that user's entry of p2p.users in the site's file.

  viewer    reads everything except secrets
  operator  also reboots and replaces nodes, edits DNS records and pauses rollouts
  admin     also manages nodes and users, starts rollouts and reads secrets`,
	}
	list := cmdutil.QueryCommand(&cobra.Command{
		Use: "list", Args: cobra.NoArgs,
		Short: "List the site's users, its SSH logins and the token's age",
	}, cmdutil.QueryEndpoint(api.GetUsers), api.WriteAccess)
	parent.AddCommand(
		cmdutil.AllowRemote(newAddCommand()), cmdutil.AllowRemote(newRemoveCommand()), fanout.Query(list),
	)
	return parent
}

func newAddCommand() *cobra.Command {
	req := api.UserRequest{Role: roles.LevelViewer}
	c := &cobra.Command{
		Use: "add ID --name NAME", Args: cobra.ExactArgs(1),
		Short: "Add a user, or update a user's role (on a master)",
		Long: `Add a user, or update a user's role. ID is the key that ` + "`muster login`" + `
prints on the user's laptop. The output is a site file without secrets. Unless that
laptop has the site's cloud-config, pass it to ` + "`muster login FILE`" + ` there.`,
		Example: "  muster user add 12D3KooW… --name anna --role viewer > berlin.json",
	}
	c.Flags().StringVar(&req.Name, "name", "", "`NAME` of the user (required)")
	c.Flags().StringVar((*string)(&req.Role), "role", string(req.Role), "`ROLE` of the user: viewer, operator or admin")
	cmdutil.CompleteChoices(c, "role", "viewer", "operator", "admin")
	c.RunE = func(c *cobra.Command, args []string) error {
		if req.Name == "" {
			return cmdutil.UsageError(errors.New("--name is required"))
		}
		req := req // --sites runs this concurrently
		req.ID = args[0]
		cmdutil.RequireMaster(c)
		if _, err := cmdutil.Call(c, api.AddUser, req); err != nil {
			return err
		}
		if cmdutil.HasSites(c) {
			return cmdutil.Printf(c, "%s has the %s role.\n", req.Name, req.Role)
		}
		site, err := cmdutil.Call(c, api.GetSite, nil)
		if err != nil {
			return err
		}
		fmt.Fprintf(c.ErrOrStderr(),
			"%s has the %s role. A laptop without the site's cloud-config needs the site file below for `muster login FILE`.\n",
			req.Name, req.Role)
		return api.WriteJSON(c.OutOrStdout(), site)
	}
	return fanout.Change(c, fanout.DirectoryChange{})
}

func newRemoveCommand() *cobra.Command {
	var denial userDenial
	c := &cobra.Command{
		Use: "remove USER", Args: cobra.ExactArgs(1),
		Short: "Remove a user by name, or a single key by ID (on a master)",
		Long: `Remove a user by name, or a single key by ID. The key stays removed even if
a later file lists it, until you run ` + "`muster user add`" + `. You cannot remove your own key.
The command then prints the ways in that remain, and how to close them.

With --sites all, the key is also added to deny.txt, and the relays deny it
permanently. A name stands for the keys that the fleet's files list, or have listed,
under it. To deny a user who was added by hand, give the ID.`,
		Example:           "  muster user remove anna",
		ValidArgsFunction: cmdutil.CompleteFrom(queryUsers, func(u api.User) string { return u.Name }),
		RunE: func(c *cobra.Command, args []string) error {
			cmdutil.RequireMaster(c)
			access, err := cmdutil.Call(c, api.GetUsers, nil)
			if err != nil {
				return err
			}
			all := slices.Clone(access.Users)
			// A key is removed even if it is not a user, because an older configuration may list it.
			isListed := slices.ContainsFunc(all, func(u api.User) bool { return u.ID == args[0] })
			if _, isKey := identity.Parse(args[0]); isKey && !isListed {
				all = append(all, api.User{ID: args[0], Name: "the key"})
			}
			found := false
			var failures error // the caller's own key is refused, which must not spare the user's other keys
			for _, u := range all {
				if u.Name != args[0] && u.ID != args[0] && !denial.includes(u.ID) {
					continue
				}
				found = true
				if _, err := cmdutil.Call(c, api.RemoveUser, u.ID); err != nil {
					failures = errors.Join(failures, err)
					continue
				}
				fmt.Fprintf(c.OutOrStdout(), "Removed %s (%s).\n", u.Name, u.ID)
				access.Users = slices.DeleteFunc(access.Users, func(other api.User) bool { return other.ID == u.ID })
			}
			if !found {
				return cmdutil.UsageError(fmt.Errorf("%w: %.64q; run `muster user list`", fanout.ErrUserNotFound, args[0]))
			}
			return errors.Join(failures, printRemainingAccess(c, access))
		},
	}
	return fanout.Change(c, fanout.DirectoryChange{Preview: denial.preview, Record: denial.record})
}

func queryUsers(ctx context.Context, c *api.Client, _ []string) ([]api.User, error) {
	access, err := api.Call(ctx, c, api.GetUsers, nil)
	return access.Users, err
}

// printRemainingAccess shows how a removed user might return.
func printRemainingAccess(c *cobra.Command, access api.Access) error {
	w := c.ErrOrStderr()
	fmt.Fprint(w, "\nThese ways in remain:\n\n")
	err := api.WriteAccess(w, access)
	fmt.Fprintf(w, `
To close those that the user had:
  another key   %[1]s user remove ID
  a login       Delete it from the site's file, and run %[1]s config apply FILE
  the token     %[1]s token rotate
  a kubeconfig  One that uses the removed key has stopped working. One that root exported
                on a master cannot be revoked; only reinstalling the site replaces its CA.
`, cmdutil.CommandPrefix(c))
	return err
}
