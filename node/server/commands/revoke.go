package commands

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Revoke throws a node out for good: in one decision it is no member any more,
// the token that it knows lets nobody in, and Kubernetes's agent token is
// another.
func (o *Commands) Revoke(ctx context.Context, r api.Revocation) (api.Revoked, error) {
	s, err := o.master("revoke a node")
	if err != nil {
		return api.Revoked{}, err
	}
	view := s.View
	id, err := find(s, r.Node, o.Name)
	if err != nil {
		return api.Revoked{}, err
	}
	name := o.Name(id)
	out := api.Revoked{ID: id.String(), Hostname: name, Notes: []string{}}
	if slices.Contains(ledger.Masters(view), id) {
		if err := mayLoseMaster(s, o.Ledger.Status().Voters, id, name); err != nil {
			return api.Revoked{}, err
		}
	}
	if wasMaster(view, id) {
		out.Notes = append(out.Notes, keptByMaster(name))
	}
	if s.State.Policy.Kubernetes {
		out.Notes = append(out.Notes, "K3s reads its agent token when it starts: the masters restart theirs one after another, each when all others are healthy; `muster why` on a master that still accepts the old one says what it waits for")
	}
	if !r.Yes {
		return out, nil
	}
	// The name is what Kubernetes is to forget. What the node says of itself could be another's.
	// Of a node that was removed it has done so, and may know another by that name.
	txn, token, err := o.revocation(view, id, roles.Revoked{
		Hostname: roles.GivenName(view, site.NodeID(id)),
		Reason:   r.Reason,
		Cleared:  roles.IsRemoved(view, site.NodeID(id)),
	})
	if err != nil {
		return api.Revoked{}, err
	}
	if err := o.propose(ctx, txn); err != nil {
		return api.Revoked{}, fmt.Errorf("revoke %s: %w", name, err)
	}
	o.Event("revoked", name+" ("+id.String()+")", r.Reason)
	out.Done, out.Token = true, token
	return out, nil
}

// revocation is the one transaction that throws a node out.
func (o *Commands) revocation(view decisions.View, id peer.ID, record roles.Revoked) (decisions.Txn, string, error) {
	txn, err := expulsion(view, site.NodeID(id), record)
	if err != nil {
		return decisions.Txn{}, "", err
	}
	rest := slices.DeleteFunc(member.TokenRecipients(view), func(p peer.ID) bool { return p == id })
	txn, token, err := o.rotate(view, txn, rest)
	if err != nil {
		return decisions.Txn{}, "", err
	}
	if view.IndexOf(roles.SecretKey(roles.SecretAgentToken)) > 0 {
		if txn, err = member.AddSecret(view, txn, roles.SecretAgentToken, member.NewSecret(), rest); err != nil {
			return decisions.Txn{}, "", err
		}
	}
	return txn, token, nil
}

// expulsion is the part of it that is about the node alone. What the node does not have yet is compared, too: the
// coordinator may be about to give it a name.
func expulsion(view decisions.View, node roles.NodeID, record roles.Revoked) (decisions.Txn, error) {
	value, err := roles.EncodeRecord(record)
	if err != nil {
		return decisions.Txn{}, err
	}
	txn := decisions.Txn{}.If(roles.RevokedKey(node), 0).Set(roles.RevokedKey(node), value)
	// The node writes its member record itself. A comparison would let it defeat every revocation by rewriting that.
	txn = txn.Delete(roles.MemberKey(node)).Delete(roles.ApprovalKey(node)).Delete(roles.RequestKey(node))
	for _, key := range []string{roles.RoleKey(node), roles.NameKey(node)} {
		index := view.IndexOf(key)
		if txn = txn.If(key, index); index > 0 {
			txn = txn.Delete(key)
		}
	}
	return txn, nil
}

// wasMaster tells whether a node is or ever was a master: it is one by its role,
// or was made another thing, which is from worker to master or back.
func wasMaster(view decisions.View, id peer.ID) bool {
	if slices.Contains(ledger.Masters(view), id) {
		return true
	}
	if role, there, err := roles.Read[roles.RoleRecord](view, roles.RoleKey(site.NodeID(id))); err == nil && there {
		return role.Value.Tenure > 0
	}
	removed, _, err := roles.Read[roles.Removed](view, roles.RemovedKey(site.NodeID(id)))
	return err == nil && (removed.Value.Role.IsMaster() || removed.Value.Tenure > 0)
}

// mayLoseMaster refuses to revoke a master when that would leave the site without decisions.
func mayLoseMaster(s *site.Snapshot, voters []peer.ID, id peer.ID, name string) error {
	if s.State.KeepsEtcd() {
		// etcd has to forget its member before another takes the place.
		return fmt.Errorf("%w: %s is a master of the cluster: `muster node remove %s --yes` takes it out of etcd first, then it is revoked; know that %s",
			api.ErrRefused, name, name, keptByMaster(name))
	}
	var rest, up []peer.ID
	health := s.Health(time.Now())
	for _, voter := range voters {
		if voter == id {
			continue
		}
		rest = append(rest, voter)
		if health[site.NodeID(voter)].Alive {
			up = append(up, voter)
		}
	}
	switch needed := len(rest)/2 + 1; {
	case site.NodeID(id) == s.Self:
		return fmt.Errorf("%w: this is %s itself: revoke it from another master", api.ErrRefused, name)
	case len(rest) == 0:
		return fmt.Errorf(
			"%w: %s is the only master: without it nothing can be decided, and the cluster's data is on its disk",
			api.ErrRefused, name)
	case len(up) < needed:
		return fmt.Errorf("%w: without %s %d of %d masters must be up, and %d are: bring the others back first",
			api.ErrRefused, name, needed, len(rest), len(up))
	}
	return nil
}

// keptByMaster is what no revocation takes back.
func keptByMaster(name string) string {
	return fmt.Sprintf("%s was a master: whoever holds its disk keeps the cluster's CA keys, etcd's keys, the server token and the admin kubeconfig, and with them reaches the Kubernetes API wherever it can be reached (port 6443); only a new cluster takes those back", name)
}
