package user

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity"
)

const secretsToRotate = `If that person was an admin or could decrypt the files:
  - Remove from .sops.yaml: %s. Then run ` + "`sops updatekeys` and `sops rotate -i`" + ` on each encrypted file.
  - After that, replace these secrets, which that person can still read in Git's history:
      %s
  - Rotate the sites' tokens: ` + "`muster --sites all token rotate --once NAME`" + `
  - Replace the relays' keys: add new relays, apply, and then remove the old ones.
  - Remove that person's SSH keys from the files, and any signing key that the person held.
`

// explainDenial tells what remains to be done after users were added to the deny list.
func explainDenial(c *cobra.Command, dir *fleet.Directory, users []api.User) {
	for _, u := range users {
		fleetutil.RemindToCommit(c, "Added the key of %s to %s.", cmp.Or(u.Name, u.ID), dir.Path(fleet.DenyFile))
	}
	if len(users) > 0 {
		fmt.Fprintf(c.ErrOrStderr(), secretsToRotate, dir.DescribeRecipients(users),
			cmp.Or(strings.Join(dir.DescribeSecrets(), "\n      "), "(no file is encrypted)"))
	}
}

// userDenial is what `--sites SELECTOR user remove` adds to the deny list. No site has a say in that.
type userDenial struct {
	// named has the keys that the argument stands for, and added those that the deny list is to get.
	named, added []api.User
}

func (d *userDenial) includes(key string) bool {
	return slices.ContainsFunc(d.named, func(u api.User) bool { return u.ID == key })
}

// preview finds the keys. The deny list applies to the whole fleet, so there are none unless all sites are selected.
func (d *userDenial) preview(f *fanout.Run) error {
	c := f.Command
	user := f.Args[0]
	isOmitted := func(name string) bool {
		return !slices.ContainsFunc(f.Sites, func(s api.Site) bool { return s.Name == name })
	}
	if slices.ContainsFunc(f.Config.Sites(), isOmitted) {
		cmdutil.Warnf(c, "the key is not added to %s, because not all sites are selected.", fleet.DenyFile)
		return nil
	}
	dir, err := fleet.OpenDirectory(f.Config)
	if err != nil { // the sites can still remove the user, and record then fails
		cmdutil.Warnf(c, "the key is not added to %s: %v.", fleet.DenyFile, err)
		return nil
	}
	former, err := dir.FormerUsers(c.Context())
	if err != nil {
		cmdutil.Warnf(c, "%v.", err)
	}
	isOther := func(u api.User) bool { return u.Name != user && u.ID != user }
	d.named = slices.DeleteFunc(slices.Concat(dir.Users(), former), isOther)
	if id, isKey := identity.Parse(user); isKey {
		d.named = append(d.named, api.User{ID: id.String()})
	} else if len(d.named) == 0 {
		cmdutil.Warnf(c, "no key is added to %s, because no file lists %.64q. To deny a key, give its ID.",
			fleet.DenyFile, user)
	}
	d.added, err = dir.Deniable(d.named)
	d.announce(c, dir)
	return err
}

func (d *userDenial) announce(c *cobra.Command, dir *fleet.Directory) {
	for key := range dir.PinnedKeys() {
		if d.includes(key) {
			cmdutil.Warnf(c, "%s is not denied, because it is pinned as a node. Only `muster node revoke` denies those.", key)
		}
	}
	for _, u := range d.added {
		fmt.Fprintf(c.ErrOrStderr(), "The key %s of %s goes into %s. This cannot be undone.\n",
			u.ID, cmp.Or(u.Name, "a user"), fleet.DenyFile)
	}
}

func (d *userDenial) record(f *fanout.Run) error {
	if len(d.named) == 0 && len(f.With(fanout.OutcomeUnchanged)) == len(f.Results) {
		return cmdutil.UsageError(fmt.Errorf("no selected site has the user %.64q", f.Args[0]))
	}
	dir, err := fleet.OpenDirectory(f.Config)
	if err != nil || len(d.named) == 0 {
		return err
	}
	if err := dir.Deny(d.added); err != nil {
		return fmt.Errorf("add the user's key to %s: %w", dir.Path(fleet.DenyFile), err)
	}
	explainDenial(f.Command, dir, d.added)
	if !fleetutil.SendDenials(f.Command, dir) {
		return cmdutil.TimeoutError(errors.New("not every relay denies the key yet. Run `muster relay sync` later"))
	}
	return nil
}
