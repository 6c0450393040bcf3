package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Replacement keeps the ledger's Raft voters in sync with the masters, and removes former nodes from etcd and Kubernetes.
//
// Every operation names its target by an ID that is never reused, and is committed by compare-and-set, so a coordinator
// that resumes after being frozen does no harm.
type Replacement struct {
	controller.Env

	Raft    Raft
	Cluster EtcdCluster
	K3s     K3s
	// Site supplies a fresh snapshot after a slow step, because a removal cannot be undone.
	Site controller.SnapshotSource
}

// Raft is the part of the ledger that changes the voters; *ledger.Ledger implements it.
type Raft interface {
	site.LedgerReader
	Leadership
	// ReconcileVoters makes these nodes and a tiebreaker (0 for none) the voters, and returns the nodes that it waits for.
	ReconcileVoters(ctx context.Context, voters []peer.ID, tiebreaker int) (map[peer.ID]condition.Condition, error)
}

// K3s reports the state of K3s on this node.
type K3s interface{ State() k3s.State }

// Leadership transfers the coordinator's Raft leadership to another master.
type Leadership interface {
	TransferLeadership(ctx context.Context, to peer.ID) error
}

// EtcdCluster manages the members and Nodes of this master's cluster.
type EtcdCluster interface {
	Members(ctx context.Context) ([]admin.EtcdMember, error)
	CheckQuorum(ctx context.Context) error
	RemoveMember(ctx context.Context, id uint64) error
	DeleteNode(ctx context.Context, name string, precondition func(context.Context) error) error
	MarkVolumesLost(ctx context.Context, name, id string, precondition func(context.Context) error) error
}

// Reconcile implements [controller.Reconciler].
func (r *Replacement) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	wanted, waiting := desiredVoters(s)
	voters, err := site.PeersOf(wanted)
	if err != nil {
		return controller.Result{}, err
	}
	lagging, err := r.Raft.ReconcileVoters(ctx, voters, desiredTiebreaker(s))
	if err != nil {
		return controller.Result{}, err
	}
	for _, id := range slices.Sorted(maps.Keys(lagging)) {
		waiting = append(waiting, lagging[id].About(id.String()))
	}
	if s, err = r.Site.Snapshot(); err != nil || !s.IsCoordinator() {
		return controller.Result{Conditions: waiting}, err
	}
	if s.State.Replacement.Stops(s.Self) {
		if err := r.Raft.TransferLeadership(ctx, ""); err != nil {
			return controller.Result{Conditions: append(waiting, condition.LeadershipTransferFailed.New("error", err))}, nil
		}
		return controller.Result{Conditions: waiting}, nil
	}
	more, err := r.reconcileCluster(ctx, s)
	return controller.Result{Conditions: append(waiting, more...)}, err
}

// desiredVoters returns the masters that should vote now. The coordinator enforces [roles.State.IsAwaitingTiebreaker],
// because a master that returns may still run its old Raft server.
func desiredVoters(s *site.Snapshot) (voters []roles.NodeID, waiting condition.List) {
	for _, id := range s.State.Voters() {
		votes := slices.ContainsFunc(s.Voters, func(voter peer.ID) bool { return site.NodeID(voter) == id })
		if !votes && s.State.IsAwaitingTiebreaker() {
			waiting = append(waiting, condition.VoterAwaitsTiebreaker.New().About(string(id)))
		} else {
			voters = append(voters, id)
		}
	}
	return voters, waiting
}

// desiredTiebreaker returns the number of the tiebreaker that should vote in the ledger, or 0.
func desiredTiebreaker(s *site.Snapshot) int {
	t := s.State.Tiebreaker
	vip, _, _ := roles.Read[roles.VIP](s.View, roles.KeyVIP) // its own controller reports the error
	if !t.IsAssigned() || (t.HasLeftEtcd() && !vip.Value.HasWitness(t.N)) {
		return 0
	}
	return t.N
}

