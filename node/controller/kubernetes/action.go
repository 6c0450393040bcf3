package kubernetes

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// actionKind is an operation on this node's K3s and its data.
type actionKind string

const (
	actionNone          actionKind = ""                 // do nothing
	actionStop          actionKind = "stop"             // stop K3s and keep its data
	actionBackUpAndStop actionKind = "back up and stop" // take a snapshot, then stop K3s
	actionWipe          actionKind = "wipe"             // stop K3s and delete its cluster state
	actionResetEtcd     actionKind = "reset"            // reset etcd to this node alone
	actionRestore       actionKind = "restore"          // restore the datastore from a snapshot
	actionRestart       actionKind = "restart"          // restart K3s, which drops its caches
	actionStart         actionKind = "start"            // run K3s according to its spec
	actionReinitialize  actionKind = "reinitialise"     // start, after discarding a failed start's etcd data
)

// action is the next step for this node's K3s and its data. After a wipe, a reset, a restore or a restart, the
// controller immediately decides again.
type action struct {
	kind actionKind
	// reason is for the log and for events.
	reason string
	// waiting is the reason why K3s does not start.
	waiting condition.Condition
	// marker describes the data after the action. It is written before a start and after any other action, so that an
	// action interrupted by a power cut is repeated.
	marker DataMarker
	// rejoins is set if the node will rejoin the same cluster after the wipe. Its local volumes are then kept, because
	// pods expect them on this node.
	rejoins bool
	// drains is set if the action takes a working node out of the cluster, so that its pods must move first.
	drains bool
	// confirmKey names a ledger record that a quorum must confirm as unchanged before the action runs. A frozen or
	// partitioned node could otherwise act on stale state.
	confirmKey string
}

// dataState is the input of [nextAction].
type dataState struct {
	self       roles.NodeID
	state      roles.State
	revoked    bool
	removed    bool
	generation uint64 // of the ledger
	recoveries []ledger.Recovery

	marker DataMarker // describes the data on disk
	k3s    k3s.State  // the last observed state
	// hasRunPods is set if the node has been Ready since its last wipe.
	hasRunPods bool
	// etcd is the last member list of this node's etcd. resetWithout is the member that an etcd reset has dropped since
	// this agent started.
	etcd         []site.EtcdFacts
	resetWithout string
	// stopped is set if K3s was stopped because this node is giving up its role. A crash-looping K3s is also down at
	// times, but restarts automatically.
	stopped bool
	// initTimedOut is set if clusterInitTimeout has passed since this agent started K3s.
	initTimedOut bool

	// meshReady is set if the mesh interface has this node's address.
	meshReady bool
	// blockedReason and networkConflict are reasons why K3s may not start yet. networkConflict applies only without a
	// datastore.
	blockedReason, networkConflict condition.Condition
	// hasDatastore reports that this node's disk holds the datastore of a server.
	hasDatastore bool
	// nodeIP is this node's address in Kubernetes. clusterInit reports that its spec initialises the cluster, and
	// specPending is the reason why the spec is incomplete.
	nodeIP      netip.Addr
	clusterInit bool
	specPending condition.Condition
	// runningMasters are the other masters whose K3s still runs.
	runningMasters []roles.NodeID
}

// nextAction decides what to do with this node's K3s and its data. The order matters: first wipe superseded data, then
// wait for preconditions, then restore or reset a retained datastore, and finally start.
func nextAction(s dataState) action {
	role := s.state.Roles[s.self]
	switch wipe := s.wipeIfSuperseded(); {
	case s.revoked && s.k3s.Running: // the site no longer relies on this node's workloads
		return action{kind: actionStop, reason: "this node was revoked", marker: s.marker}
	case s.revoked:
		return action{}
	case s.removed && wipe.kind == actionNone:
		return action{waiting: condition.NodeRemoved.New()}
	case s.removed:
		return wipe
	case !s.state.Policy.Kubernetes || role == roles.None || !s.meshReady:
		return action{} // other controllers report the reason
	case !s.blockedReason.IsZero():
		return action{waiting: s.blockedReason}
	case wipe.kind != actionNone:
		return wipe
	}
	if ok, reason := roles.CanStart(s.state, s.self); !ok {
		return s.stopIfForbidden(role, reason)
	}
	switch {
	case !s.networkConflict.IsZero() && !s.hasDatastore: // with a datastore, the conflict is only a warning
		args := s.networkConflict.Args
		return action{waiting: condition.KubernetesRangeBlocksK3s.New("range", args["range"], "address", args["address"])}
	case !s.specPending.IsZero():
		return action{waiting: s.specPending}
	}
	for _, step := range []func() action{
		s.restoreIfRequested, s.resetIfRecovered, s.resetIfSoleSurvivor, s.waitIfAddressChanged, s.restartIfMigrated,
	} {
		if act := step(); act.kind != actionNone || !act.waiting.IsZero() {
			return act
		}
	}
	return s.start()
}

