package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleet"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/p2p/identity"
)

const secretsToRotate = `If that person was an admin or could decrypt the files, rotate these:
  - the sites' tokens: ` + "`muster --sites all token rotate --once NAME`" + `
  - the recipients of the SOPS files (sops updatekeys, sops rotate), and the secrets in them
  - the relays' keys: add new relays, and remove the old ones
  - that person's SSH keys in the files, and any signing key that the person held
`

// explainDenial tells what remains to be done after users were added to the deny list.
func explainDenial(c *cobra.Command, dir *fleet.Directory, users []api.User) {
	for _, u := range users {
		remindToCommit(c, "Added the key of %s to %s.", cmp.Or(u.Name, u.ID), dir.Path(fleet.DenyFile))
	}
	if len(users) > 0 {
		fmt.Fprint(c.ErrOrStderr(), secretsToRotate)
	}
}

// sendDenials reports whether all relays have the deny list, and warns about the others.
func sendDenials(c *cobra.Command, dir *fleet.Directory) bool {
	return warnAboutRelays(c, dir.SendDenials(c.Context()))
}

// sendSites reports whether all relays have the named sites as their files are now, and warns about the others.
func sendSites(c *cobra.Command, cfg remote.Config, names ...string) bool {
	dir, err := fleet.OpenDirectory(cfg)
	if err != nil {
		warnf(c, "cannot send the roster to the relays: %v.", err)
		return false
	}
	return warnAboutRelays(c, dir.SendSites(c.Context(), names...))
}

// warnAboutRelays reports whether there are no warnings.
func warnAboutRelays(c *cobra.Command, warnings []string) bool {
	for _, warning := range warnings {
		warnf(c, "%s", warning)
	}
	return len(warnings) == 0
}

// removedUsers collects the users that `--sites SELECTOR user remove` finds at the sites.
type removedUsers struct {
	mu    sync.Mutex
	users []api.User
}

func (r *removedUsers) add(u api.User) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.users = append(r.users, u)
}

// deny follows `--sites SELECTOR user remove`. The deny list applies to the whole fleet, so a key is added only if all
// sites were selected.
func (r *removedUsers) deny(f *fanOut) error {
	c := f.command
	user := f.args[0]
	var notFound error
	if len(f.with(outcomeUnchanged)) == len(f.results) {
		notFound = cmdutil.UsageError(fmt.Errorf("no selected site has the user %.64q", user))
	}
	isOmitted := func(name string) bool {
		return !slices.ContainsFunc(f.sites, func(s api.Site) bool { return s.Name == name })
	}
	if slices.ContainsFunc(f.config.Sites(), isOmitted) {
		warnf(c, "the key is not added to %s, because not all sites are selected.", fleet.DenyFile)
		return notFound
	}
	dir, err := fleet.OpenDirectory(f.config)
	if err != nil {
		return err
	}
	if _, isKey := identity.Parse(user); isKey {
		r.add(api.User{ID: user})
	}
	users, err := dir.Deniable(r.users, user)
	if err == nil {
		err = dir.Deny(users)
	}
	if err != nil {
		return fmt.Errorf("add the user's key to %s: %w", dir.Path(fleet.DenyFile), err)
	}
	explainDenial(c, dir, users)
	if notFound != nil && !dir.IsDeniedName(user) { // for a denied user, the command is being repeated
		return notFound
	}
	if !sendDenials(c, dir) {
		return cmdutil.TimeoutError(errors.New("not every relay denies the key yet. Run `muster relay sync` later"))
	}
	return nil
}
