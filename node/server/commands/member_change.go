package commands

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// planChange returns the plan of a membership change. The error wraps api.ErrRefused if the change is not possible.
func (c *Commands) planChange(ctx context.Context, s *site.Snapshot, req api.ChangeRequest) (api.Change, error) {
	id, err := c.resolveSubject(s, req)
	if err != nil {
		return api.Change{}, err
	}
	change := api.Change{
		Action: req.Action, ID: string(id), Hostname: c.NodeName(id), Role: s.State.Roles[id], RoleGeneration: s.State.RoleGenerations[id].N,
		State: api.ChangePlanned,
	}
	in := s.InputSince(c.StartedAt, time.Now())
	if done := c.updateChangeState(s, in, &change, req.SinceGeneration); done {
		return change, checkLeaveWiped(c.StateDir, &change)
	}
	if blockers := planner.RequestBlockers(in, id, req.Action); len(blockers) > 0 && change.State == api.ChangePlanned {
		reasons := strings.Join(c.report(blockers).Strings(), " ")
		return change, fmt.Errorf("%w to %s %s: %s", api.ErrRefused, req.Action, change.Hostname, reasons)
	}
	if change.Role.IsMaster() {
		if successor := planner.Successor(in, id, req.Action); successor != "" {
			change.Successor = c.NodeName(successor)
		}
	}
	change.Effects = changeEffects(change, s.State.Policy.Kubernetes)
	if req.Action != roles.RequestReplace {
		change.Effects = append(change.Effects, c.describeHeirs(s, id)...)
	}
	if change.State == api.ChangePlanned {
		change.Effects = append(change.Effects, c.describeLostMetadata(ctx, s.State, rejoiningNodes(in, id, req.Action))...)
	}
	return change, nil
}

// rejoiningNodes returns the members whose Nodes a request recreates: a replaced master, and any master's successor.
func rejoiningNodes(in roles.Input, id roles.NodeID, action roles.Request) (ids []roles.NodeID) {
	if action == roles.RequestReplace {
		ids = append(ids, id)
	}
	if successor := planner.Successor(in, id, action); successor != "" && in.State.Roles[id].IsMaster() {
		ids = append(ids, successor)
	}
	return ids
}

// describeHeirs warns of the members that may take the place of a removed one. Any machine with the token can be one.
func (c *Commands) describeHeirs(s *site.Snapshot, id roles.NodeID) (all []string) {
	for _, heir := range s.State.Heirs(id) {
		all = append(all, fmt.Sprintf("%s claims to be the same machine as %s, and takes over its name and its row in the "+
			"table of nodes; check that your machine's screen shows the ID %s", c.NodeName(heir), c.NodeName(id), heir))
	}
	return all
}

// checkLeaveWiped reports a leave as still running until the node has wiped its cluster data. Once it is done, the user
// may remove the agent that performs the wipe.
func checkLeaveWiped(stateDir string, change *api.Change) error {
	if change.Action != roles.RequestLeave {
		return nil
	}
	marker, err := kubernetes.ReadDataMarker(filepath.Join(stateDir, kubernetes.DataMarkerFile))
	if err == nil && marker.Epoch != 0 {
		change.State, change.Waiting = api.ChangeRunning, condition.WipeAfterRemoval.New().List().RootCauses(nil)
	}
	return err
}

// resolveSubject returns the node that a change applies to.
func (c *Commands) resolveSubject(s *site.Snapshot, req api.ChangeRequest) (roles.NodeID, error) {
	switch req.Action {
	case roles.RequestLeave:
		if req.Node != "" {
			return "", api.UsageError(errors.New(
				"`muster node leave` must run on the node that leaves. For a lost node, use `muster node remove`"))
		}
		return s.Self, nil
	case roles.RequestRemove, roles.RequestReplace:
	default:
		return "", api.UsageError(fmt.Errorf("unknown action %q; use leave, remove or replace", req.Action))
	}
	// Polling is allowed on any node: this node may have been a master at the time of the request, and have been
	// replaced since.
	if role := s.State.Roles[s.Self]; req.SinceGeneration == nil && !role.IsMaster() {
		return "", fmt.Errorf("%w: this node is not a master. Run the command on a master (%s)",
			api.ErrRefused, c.masterNames(s.State))
	}
	found, err := findNode(s, req.Node, c.peerName)
	if id, isRevoked := findRevoked(s, req.Node); err != nil && isRevoked && req.Action == roles.RequestRemove {
		return site.NodeID(id), nil // its volumes may be left
	}
	return site.NodeID(found), err
}

