package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// Users lists the site's remote users, and the other ways in.
func (c *Commands) Users(context.Context, api.Empty) (api.Access, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.Access{}, err
	}
	enrolment, _, err := roles.Read[roles.Enrolment](s.View, roles.KeyEnrolment)
	access := api.Access{
		Users: []api.User{}, Logins: loginsOf(c.ConfigReader.Applied()), Node: c.NodeName(s.Self),
		TokenSince: cmp.Or(enrolment.Value.RotatedAt, s.Settings.CreatedAt),
	}
	authors := map[roles.NodeID]string{}
	for _, o := range s.Configuration.Overrides {
		if o.Key == roles.OverrideUser {
			authors[o.User] = o.Author
			access.Overrides = append(access.Overrides, o)
		}
	}
	for id, user := range roles.All[roles.User](s.View, roles.PrefixUser) {
		access.Users = append(access.Users, api.User{ID: string(id), Name: user.Name, Role: user.Level, AddedBy: authors[id]})
	}
	return access, err
}

// loginsOf describes a configuration's logins without secrets, which a key's options and a URL may contain.
func loginsOf(cfg *config.Config) []api.Login {
	all := []api.Login{}
	for _, l := range cfg.Stages().Logins() {
		if l.Password {
			all = append(all, api.Login{Name: l.Name, Root: l.Admin, Credential: "password"})
		}
		for _, line := range l.Keys {
			if key, comment, _, _, err := ssh.ParseAuthorizedKey([]byte(line)); err == nil {
				line = strings.TrimSpace(ssh.FingerprintSHA256(key) + " " + comment)
			} else if strings.Contains(line, "://") {
				line = "keys from a URL"
			}
			all = append(all, api.Login{Name: l.Name, Root: l.Admin, Credential: line})
		}
	}
	return all
}

// errLockout refuses a change by which a remote admin would lose that role. Another admin can make the change, and
// thereby proves that the site remains manageable. On many sites at once, a mistake would otherwise need a visit to each.
var errLockout = fmt.Errorf("%w: this change would remove your own admin access. Another admin must make it, "+
	"or root on a master", api.ErrRefused)

// checkKeepsAdmin returns [errLockout] unless a remote caller is an admin in next.
func checkKeepsAdmin(ctx context.Context, next settings.Users) error {
	if key := api.CallerOf(ctx).Key; key != "" && next[key].Level != roles.LevelAdmin {
		return errLockout
	}
	return nil
}

// AddUser adds a user, or changes one. Unlike a file, it also restores a key that was removed.
func (c *Commands) AddUser(ctx context.Context, req api.UserRequest) (api.Empty, error) {
	if !slices.Contains(roles.AccessLevels, req.Role) || !roles.IsLabel(req.Name) {
		return nil, api.UsageError(errors.New(
			"a user needs a role (viewer, operator or admin) and a name of lower-case letters, digits and inner hyphens"))
	}
	id := roles.NodeID(req.ID)
	user := roles.User{Name: req.Name, Level: req.Role}
	event := fmt.Sprintf("added user %s with the role %s", req.Name, req.Role)
	entry := override{
		Override: roles.Override{
			Key: roles.OverrideUser, User: id, Text: event,
			Advice: fmt.Sprintf("To record that, list `{name: %q, role: %s, key: %s}`.", req.Name, req.Role, id),
		},
		isInFile: func(file *config.Config) bool { // a fleet's directory has the demotion already
			return req.IsDemotion || settings.ConfiguredUsers(file.P2P.Users)[id] == user
		},
	}
	if req.IsDemotion {
		event = fmt.Sprintf("demoted user %s to the role %s", req.Name, req.Role)
	}
	return nil, c.onMaster(ctx, "add a user", func(s *site.Snapshot) error {
		users := settings.CurrentUsers(s.View)
		if err := checkKeepsAdmin(ctx, users); err != nil || users[id] == user { // the caller may just have been removed
			return err
		}
		if req.IsDemotion && !users[id].Level.Includes(req.Role) {
			return fmt.Errorf("%w: %s has no higher role to be demoted from", api.ErrRefused, req.Name)
		}
		users[id] = user
		if err := checkKeepsAdmin(ctx, users); err != nil {
			return err
		}
		txn, err := users.AddTo(s.View, decisions.Txn{})
		if err != nil {
			return err
		}
		if txn, err = c.withOverrides(ctx, s, txn, entry); err != nil {
			return err
		}
		if err := c.propose(ctx, txn); err != nil {
			return fmt.Errorf("add user: %w", err)
		}
		c.Event("user", event, requestedBy(ctx))
		return nil
	})
}

