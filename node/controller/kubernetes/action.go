package kubernetes

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// actionKind is what is done to this node's K3s and its data.
type actionKind string

const (
	actionNone          actionKind = ""            // nothing
	actionStop          actionKind = "stop"        // K3s ends, and the data stays
	actionBackUpAndStop actionKind = "copy"        // a snapshot is taken, and K3s ends
	actionDrainAndStop  actionKind = "depart"      // pods leave, and then K3s ends
	actionWipe          actionKind = "wipe"        // K3s ends, and what ties this node to the cluster goes
	actionResetEtcd     actionKind = "reset"       // etcd goes on with this node alone
	actionRestore       actionKind = "restore"     // a snapshot takes the datastore's place
	actionRestart       actionKind = "start again" // K3s ends, to read everything anew when it starts
	actionStart         actionKind = "start"       // K3s is to run as its spec says
	actionReinitialize  actionKind = "start anew"  // the same, and what an earlier start left of etcd goes first
)

// action is the next step for this node's K3s and its data. After a wipe, a reset, a restore or a restart, the
// controller immediately decides again.
type action struct {
	kind actionKind
	// reason is the reason, for the log and for events.
	reason string
	// waiting is the reason why K3s does not start.
	waiting condition.Condition
	// marker is what the data is of from then on. It is written before K3s begins, and after anything else, so that what a
	// power cut interrupts begins again.
	marker DataMarker
	// rejoins says that a node which wipes comes back to the same cluster, whose pods look for their volumes here.
	rejoins bool
	// confirmKey is the record about which a majority has to say first that it still counts: a node that was frozen or cut
	// off acts on old decisions.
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

	marker DataMarker // what the data on the disk is of
	k3s    k3s.State  // K3s as it was last seen
	// etcd is what this node's etcd last said of its members, and resetWithout the member without which it was made to go on
	// since this agent began.
	etcd         []site.EtcdFacts
	resetWithout string
	// stopped says that K3s was stopped because this node leaves its place. One that keeps ending does not run at times,
	// and starts by itself again.
	stopped bool
	// initTimedOut says that K3s had its time to come up since this agent had it begin.
	initTimedOut bool

	// meshReady says that the mesh carries this node's address.
	meshReady bool
	// blockedReason and networkConflict say why K3s may not start yet, networkConflict only where it never ran.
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

// nextAction says what becomes of this node's K3s and its data now. The order counts: first what the site has gone on
// without, then what it waits for, then what the datastore that is kept has to go through, at last the start.
func nextAction(s dataState) action {
	role := s.state.Roles[s.self]
	switch wipe := s.wipeIfSuperseded(); {
	case s.revoked && s.k3s.Running: // nobody plans with what runs here
		return action{kind: actionStop, reason: "this node was revoked", marker: s.marker}
	case s.revoked:
		return action{}
	case s.removed && wipe.kind == actionNone:
		return action{waiting: condition.NodeRemoved.New()}
	case s.removed:
		return wipe
	case !s.state.Policy.Kubernetes || role == roles.None || !s.meshReady:
		return action{} // others explain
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

// wipeIfSuperseded wipes data that the site has gone on without: of an epoch that it has given up (history S4: an init master
// that was away for too long comes back with a cluster of its own, which nobody may ever join), of a generation in which
// this node was a server and was given up (S7), or of what this node was before it was replaced or promoted (S12).
func (s dataState) wipeIfSuperseded() action {
	must, cause := roles.MustWipe(s.state, s.self, s.marker.Data())
	reason := cause.String()
	if kind, msg := actionAfterRecovery(s.marker, s.recoveries, string(s.self)); !must && kind == actionWipe {
		must, reason = true, msg
	}
	if !must {
		return action{}
	}
	// Nothing is left that anybody started.
	after := DataMarker{Generation: s.generation, RoleGeneration: s.state.RoleGenerations[s.self].N}
	if s.state.Epoch != nil && s.state.Roles[s.self] != roles.None && !s.removed {
		after.Epoch = s.state.Epoch.N
	}
	returns := s.state.Epoch != nil && s.state.Epoch.N == s.marker.Epoch && !s.removed
	return action{kind: actionWipe, reason: reason, marker: after, rejoins: returns}
}

// stopIfForbidden ends a K3s that must not go on where its role does not let it start.
func (s dataState) stopIfForbidden(role roles.Role, reason condition.Condition) action {
	act := action{waiting: reason, reason: reason.String(), marker: s.marker}
	r := s.state.Replacement
	switch {
	case role.IsMaster() && s.state.Restore.InProgress() && s.k3s.Running:
		// Another master starts from a snapshot. What is here goes if that serves, and the disk of the other one may be
		// lost the next moment.
		act.kind = actionBackUpAndStop
	case !r.Stops(s.self), s.stopped && !s.k3s.Running:
	case r.Request != "":
		act.kind = actionDrainAndStop
	default: // what is removed from etcd while it runs would join again by itself
		act.kind = actionStop
	}
	return act
}

// restoreIfRequested has this node's K3s go with a cluster that goes back to a snapshot, once. It comes before a reset, which fails
// for ever where the datastore is damaged.
func (s dataState) restoreIfRequested() action {
	last := s.state.Restore
	if last == nil || s.marker.Restored == last.N {
		return action{}
	}
	after := s.marker
	after.Restored = last.N
	switch {
	case last.Step == roles.RestoreDone && s.k3s.Running:
		// It may have watched what the snapshot never heard of, see actionAfterRecovery.
		return action{kind: actionRestart, marker: after, reason: "the cluster went back to a snapshot"}
	case last.Node != s.self || last.Step != roles.RestoreStarted:
		return action{}
	case len(s.runningMasters) > 0:
		masters := condition.IDs(s.runningMasters)
		return action{waiting: condition.RestoreWaitingForMaster.New("snapshot", last.Snapshot, "masters", masters)}
	}
	after.Address = netip.Addr{}
	return action{kind: actionRestore, marker: after, reason: last.Snapshot, confirmKey: roles.KeyRestore}
}

// resetIfRecovered does, once, what a recovery of the ledger asks of the K3s that is kept. The server becomes the only member
// of its etcd, for the votes of the masters that were given up are missing there as they are in Raft.
func (s dataState) resetIfRecovered() action {
	kind, _ := actionAfterRecovery(s.marker, s.recoveries, string(s.self))
	if kind == actionNone || !s.state.HasEtcd() {
		return action{}
	}
	after := s.marker
	after.Generation = s.generation
	if kind == actionRestart {
		return action{kind: actionRestart, marker: after, reason: "the site was recovered, and its datastore may lack what this node has seen"}
	}
	after.Address = netip.Addr{}
	return action{kind: actionResetEtcd, marker: after, reason: "the site was recovered, and the other masters were given up"}
}

// resetIfSoleSurvivor makes this node the only member of its etcd, once, when the site has decided that the other one is lost and
// the two were all of it (history S16). It does nothing while its own etcd says anything else.
func (s dataState) resetIfSoleSurvivor() action {
	r := s.state.Replacement
	switch {
	case r == nil, r.Survivor != s.self, r.Step != roles.StepRemove:
		return action{}
	case !s.state.UsesEtcd(), s.state.CAHash() == "":
		return action{}
	case s.resetWithout == r.EtcdMember, !IsSoleSurvivor(s.etcd, r.EtcdMember):
		return action{}
	}
	after := s.marker
	after.Address = netip.Addr{}
	return action{kind: actionResetEtcd, marker: after, reason: s.state.DisplayName(r.Old) + " was the only other member: " + r.Reason}
}

// waitIfAddressChanged keeps a master from starting with another address than the one by which etcd knows it.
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

// restartIfMigrated has an agent's K3s start again when the cluster has gone from SQLite to etcd, where revisions are counted
// anew. It may have watched later ones, see actionAfterRecovery.
func (s dataState) restartIfMigrated() action {
	predatesEtcd := s.marker.Epoch != 0 && !s.marker.Server && !s.marker.Etcd
	if !s.k3s.Running || !predatesEtcd || !s.state.UsesEtcd() {
		return action{}
	}
	after := s.marker
	after.Etcd = true
	return action{kind: actionRestart, marker: after, reason: "the cluster's data are in etcd now"}
}

// start has K3s run. The init master begins anew where an earlier start went down before it was ever Ready.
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
		act.confirmKey = roles.KeyRestore // the others may have called it off
	}
	return act
}

// actionAfterRecovery judges data that was written in generation note.Generation. A server's survives only on the node that
// each recovery since kept. What an agent has is of no weight, but it may have watched what the kept server never heard
// of: the revisions that it waits for come a second time, with other content, and it misses them
// (github.com/kubernetes/kubernetes issues 131115 and 96842: until the kubelet is started again).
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
			return actionWipe, fmt.Sprintf("its data is of ledger generation %s, and the site was recovered as "+
				"generation %s without it: it wipes before it joins",
				generations.Format(marker.Generation), generations.Format(r.Generation))
		}
		kind = actionResetEtcd
	}
	return kind, ""
}
