package commands

import (
	"context"
	"errors"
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

// Revoke permanently revokes a node. One transaction removes its membership and rotates both the site's token and the
// K3s agent token. Repeating it changes nothing, and returns the current token.
func (c *Commands) Revoke(ctx context.Context, r api.RevokeRequest) (api.RevokeResult, error) {
	s, err := c.requireMaster("revoke a node")
	if err != nil {
		return api.RevokeResult{}, err
	}
	view := s.View
	id, err := findNode(s, r.Node, c.peerName)
	if errors.Is(err, errRevoked) {
		revoked, _ := findRevoked(s, r.Node)
		return c.repeatRevocation(s, revoked, r.Confirm)
	}
	if err != nil {
		return api.RevokeResult{}, err
	}
	name := c.peerName(id)
	out := api.RevokeResult{ID: id.String(), Hostname: name, HasClusterKeys: hasClusterKeys(s, id), Notes: []string{}}
	if slices.Contains(ledger.Masters(view), id) {
		err := checkRevokeMaster(s, c.Ledger.Status().Voters, id, name)
		out.NeedsRemoval = errors.Is(err, errNeedsRemoval) && !r.Confirm
		if err != nil && !out.NeedsRemoval {
			return api.RevokeResult{}, err
		}
	}
	if s.State.Policy.Kubernetes {
		out.Notes = append(out.Notes, "K3s reads the new agent token only when it starts, so the masters restart K3s "+
			"one at a time, and only while the other masters are healthy. A master accepts the old token until it "+
			"has restarted; run `muster why` on a master to see its progress.")
	}
	out.Notes = append(out.Notes, c.describeHeirs(s, site.NodeID(id))...)
	if !r.Confirm {
		return out, nil
	}
	// Hostname is the Node to delete from Kubernetes. Use the assigned name, because the node could report another
	// node's. A removed node's Node is already deleted, and its name may have been reused.
	txn, token, err := c.revocationTxn(view, id, roles.Revoked{
		Hostname: roles.AssignedName(view, site.NodeID(id)),
		Reason:   r.Reason,
		Cleared:  roles.IsRemoved(view, site.NodeID(id)),
	})
	if err != nil {
		return api.RevokeResult{}, err
	}
	if err := c.propose(ctx, txn); err != nil {
		return api.RevokeResult{}, fmt.Errorf("revoke %s: %w", name, err)
	}
	c.Event("revoked", "revoked node "+name+" ("+id.String()+")", r.Reason)
	out.Done, out.Token = true, token
	return out, nil
}

func (c *Commands) repeatRevocation(s *site.Snapshot, id peer.ID, isConfirmed bool) (api.RevokeResult, error) {
	out := api.RevokeResult{
		ID: id.String(), Hostname: lastKnownName(s.View, site.NodeID(id)), HasClusterKeys: hasClusterKeys(s, id),
		Done: true, Notes: []string{},
	}
	if !isConfirmed {
		return out, nil
	}
	tokens, err := c.currentTokens(s.View)
	out.Token = tokens.Current
	return out, err
}

func hasClusterKeys(s *site.Snapshot, id peer.ID) bool {
	return s.State.Policy.Kubernetes && wasMaster(s.View, id)
}

// revocationTxn returns the transaction that revokes a node, and the new token.
func (c *Commands) revocationTxn(view decisions.View, id peer.ID, record roles.Revoked) (decisions.Txn, string, error) {
	txn, err := revokeNodeTxn(view, site.NodeID(id), record)
	if err != nil {
		return decisions.Txn{}, "", err
	}
	rest := slices.DeleteFunc(member.TokenRecipients(view), func(p peer.ID) bool { return p == id })
	txn, token, err := c.addTokenRotation(view, txn, rest, "")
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

// revokeNodeTxn returns the part of the revocation that concerns the node's own records. It also compares records that
// do not exist yet, because the coordinator may be about to assign a name.
func revokeNodeTxn(view decisions.View, node roles.NodeID, record roles.Revoked) (decisions.Txn, error) {
	value, err := roles.EncodeRecord(record)
	if err != nil {
		return decisions.Txn{}, err
	}
	txn := decisions.Txn{}.If(roles.RevokedKey(node), 0).Set(roles.RevokedKey(node), value)
	// Do not compare the member record. The node writes that record itself, and could make every revocation conflict by
	// rewriting it.
	txn = txn.Delete(roles.MemberKey(node)).Delete(roles.RequestKey(node))
	for _, key := range []string{roles.RoleKey(node), roles.NameKey(node)} {
		index := view.IndexOf(key)
		if txn = txn.If(key, index); index > 0 {
			txn = txn.Delete(key)
		}
	}
	return txn, nil
}

// wasMaster reports whether a node is or ever was a master. Every role change is to or from master, so a RoleGeneration
// above zero implies it.
func wasMaster(view decisions.View, id peer.ID) bool {
	if slices.Contains(ledger.Masters(view), id) {
		return true
	}
	if role, exists, err := roles.Read[roles.RoleRecord](view, roles.RoleKey(site.NodeID(id))); err == nil && exists {
		return role.Value.RoleGeneration > role.Value.Renames
	}
	removed, _, err := roles.Read[roles.Removed](view, roles.RemovedKey(site.NodeID(id)))
	return err == nil && (removed.Value.Role.IsMaster() || removed.Value.RoleGeneration > 0)
}

// errNeedsRemoval is for a master that cannot simply be cut off. No other master can join while a lost etcd member
// remains, and the planner must order the change of voters if there are only two, or a tiebreaker.
var errNeedsRemoval = errors.New("it must be removed from the site first")

// checkRevokeMaster refuses to revoke a master if the site would lose quorum.
func checkRevokeMaster(s *site.Snapshot, voters []peer.ID, id peer.ID, name string) error {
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
		return fmt.Errorf("%w: %s cannot revoke itself. Run the command on another master", api.ErrRefused, name)
	case len(rest) == 0:
		return fmt.Errorf(
			"%w: %s is the only master. Without it the site has no quorum, and the cluster's data is on its disk",
			api.ErrRefused, name)
	case s.State.UsesEtcd(), len(rest) == 1, s.State.Tiebreaker.IsAssigned():
		return fmt.Errorf("%w: %s is a master, and %w", api.ErrRefused, name, errNeedsRemoval)
	case len(up) < needed:
		return fmt.Errorf("%w: without %s, quorum requires %d of %d masters (online: %d). Start the other masters first",
			api.ErrRefused, name, needed, len(rest), len(up))
	}
	return nil
}