// findNode resolves a peer ID or a name to exactly one node. A removed node matches only if no current member has the
// name.
func findNode(s *site.Snapshot, text string, name func(peer.ID) string) (peer.ID, error) {
	all := append(site.MembersOf(s.View), ledger.Masters(s.View)...)
	for _, e := range s.View.List(roles.PrefixRemoved) { // removed nodes also know the token
		if id, err := site.PeerOf(e.Node()); err == nil && !roles.IsRevoked(s.View, e.Node()) {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	var present, removed []peer.ID
	for _, id := range slices.Compact(all) {
		switch {
		case id.String() == text:
			return id, nil
		case text == "" || !strings.EqualFold(name(id), text):
		case roles.IsRemoved(s.View, site.NodeID(id)):
			removed = append(removed, id)
		default:
			present = append(present, id)
		}
	}
	if len(present) == 0 {
		present = removed
	}
	if len(present) == 1 {
		return present[0], nil
	}
	if len(present) > 1 {
		return "", api.UsageError(fmt.Errorf("%q matches %d nodes; use the peer ID from `muster nodes -o json`", text,
			len(present)))
	}
	if _, isRevoked := findRevoked(s, text); isRevoked {
		return "", api.UsageError(fmt.Errorf("%s %w", text, errRevoked))
	}
	return "", api.UsageError(fmt.Errorf("there is no node %q; see `muster nodes`", text))
}

var errRevoked = errors.New("is revoked")

func findRevoked(s *site.Snapshot, text string) (peer.ID, bool) {
	for _, n := range site.RevokedNodes(s.View) {
		if n.ID.String() == text || (text != "" && strings.EqualFold(n.Record.Hostname, text)) {
			return n.ID, true
		}
	}
	return "", false
}

// updateChangeState sets the state of a change and reports whether it is done.
func (c *Commands) updateChangeState(s *site.Snapshot, in roles.Input, change *api.Change, since *int) bool {
	id := roles.NodeID(change.ID)
	pending, req := s.State.Requests[id]
	r := s.State.Replacement
	isLeaving := r != nil && r.Old == id
	switch {
	case isLeaving && (r.RemoveNode || change.Action == roles.RequestReplace):
		change.State = api.ChangeRunning
		if r.Successor != "" {
			change.Successor = c.NodeName(r.Successor)
		}
	case req && (pending == change.Action || pending != roles.RequestReplace):
		change.State = api.ChangeRequested
	case change.Action == roles.RequestRemove && roles.HasLeft(s.View, id) && s.View.IndexOf(roles.VolumesKey(id)) > 0:
		change.State = api.ChangeRunning
		change.Waiting = c.report(condition.VolumesDeleting.New().About(change.ID).List())
		return false
	case roles.HasLeft(s.View, id), isReplaced(*change, since):
		change.State = api.ChangeDone
		return true
	}
	if change.State != api.ChangePlanned {
		change.Waiting = c.report(slices.DeleteFunc(planner.Next(in).Waiting, func(w condition.Condition) bool {
			aboutSuccessor := r != nil && w.Node == string(r.Successor)
			return w.Node != change.ID && !aboutSuccessor
		}))
	}
	return false
}

// report renders conditions with the names of the nodes.
func (c *Commands) report(conditions condition.List) condition.Reports {
	return conditions.RootCauses(func(id string) string { return c.NodeName(roles.NodeID(id)) })
}

// isReplaced reports whether a replacement is complete: the master was demoted, or was assigned the role again because
// there was no successor.
func isReplaced(change api.Change, since *int) bool {
	demoted := change.Role == roles.Worker && change.RoleGeneration > 0
	reassigned := since != nil && change.RoleGeneration > *since
	return change.Action == roles.RequestReplace && (demoted || reassigned)
}

// changeEffects describes the consequences of a change.
func changeEffects(change api.Change, kubernetes bool) []string {
	var all []string
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if kubernetes {
		add("its Node object is deleted, and its pods are rescheduled, except those with local volumes")
	}
	if change.Role.IsMaster() && kubernetes {
		add("its etcd member is removed")
	}
	switch {
	case change.Role.IsMaster() && change.Successor != "":
		add("%s is promoted to master, and its Kubernetes data is wiped except for local volumes", change.Successor)
	case change.Role.IsMaster():
		add("no node can replace it, so the site has one master fewer and lower fault tolerance until a node joins")
	}
	if change.Action == roles.RequestReplace {
		add("when %s returns, it wipes its Kubernetes data and rejoins with the same address", change.Hostname)
	} else {
		add("%s is no longer a member, and its address is never reused; run `muster os reset` on it to join as a new node",
			change.Hostname)
	}
	return all
}

// ChangeMember plans a membership change. With Confirm, it submits the change to the planner, or cancels it.
func (c *Commands) ChangeMember(ctx context.Context, req api.ChangeRequest) (api.Change, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.Change{}, err
	}
	if req.Confirm {
		req.SinceGeneration = nil
	}
	change, err := c.planChange(ctx, s, req)
	if req.Confirm && req.Cancel {
		return c.cancelChange(ctx, change, err)
	}
	// A node that has left can be removed again, for the volumes that were not confirmed then.
	isRemoved := change.State == api.ChangeDone && req.Action == roles.RequestRemove
	if err != nil || (change.State != api.ChangePlanned && !isRemoved) {
		return change, err
	}
	claims := c.planVolumes(ctx, s, &change)
	if isPolling := req.SinceGeneration != nil; len(claims) > 0 && !isPolling {
		change.State = api.ChangePlanned
	}
	if !req.Confirm || change.State != api.ChangePlanned {
		return change, nil
	}
	if err := checkVolumeLoss(ctx, change, req.LoseVolumes); err != nil {
		return change, err
	}
	txn, err := requestTxn(s.View, roles.NodeID(change.ID), req.Action, claims)
	if err != nil {
		return change, err
	}
	if err := c.propose(ctx, txn); err != nil {
		return change, fmt.Errorf("request %s for %s: %w", req.Action, change.Hostname, err)
	}
	c.Event("request", fmt.Sprintf("%s requested for %s", req.Action, change.Hostname), requestedBy(ctx))
	change.State = api.ChangeRequested
	return change, nil
}

// requestTxn returns the transaction that requests a change, and gives up claims with it.
func requestTxn(view decisions.View, id roles.NodeID, do roles.Request, claims []roles.Claim) (decisions.Txn, error) {
	var txn decisions.Txn
	var errs error
	set := func(key string, record any) {
		value, err := roles.EncodeRecord(record)
		txn, errs = txn.If(key, view.IndexOf(key)).Set(key, value), errors.Join(errs, err)
	}
	if !roles.HasLeft(view, id) { // this may overwrite a pending request for a weaker action
		set(roles.RequestKey(id), roles.RequestRecord{Action: do})
	}
	if len(claims) > 0 {
		set(roles.VolumesKey(id), roles.LostVolumes{Claims: claims})
	}
	return txn, errs
}

// cancelChange withdraws a request that has not started. It ignores planErr unless the node is unknown.
func (c *Commands) cancelChange(ctx context.Context, change api.Change, planErr error) (api.Change, error) {
	if change.ID == "" { // the node could not be resolved
		return change, planErr
	}
	key := roles.RequestKey(roles.NodeID(change.ID))
	req, exists, err := roles.Read[roles.RequestRecord](c.Ledger.View(), key)
	if err != nil {
		return change, err
	}
	// A node may fail after it has asked to leave, so cancelling a removal also cancels a leave request.
	same := req.Value.Action == change.Action ||
		(change.Action == roles.RequestRemove && req.Value.Action == roles.RequestLeave)
	switch {
	case exists && !same:
		return change, fmt.Errorf("%w: the pending request for %s is %q, not %q",
			api.ErrRefused, change.Hostname, req.Value.Action, change.Action)
	case change.State == api.ChangeRunning || change.State == api.ChangeDone:
		return change, fmt.Errorf("%w: the %s operation for %s has already started",
			api.ErrRefused, change.Action, change.Hostname)
	case exists:
		if err := c.propose(ctx, decisions.Txn{}.If(key, req.Index).Delete(key)); err != nil {
			return change, fmt.Errorf("cancel the request for %s: %w", change.Hostname, err)
		}
		c.Event("request", "cancelled the request for "+change.Hostname, requestedBy(ctx))
	}
	change.State, change.Effects = api.ChangeCancelled, nil
	return change, nil
}