// RemoveUser removes a user, and changes nothing else. Each node closes that key's connections when it receives the
// change. A failure to record the override does not prevent that, because the tombstone takes precedence over any file.
func (c *Commands) RemoveUser(ctx context.Context, key string) (api.Empty, error) {
	if _, isKey := identity.Parse(key); !isKey {
		return nil, api.UsageError(fmt.Errorf("there is no user with the ID %.64q; see `muster user list`", key))
	}
	id := roles.NodeID(key)
	return nil, c.onMaster(ctx, "remove a user", func(s *site.Snapshot) error {
		users := settings.CurrentUsers(s.View)
		user, isListed := users[id]
		delete(users, id)
		if err := checkKeepsAdmin(ctx, users); err != nil {
			return err
		}
		txn, err := settings.RemoveUser(s.View, site.IfUnchanged(s.View, roles.UserKey(id)), id)
		if err != nil {
			return err
		}
		reason := requestedBy(ctx)
		if isListed {
			if recorded, err := c.withOverrides(ctx, s, txn, removalOf(id, user)); err == nil {
				txn = recorded
			} else {
				reason += fmt.Sprintf("; p2p.users may still list the key: %v", err)
			}
		}
		if err := c.propose(ctx, txn); err != nil {
			return fmt.Errorf("remove user: %w", err)
		}
		c.Event("user", "removed user "+cmp.Or(user.Name, key), reason)
		return nil
	})
}

func removalOf(id roles.NodeID, user roles.User) override {
	return override{
		Override: roles.Override{
			Key: roles.OverrideUser, User: id, IsRemoval: true, Text: "removed user " + user.Name,
			// A search of `muster user list` for the key must find nothing.
			Advice: "To record that, delete the user's entry.",
		},
		isInFile: func(file *config.Config) bool {
			_, isListed := settings.ConfiguredUsers(file.P2P.Users)[id]
			return !isListed
		},
	}
}

// Site returns the site file, which a remote client needs to find this site.
func (c *Commands) Site(context.Context, api.Empty) (api.Site, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.Site{}, err
	}
	genesis, founded := s.View.Genesis()
	if !founded {
		return api.Site{}, ErrNoSite
	}
	addresses := c.Discovery.KnownAddrs()
	file := api.Site{
		Version: api.SiteVersion, ID: genesis.Site, Members: []api.SiteMember{},
		Name:       cmp.Or(roles.ToLabel(c.Tokens.Name()), fmt.Sprintf("site-%.8s", genesis.Site)),
		MDNSLabel:  c.Discovery.MDNSLabel(),
		Relays:     c.Relays,
		Generation: c.Ledger.Site().Generation,
	}
	tokens, _ := c.currentTokens(s.View) // unknown on a new node; a laptop then keeps the key that it has
	if current, err := token.Parse(tokens.Current); err == nil {
		file.Key = string(current.SiteKey())
	}
	for _, id := range site.MembersOf(s.View) {
		file.Members = append(file.Members, api.SiteMember{
			ID: id.String(), Hostname: c.peerName(id), Master: s.State.Roles[site.NodeID(id)].IsMaster(),
			Addresses: append([]string{}, addresses[id]...),
		})
	}
	for _, n := range site.RevokedNodes(s.View) {
		file.Revoked = append(file.Revoked, n.ID.String())
	}
	return file, nil
}