// reconcileCluster removes the old node of a replacement from the cluster, and cleans up after nodes that begin a new
// role generation.
func (r *Replacement) reconcileCluster(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	state, serving := s.State, r.K3s.State().Serving
	if own := state.RoleGenerations[s.Self]; state.Restore.InProgress() || (own.IsPending() && serving) {
		return nil, nil // any local API server no longer belongs to the site's cluster
	}
	if !state.Policy.Kubernetes {
		return nil, r.clearAll(ctx, s, false)
	}
	clusterExists := state.CAHash() != ""
	if pending := state.Replacement; pending != nil && pending.Step == roles.StepRemove && clusterExists {
		if !serving {
			if pending.Survivor != "" && pending.Survivor != s.Self {
				waiting := condition.TypeRoleChanging.Pending(
					"{@survivor} must restart etcd as a single-member cluster before the node can be removed.",
					"survivor", pending.Survivor)
				return waiting.About(string(pending.Old)).List(), nil
			}
			waiting := condition.CleanupAwaitsAPIServer.New().About(string(pending.Old))
			return transferToServingMaster(ctx, s, r.Raft, waiting), nil
		}
		// A removal that has begun cannot be cancelled, so stop checking Stopped then. Otherwise a worker that no
		// longer reports Stopped would block the removal forever.
		committed := pending.Started && state.CountsAsWorker(pending.Old)
		if h := s.Health(time.Now())[pending.Old]; h.Alive && !h.Stopped && !committed {
			return condition.RemovalAwaitsStop.New("reason", pending.Reason).About(string(pending.Old)).List(), nil
		}
		return nil, r.removeOldMaster(ctx, s, *pending)
	}
	if clusterExists && !serving {
		if len(r.wipedNodes(s)) == 0 && !slices.ContainsFunc(site.RevokedNodes(s.View), site.RevokedNode.InCluster) {
			return nil, nil
		}
		return transferToServingMaster(ctx, s, r.Raft, condition.CleanupAwaitsAPIServer.New()), nil
	}
	err := r.clearAll(ctx, s, clusterExists)
	if clusterExists {
		err = errors.Join(err, r.deleteRevokedNodes(ctx, s))
	}
	return nil, err
}

// wipedNodes returns the nodes that have wiped their data for a new role generation, and are waiting for the cluster to
// be cleaned up.
func (r *Replacement) wipedNodes(s *site.Snapshot) (all []roles.NodeID) {
	for id, roleGen := range s.State.RoleGenerations {
		if roleGen.Cleared >= roleGen.N || s.State.Roles[id] == roles.None {
			continue
		}
		if s.State.Replacement.Stops(id) {
			continue
		}
		if f, ok := s.Facts(id); ok && f.Kubernetes.RoleGeneration == roleGen.N {
			all = append(all, id)
		}
	}
	return all
}

// transferToServingMaster transfers the leadership to a master whose API server is serving, if there is one. Waiting
// for the local API server could deadlock, because it may not start until the pending operation is done.
func transferToServingMaster(
	ctx context.Context, s *site.Snapshot, leadership Leadership, reason condition.Condition,
) condition.List {
	for id := range s.State.Roles {
		if !s.IsServingPeer(id) {
			continue
		}
		node, err := site.PeerOf(id)
		if err == nil {
			err = leadership.TransferLeadership(ctx, node)
		}
		if err != nil {
			return condition.List{reason, condition.LeadershipTransferFailed.New("error", err)}
		}
		return nil
	}
	return reason.List()
}

// deleteRevokedNodes deletes the Node objects of revoked nodes. It keeps a Node whose name belongs to a current member.
// That can happen only if the member got the name before the site enabled Kubernetes (see roles.State.IsNameTaken).
func (r *Replacement) deleteRevokedNodes(ctx context.Context, s *site.Snapshot) error {
	var all error
	for _, o := range site.RevokedNodes(s.View) {
		if !o.InCluster() {
			continue
		}
		now, err := r.Site.Snapshot()
		if err != nil {
			return err
		}
		if !slices.Contains(slices.Collect(maps.Values(now.State.Names)), o.Record.Hostname) {
			unchanged := site.UnchangedCheck(r.Raft, s.View, roles.RevokedKey(site.NodeID(o.ID)))
			if err := r.deleteFormerNode(ctx, o.Record.Hostname, site.NodeID(o.ID), unchanged); err != nil {
				all = errors.Join(all, err)
				continue
			}
			r.Event("revoked", o.Record.Hostname+" was removed from the cluster", o.Record.Reason)
		}
		key := roles.RevokedKey(site.NodeID(o.ID))
		record, _, err := roles.Read[roles.Revoked](s.View, key)
		if err != nil {
			return err
		}
		record.Value.Cleared = true
		_, err = site.Commit(ctx, r.Ledger, key, record, decisions.Txn{})
		all = errors.Join(all, err)
	}
	return all
}

