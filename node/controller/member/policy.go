package member

import (
	"encoding/json"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// PolicyTxn returns a transaction that changes the given fields of the policy.
func PolicyTxn(view decisions.View, fields map[string]any) (decisions.Txn, error) {
	record, err := ChangedPolicy(view, fields)
	if err != nil {
		return decisions.Txn{}, err
	}
	return site.IfUnchanged(view, roles.KeyPolicy).Set(roles.KeyPolicy, record), nil
}

// ChangedPolicy returns the record that [PolicyTxn] writes.
func ChangedPolicy(view decisions.View, fields map[string]any) (json.RawMessage, error) {
	changes, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	return roles.ChangePolicy(roles.PolicyRecord(view), changes)
}

// PolicyOf returns the site policy that a node's configuration specifies. It is used only to bootstrap the site. After
// that, the policy in the ledger applies.
func PolicyOf(c *config.Config) roles.Policy {
	mesh := c.P2P
	p := roles.Policy{
		Auto: mesh.Auto.Enable, HA: mesh.Auto.HA.Enable, AdditionalMasters: mesh.Masters() - 1,
		MinimumNodes: mesh.MinimumNodes, DynamicRoles: mesh.DynamicRoles, ReplaceAfter: mesh.ReplaceAfter,
		ExternalDB: mesh.Auto.HA.ExternalDB.Reveal(), VIP: c.KubeVIP.EIP, Range: mesh.VPN.Range,
		Witness:       mesh.Witness,
		FailoverAfter: mesh.FailoverAfter,
		Join:          roles.JoinPolicy(mesh.Join),
		Kubernetes:    c.K3s.Enabled || c.K3sAgent.Enabled,
	}
	if roles.Role(mesh.Role) != roles.Worker { // only K3s servers accept these flags
		p.Pods, p.Services = k3s.Networks(c.K3s.Args)
	}
	return p
}