// wipeIfSuperseded wipes data that the site has superseded:
//   - data of an abandoned epoch: an init master that was offline for too long returns with its own cluster, which no
//     node may ever join
//   - data from before the restore of another cluster's snapshot
//   - a server's data from before a ledger recovery that did not keep this node
//   - data from before this node was replaced or promoted
func (s dataState) wipeIfSuperseded() action {
	data, isRestored := s.marker.Data(), s.state.Epoch.IsRestored()
	if isRestored && s.marker.Restored == s.state.Epoch.Restore { // the epoch began with this data
		data.Epoch = s.state.Epoch.N
	}
	must, cause := roles.MustWipe(s.state, s.self, data)
	reason := cause.String()
	if kind, msg := actionAfterRecovery(s.marker, s.recoveries, string(s.self)); !must && kind == actionWipe {
		must, reason = true, msg
	}
	if !must {
		return action{}
	}
	// The new marker describes data on which K3s has never run.
	after := DataMarker{Generation: s.generation, RoleGeneration: s.state.RoleGenerations[s.self].N}
	if s.state.Epoch != nil && s.state.Roles[s.self] != roles.None && !s.removed {
		after.Epoch = s.state.Epoch.N
	}
	// A restored cluster may expect the volumes on an adopted data disk.
	isSameCluster := s.state.Epoch != nil && s.state.Epoch.N == s.marker.Epoch
	returns := (isSameCluster || isRestored) && !s.removed
	// A server has drained before it was stopped, or has been removed from etcd and must not run any longer.
	hasNode := isSameCluster && !s.removed
	drains := hasNode && !s.marker.Server && s.isWorking()
	return action{kind: actionWipe, reason: reason, marker: after, rejoins: returns, drains: drains}
}

// isWorking reports whether the node may be running pods. It need not be Ready, which it cannot tell while the API server
// is away.
func (s dataState) isWorking() bool { return s.k3s.Running && s.hasRunPods }

// stopIfForbidden stops K3s, if necessary, on a node that may not start it.
func (s dataState) stopIfForbidden(role roles.Role, reason condition.Condition) action {
	act := action{waiting: reason, reason: reason.String(), marker: s.marker}
	r := s.state.Replacement
	switch {
	case role.IsMaster() && s.state.Restore.InProgress() && s.k3s.Running:
		// Another master is restoring a snapshot. The local data will be wiped once that master serves. Take a backup
		// now, in case that master's disk fails soon afterwards.
		act.kind = actionBackUpAndStop
	case !r.Stops(s.self), s.stopped && !s.k3s.Running:
	default: // a running member that is removed from etcd would rejoin automatically
		act.kind = actionStop
		act.drains = s.isWorking() && r.Step == roles.StepRemove && !r.Started
	}
	return act
}

// restoreIfRequested makes this node's K3s take part in a snapshot restore, once. It precedes a reset, which never
// succeeds on a corrupt datastore.
func (s dataState) restoreIfRequested() action {
	last := s.state.Restore
	if last == nil || s.marker.Restored == last.N {
		return action{}
	}
	after := s.marker
	after.Restored = last.N
	switch {
	case last.Step == roles.RestoreDone && s.k3s.Running:
		// Restart K3s, because its watches may have seen revisions that the snapshot lacks. See actionAfterRecovery.
		return action{kind: actionRestart, marker: after, reason: "the cluster was restored from a snapshot"}
	case !last.IsStartedOn(s.self):
		return action{}
	case len(s.runningMasters) > 0:
		masters := condition.IDs(s.runningMasters)
		return action{waiting: condition.TypeRecovering.Pending(
			"This master will restore the snapshot {snapshot} once K3s has stopped on {@masters}.",
			"snapshot", last.Snapshot, "masters", masters)}
	}
	after.Address = netip.Addr{}
	return action{kind: actionRestore, marker: after, reason: last.Snapshot, confirmKey: roles.KeyRestore}
}

// resetIfRecovered applies a ledger recovery to the retained K3s data, once. The server becomes the only member of its
// etcd, because etcd has also lost quorum without the lost masters.
func (s dataState) resetIfRecovered() action {
	kind, _ := actionAfterRecovery(s.marker, s.recoveries, string(s.self))
	if kind == actionNone || !s.state.HasEtcd() {
		return action{}
	}
	after := s.marker
	after.Generation = s.generation
	if kind == actionRestart {
		return action{kind: actionRestart, marker: after, reason: "the site was recovered, " +
			"and its datastore may be older than this node's cached state"}
	}
	after.Address = netip.Addr{}
	return action{kind: actionResetEtcd, marker: after, reason: "the site was recovered without the other masters"}
}

