package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// Users lists the site's remote users.
func (c *Commands) Users(context.Context, api.Empty) ([]api.User, error) {
	all := []api.User{}
	for id, user := range roles.All[roles.User](c.Ledger.View(), roles.PrefixUser) {
		all = append(all, c.toAPIUser(id, user))
	}
	return all, nil
}

func (c *Commands) toAPIUser(id roles.NodeID, user roles.User) api.User {
	if user.Configured {
		return api.User{ID: string(id), Name: user.Name, Role: user.Level}
	}
	left := time.Duration(user.TTLSteps) * roles.UserTTLStep
	return api.User{
		ID: string(id), Name: user.Name, Role: user.Level, AddedBy: c.NodeName(user.AddedBy),
		Expires: time.Now().Add(left).UTC().Truncate(roles.UserTTLStep),
	}
}

// errLockout refuses a change by which a remote admin would lose that role. Another admin can make the change, and
// thereby proves that the site remains manageable. On many sites at once, a mistake would otherwise need a visit to each.
var errLockout = fmt.Errorf("%w: this change would remove your own admin access. Another admin must make it, "+
	"or root on a master", api.ErrRefused)

// checkKeepsAdmin returns [errLockout] if the caller is an admin through p2p.users, and next would end that.
func checkKeepsAdmin(ctx context.Context, s *site.Snapshot, next roles.Settings) error {
	key := api.CallerOf(ctx).Key
	caller, _ := roles.LookupUser(s.View, key)
	_, wasListed := s.Settings.Users[key]
	listed, isListed := next.Users[key]
	isRemoved, isDemoted := wasListed && !isListed, caller.Configured && listed.Level != roles.LevelAdmin
	if isRemoved || isDemoted {
		return fmt.Errorf("p2p.users does not list your key as an admin: %w", errLockout)
	}
	return nil
}

// AddUser adds a user, or changes a user's role and expiry.
func (c *Commands) AddUser(ctx context.Context, req api.UserRequest) (api.User, error) {
	s, err := c.requireMaster("add a user")
	if err != nil {
		return api.User{}, err
	}
	id, ttl := roles.NodeID(req.ID), time.Duration(req.Hours)*time.Hour
	if req.Hours < 1 || req.Hours > int(roles.MaxUserTTL/time.Hour) {
		return api.User{}, api.UsageError(fmt.Errorf("a user's access must last between 1 hour and %d days",
			roles.MaxUserTTL/(24*time.Hour)))
	}
	if !slices.Contains(roles.AccessLevels, req.Role) || !roles.IsLabel(req.Name) {
		return api.User{}, api.UsageError(errors.New(
			"a user needs a role (viewer, operator or admin) and a name of lower-case letters, digits and inner hyphens"))
	}
	if id == api.CallerOf(ctx).Key && req.Role != roles.LevelAdmin {
		return api.User{}, errLockout
	}
	record, _, err := roles.Read[roles.User](s.View, roles.UserKey(id))
	if err != nil {
		return api.User{}, err
	}
	wasRemoved := roles.IsFormerUser(s.View, id)
	record.Value = roles.User{
		Name: req.Name, Level: req.Role, TTLSteps: roles.UserTTLSteps(ttl), AddedBy: s.Self,
		Overrides: wasRemoved || record.Value.Configured || record.Value.Overrides,
	}
	value, err := record.Encode()
	if err != nil {
		return api.User{}, err
	}
	txn := site.IfUnchanged(s.View, roles.UserKey(id), roles.FormerUserKey(id)).Set(roles.UserKey(id), value)
	if wasRemoved {
		txn = txn.Delete(roles.FormerUserKey(id))
	}
	if err := c.propose(ctx, txn); err != nil {
		return api.User{}, fmt.Errorf("add user: %w", err)
	}
	c.Event("user", fmt.Sprintf("added user %s with the role %s", req.Name, req.Role), requestedBy(ctx))
	if listed, ok := s.Settings.Users[id]; ok && record.Value.Overrides && listed.Level == req.Role {
		return c.toAPIUser(id, listed), nil // access.UserSync is about to end the override
	}
	return c.toAPIUser(id, record.Value), nil
}

// RemoveUser removes a user, and leaves a tombstone. Each node closes that key's connections when it receives the
// change. A key that is not a user gets a tombstone too, because an older configuration may list it.
func (c *Commands) RemoveUser(ctx context.Context, id string) (api.Empty, error) {
	s, err := c.requireMaster("remove a user")
	if err != nil {
		return nil, err
	}
	key := roles.UserKey(roles.NodeID(id))
	user, known, err := roles.Read[roles.User](s.View, key)
	if err != nil {
		return nil, err
	}
	if _, isKey := identity.Parse(id); !isKey {
		return nil, api.UsageError(fmt.Errorf("there is no user with the ID %.64q; see `muster user list`", id))
	}
	if roles.NodeID(id) == api.CallerOf(ctx).Key {
		return nil, errLockout
	}
	tombstone, err := roles.EncodeRecord(roles.FormerUser{})
	if err != nil {
		return nil, err
	}
	former := roles.FormerUserKey(roles.NodeID(id))
	txn := site.IfUnchanged(s.View, key, former).Set(former, tombstone)
	if known {
		txn = txn.Delete(key)
	}
	if err := c.propose(ctx, txn); err != nil {
		return nil, fmt.Errorf("remove user: %w", err)
	}
	c.Event("user", "removed user "+cmp.Or(user.Value.Name, id), requestedBy(ctx))
	return nil, nil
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
	snapshotKey, err := c.Secrets.Open(s.View, roles.SecretSnapshotKey)
	if err != nil {
		return api.Site{}, err
	}
	addresses := c.Discovery.KnownAddrs()
	file := api.Site{
		Version: api.SiteVersion, ID: genesis.Site, Members: []api.SiteMember{},
		Name:            cmp.Or(roles.ToLabel(c.Tokens.Name()), fmt.Sprintf("site-%.8s", genesis.Site)),
		SnapshotKeyHash: api.HashSnapshotKey(snapshotKey),
		MDNSLabel:       c.Discovery.MDNSLabel(),
		Relays:          c.Relays,
		Generation:      c.Ledger.Site().Generation,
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
	return file, nil
}