// removeOldMaster commits the start of the removal, and then removes the etcd member, by ID, and the Node. If the old
// node became another etcd member after the replacement was planned, that ID is committed first, so that only committed
// members are ever removed.
func (r *Replacement) removeOldMaster(ctx context.Context, s *site.Snapshot, pending roles.Replacement) error {
	fail := func(err error) error {
		return fmt.Errorf("remove %s from the cluster: %w", r.NodeName(pending.Old), err)
	}
	if !pending.Started {
		// The removal is irreversible, and etcd may have lost quorum since the old master began to stop.
		if s.State.UsesEtcd() {
			if err := r.Cluster.CheckQuorum(ctx); err != nil {
				return fail(err)
			}
		}
		return r.commit(ctx, s.View, roles.BeginRemoval{Old: pending.Old})
	}
	if pending.EtcdMember != "" {
		id, err := strconv.ParseUint(pending.EtcdMember, 16, 64)
		if err != nil {
			return fail(fmt.Errorf("etcd member %q: %w", pending.EtcdMember, err))
		}
		if err := r.Cluster.RemoveMember(ctx, id); err != nil {
			return fail(err)
		}
	}
	if s.State.UsesEtcd() {
		left, err := r.membersOf(ctx, s, pending.Old)
		if err != nil {
			return fail(err)
		}
		if len(left) > 0 {
			return r.commit(ctx, s.View, roles.SetEtcdMember{Old: pending.Old, EtcdMember: left[0].HexID()})
		}
	}
	if name := s.State.KubernetesName(pending.Old); name != "" {
		var err error
		if unchanged := site.UnchangedCheck(r.Raft, s.View, roles.KeyReplacement); pending.RemoveNode {
			err = r.deleteFormerNode(ctx, name, pending.Old, unchanged)
		} else {
			err = r.Cluster.DeleteNode(ctx, name, unchanged)
		}
		if err != nil {
			return fail(err)
		}
	}
	if err := r.commit(ctx, s.View, roles.AdvanceReplacement{Old: pending.Old}); err != nil {
		return err
	}
	r.Log.Info("removed master from the cluster", "peer", string(pending.Old), "member", pending.EtcdMember)
	r.Event("replacement", r.NodeName(pending.Old)+" was removed from the cluster", pending.Reason)
	return nil
}

// deleteFormerNode deletes the Node of a node that leaves the site, and whose name is about to be free.
func (r *Replacement) deleteFormerNode(
	ctx context.Context, name string, id roles.NodeID, unchanged func(context.Context) error,
) error {
	if err := r.Cluster.DeleteNode(ctx, name, unchanged); err != nil {
		return err
	}
	return r.Cluster.MarkVolumesLost(ctx, name, string(id), unchanged)
}

// commit commits the replacement's next decision, unless the replacement has changed since view.
func (r *Replacement) commit(ctx context.Context, view decisions.View, d roles.Decision) error {
	txn, err := site.Transaction(view, []roles.Decision{d})
	if err != nil {
		return err
	}
	if _, err := r.Ledger.Propose(ctx, txn); err != nil && !errors.Is(err, ledger.ErrConflict) {
		return fmt.Errorf("commit %q: %w", roles.State{}.Describe(d), err)
	}
	return nil
}

// membersOf returns the members of the local etcd that belong to a node.
func (r *Replacement) membersOf(ctx context.Context, s *site.Snapshot, id roles.NodeID) ([]admin.EtcdMember, error) {
	at, names := s.EtcdHost(id), s.EtcdOwners()
	members, err := r.Cluster.Members(ctx)
	return slices.DeleteFunc(members, func(member admin.EtcdMember) bool {
		return !names.Owns(id, at, member.Host, member.Name)
	}), err
}

// clearAll allows wiped nodes to begin their new role generation, once their old Node, node password and etcd member
// are removed.
func (r *Replacement) clearAll(ctx context.Context, s *site.Snapshot, clusterExists bool) error {
	var all error
	for _, node := range r.wipedNodes(s) {
		if clusterExists {
			if err := r.clearCluster(ctx, s, node); err != nil {
				all = errors.Join(all, fmt.Errorf("clean up the previous role of %s: %w", r.NodeName(node), err))
				continue
			}
		}
		if s.State.Roles[node].IsMaster() && s.State.HasEtcd() && s.State.IsAwaitingTiebreaker() {
			continue
		}
		role, _, err := roles.Read[roles.RoleRecord](s.View, roles.RoleKey(node))
		if err != nil {
			return err
		}
		role.Value.Cleared = s.State.RoleGenerations[node].N
		role.Value.FormerName = ""
		_, err = site.Commit(ctx, r.Ledger, roles.RoleKey(node), role, decisions.Txn{})
		all = errors.Join(all, err)
	}
	return all
}

// clearCluster removes a wiped node's etcd members and Node. It uses member IDs that were listed before the node could
// rejoin, so it cannot remove a member that was added after another coordinator cleared the node.
func (r *Replacement) clearCluster(ctx context.Context, s *site.Snapshot, node roles.NodeID) error {
	unchanged := site.UnchangedCheck(r.Raft, s.View, roles.RoleKey(node))
	if s.State.UsesEtcd() {
		members, err := r.membersOf(ctx, s, node)
		if err != nil {
			return err
		}
		if err := unchanged(ctx); err != nil {
			return err
		}
		for _, member := range members {
			if err := r.Cluster.RemoveMember(ctx, member.ID); err != nil {
				return err
			}
		}
	}
	return r.Cluster.DeleteNode(ctx, s.State.KubernetesName(node), unchanged)
}