// resetIfSoleSurvivor makes this node the only member of its etcd, once, after the site has declared the only other
// member lost or leaving. It does nothing until that one has stopped, and unless the local etcd's member list agrees.
func (s dataState) resetIfSoleSurvivor() action {
	r := s.state.Replacement
	switch {
	case r == nil, r.Survivor != s.self, r.Step != roles.StepRemove:
		return action{}
	case !s.state.UsesEtcd(), s.state.CAHash() == "":
		return action{}
	case s.resetWithout == r.EtcdMember, slices.Contains(s.runningMasters, r.Old), !IsSoleSurvivor(s.etcd, r.EtcdMember):
		return action{}
	}
	after := s.marker
	after.Address = netip.Addr{}
	return action{kind: actionResetEtcd, marker: after, reason: s.state.DisplayName(r.Old) + " was the only " +
		"other etcd member (" + r.Reason + ")"}
}

// waitIfAddressChanged prevents a master from starting with an address other than the one that etcd has for it.
func (s dataState) waitIfAddressChanged() action {
	previous := s.marker.Address
	hasServerData := s.hasDatastore && s.marker.Server
	isEtcdMember := hasServerData && s.state.Roles[s.self].IsMaster() && s.state.UsesEtcd()
	if !isEtcdMember || !previous.IsValid() || previous == s.nodeIP {
		return action{}
	}
	name := s.state.Names[s.self]
	return action{waiting: condition.MasterAddressChanged.New("previous", previous, "current", s.nodeIP, "name", name)}
}

// restartIfMigrated restarts a K3s agent after the cluster has migrated from SQLite to etcd, which resets the revision
// counter. The agent may have watched higher revisions. See actionAfterRecovery.
func (s dataState) restartIfMigrated() action {
	predatesEtcd := s.marker.Epoch != 0 && !s.marker.Server && !s.marker.Etcd
	if !s.k3s.Running || !predatesEtcd || !s.state.UsesEtcd() {
		return action{}
	}
	after := s.marker
	after.Etcd = true
	return action{kind: actionRestart, marker: after, reason: "the datastore was migrated to etcd"}
}

// start returns the action that runs K3s. The init master reinitialises if an earlier start exited before the node was
// ever Ready.
func (s dataState) start() action {
	act := action{kind: actionStart, marker: DataMarker{
		Epoch: s.state.Epoch.N, RoleGeneration: s.state.RoleGenerations[s.self].N, Generation: s.generation,
		Server: s.state.Roles[s.self].IsMaster(), Restored: s.marker.Restored,
	}}
	act.marker.Etcd = !act.marker.Server && s.state.UsesEtcd()
	if last := s.state.Restore; last != nil && last.Step == roles.RestoreDone {
		act.marker.Restored = last.N
	}
	same := s.marker.Data() == act.marker.Data()
	if same {
		act.marker.Address = s.marker.Address
	}
	neverReady := same && !s.marker.Address.IsValid()
	initFailed := s.clusterInit && s.initTimedOut && !s.k3s.Running
	switch {
	case initFailed && neverReady:
		act.kind, act.confirmKey = actionReinitialize, roles.KeyEpoch
	case s.state.Restore.InProgress() && s.state.Restore.Node == s.self && !s.k3s.Running:
		act.confirmKey = roles.KeyRestore // the other masters may have cancelled the restore
	}
	return act
}

// actionAfterRecovery decides what to do with data written in marker.Generation. A server's data survives only if every
// recovery since has kept this node. An agent's data is unimportant, but the agent may have watched revisions that the
// surviving server lacks. Those revisions recur with other content, and the kubelet misses them until it restarts
// (github.com/kubernetes/kubernetes issues 131115 and 96842).
func actionAfterRecovery(marker DataMarker, recoveries []ledger.Recovery, self string) (actionKind, string) {
	if marker.Epoch == 0 {
		return actionNone, ""
	}
	kind := actionNone
	for _, r := range recoveries {
		if !generations.Supersedes(r.Generation, marker.Generation) {
			continue
		}
		if !marker.Server {
			kind = actionRestart
			continue
		}
		if !slices.Contains(r.Kept, self) {
			return actionWipe, fmt.Sprintf("the node's data is from ledger generation %s, but the site was recovered "+
				"without this node (generation %s); the data must be wiped before the node rejoins",
				generations.Format(marker.Generation), generations.Format(r.Generation))
		}
		kind = actionResetEtcd
	}
	return kind, ""
}
