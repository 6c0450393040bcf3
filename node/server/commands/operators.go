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
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Operators lists the people whom the site answers.
func (o *Commands) Operators(context.Context, api.None) ([]api.Operator, error) {
	all := []api.Operator{}
	for id, operator := range roles.All[roles.Operator](o.Ledger.View(), roles.PrefixOperator) {
		all = append(all, o.sayOperator(id, operator))
	}
	return all, nil
}

func (o *Commands) sayOperator(id roles.NodeID, operator roles.Operator) api.Operator {
	left := time.Duration(operator.Left) * roles.OperatorStep
	return api.Operator{
		ID: string(id), Name: operator.Name, Role: operator.Right, By: o.name(operator.By),
		Expires: time.Now().Add(left).UTC().Truncate(roles.OperatorStep),
	}
}

// AddOperator lets an operator in, or changes what one may and until when.
func (o *Commands) AddOperator(ctx context.Context, asked api.OperatorRequest) (api.Operator, error) {
	s, err := o.master("let an operator in")
	if err != nil {
		return api.Operator{}, err
	}
	id, stay := roles.NodeID(asked.ID), time.Duration(asked.Hours)*time.Hour
	if asked.Hours < 1 || stay > roles.MaxOperatorTime {
		return api.Operator{}, api.Misused(fmt.Errorf("an operator stays for an hour at least, and for %d days at most",
			roles.MaxOperatorTime/(24*time.Hour)))
	}
	if !slices.Contains(roles.Rights, asked.Role) || !roles.IsLabel(asked.Name) {
		return api.Operator{}, api.Misused(errors.New(
			"an operator has a role (viewer, operator, admin) and a name of lower-case letters, digits and inner hyphens"))
	}
	record, _, err := roles.Read[roles.Operator](s.View, roles.OperatorKey(id))
	if err != nil {
		return api.Operator{}, err
	}
	record.Value = roles.Operator{Name: asked.Name, Right: asked.Role, Left: roles.OperatorSteps(stay), By: s.Self}
	if err := commit(ctx, o, roles.OperatorKey(id), record); err != nil {
		return api.Operator{}, fmt.Errorf("let an operator in: %w", err)
	}
	o.Event("operator", fmt.Sprintf("%s is let in as %s", asked.Name, asked.Role), "asked by "+api.CallerOf(ctx).Name)
	return o.sayOperator(id, record.Value), nil
}

// RemoveOperator takes an operator out. Every node that hears of it closes what is open to that key.
func (o *Commands) RemoveOperator(ctx context.Context, id string) (api.None, error) {
	s, err := o.master("take an operator out")
	if err != nil {
		return nil, err
	}
	key := roles.OperatorKey(roles.NodeID(id))
	operator, known, err := roles.Read[roles.Operator](s.View, key)
	if err != nil {
		return nil, err
	}
	if !known {
		return nil, api.Misused(fmt.Errorf("there is no operator with the ID %.64q; `muster operator list` shows all", id))
	}
	if err := o.propose(ctx, decisions.Txn{}.If(key, operator.Index).Delete(key)); err != nil {
		return nil, fmt.Errorf("take an operator out: %w", err)
	}
	o.Event("operator", operator.Value.Name+" is an operator no more", "asked by "+api.CallerOf(ctx).Name)
	return nil, nil
}

// Site is what a laptop has to know to find this site.
func (o *Commands) Site(context.Context, api.None) (api.Site, error) {
	s, err := o.Now()
	if err != nil {
		return api.Site{}, err
	}
	genesis, founded := s.View.Genesis()
	if !founded {
		return api.Site{}, ErrNoSite
	}
	snapshotKey, err := o.Secrets.Open(s.View, roles.SecretSnapshotKey)
	if err != nil {
		return api.Site{}, err
	}
	where := o.Where()
	file := api.Site{
		Version: api.SiteVersion, ID: genesis.Site, Members: []api.SiteMember{},
		Name:            cmp.Or(roles.Label(o.Tokens.Name()), fmt.Sprintf("site-%.8s", genesis.Site)),
		SnapshotKeyHash: api.HashSnapshotKey(snapshotKey),
	}
	for _, id := range site.MembersOf(s.View) {
		file.Members = append(file.Members, api.SiteMember{
			ID: id.String(), Hostname: o.Name(id), Master: s.State.Roles[site.NodeID(id)].IsMaster(),
			Addresses: append([]string{}, where[id]...),
		})
	}
	return file, nil
}
