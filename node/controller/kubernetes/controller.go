package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/bundles"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// checkInterval is the time between two checks of K3s and its datastore.
const checkInterval = 10 * time.Second

// Controller runs K3s in this node's role, and wipes, resets or restores its data when the site requires it.
type Controller struct {
	controller.Env

	Config    *config.Config
	Replica   Replica
	Distro    k3s.Distro
	Data      *DataManager
	Etcd      *EtcdMonitor
	Secrets   *member.Secrets
	Restarter *Restarter
	Pods      *NodeDrainer
	// MasterSettings adds the master-only settings to Config on a worker that has been promoted.
	MasterSettings *member.MasterSettings
	Mesh           Mesh
	Network        LocalNetwork
	Gate           Gate
	Stages         Stages
	Policies       AdmissionPolicies
	// FilesDigest becomes [k3s.Spec.FilesDigest].
	FilesDigest string

	startedAt time.Time        // when this agent last started K3s
	renewedAt time.Time        // when K3s was last restarted for its certificates
	stopped   bool             // K3s was stopped because this node is giving up its role
	drain     admin.DrainState // see drainWithoutLease
	address   nodeAddress

	roleGeneration atomic.Int64            // the newest for which this node has wiped its old data
	hasRunPods     atomic.Bool             // see [site.KubernetesFacts]
	lastAttempt    atomic.Pointer[Attempt] // nil before the first run
	appliedSpec    atomic.Pointer[k3s.Spec]
}

// Replica is this node's copy of the ledger; *ledger.Ledger implements it.
type Replica interface {
	site.LedgerReader
	IsCoordinator() bool
	Coordinator() (peer.ID, bool)
	Status() ledger.Status
}

// Mesh is the VPN between the nodes.
type Mesh interface {
	// HasAddress reports whether the mesh interface has this address.
	HasAddress(netip.Addr) bool
}

// Gate collects the reasons of other controllers to delay K3s.
type Gate interface {
	// K3sBlockedReason returns the reason why K3s must not start yet.
	K3sBlockedReason(*site.Snapshot) condition.Condition
}

// AdmissionPolicies installs the policies that limit a compromised worker.
type AdmissionPolicies interface {
	// IsSettled reports whether they are in the cluster that this node initialises, or will not be soon.
	IsSettled() bool
}

// Stages runs the stages of the cloud-config.
type Stages interface {
	// AroundK3sStart calls start between the stages of a role.
	AroundK3sStart(ctx context.Context, role roles.Role, start func() error) error
}

// K3s reports the state of K3s on this node; [k3s.Distro] implements it.
type K3s interface {
	State() k3s.State
}

// LocalNetwork describes this machine's networks; *network.LocalAddresses implements it.
type LocalNetwork interface {
	// RangeConflict detects a Kubernetes range that overlaps a network that this node uses.
	RangeConflict() condition.Condition
	// LANAddress returns this node's address off the mesh, and its link. The link is "" while it is down.
	LANAddress() (address netip.Addr, link string, err error)
}

// Attempt is the result of the last attempt to run K3s.
type Attempt struct {
	// BlockedReason is set if K3s must not start yet, or fails for a reason other than the OS image.
	BlockedReason condition.Condition
	// Err is set if K3s cannot be started, and the OS image may be at fault.
	Err error
	// NoBackupSpace reports that there is no disk space for the snapshot that must be taken before a newer K3s starts.
	// The previous K3s can start without it.
	NoBackupSpace bool
}

// LastAttempt returns the result of the last attempt, or nil before the first.
func (c *Controller) LastAttempt() *Attempt { return c.lastAttempt.Load() }

// AppliedSpec implements [SpecSource].
func (c *Controller) AppliedSpec() *k3s.Spec { return c.appliedSpec.Load() }

// ReportFacts adds the role generation of this node's data, and the members of its etcd, to its facts. Both change
// during runs that may go on for minutes, to start K3s or to defragment etcd.
func (c *Controller) ReportFacts(f *site.Facts) {
	f.Kubernetes.RoleGeneration, f.Kubernetes.Etcd = int(c.roleGeneration.Load()), c.Etcd.Members()
	f.Kubernetes.HasRunPods = c.hasRunPods.Load()
}

// WasReady reports whether this node has ever been Ready with its current data.
func (c *Controller) WasReady() bool {
	marker, err := ReadDataMarker(c.Data.markerPath())
	return err == nil && marker.Address.IsValid()
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	attempted := false
	conditions, err := c.run(ctx, s, &attempted)
	attempt := &Attempt{}
	startedBundledK3s := attempted && c.Config.K3s.URL == ""
	switch {
	case errors.Is(err, k3s.ErrIncomplete): // K3s is running
	case errors.Is(err, k3s.ErrCorrupt):
		attempt.BlockedReason = corruptionCondition(s, cmp.Or(c.Distro.State().Datastore.Corruption, err))
		conditions, err = attempt.BlockedReason.List(), nil
	case err != nil && startedBundledK3s && isImageFault(err):
		attempt.Err = err
	case err != nil:
		attempt.BlockedReason = condition.K3sStartFailed.New("error", err)
		attempt.NoBackupSpace = errors.Is(err, k3s.ErrNoRollbackSnapshot)
	case !attempted:
		attempt.BlockedReason = condition.First(condition.First(conditions...), condition.K3sNotStarted.New())
	}
	c.lastAttempt.Store(attempt)
	result := controller.Result{Conditions: conditions}
	if s.State.Policy.Kubernetes || err != nil {
		result.Next = checkInterval
	}
	return result, err
}

// corruptionCondition returns the condition for a master with a corrupt datastore. The code depends on how that master
// can be recovered.
func corruptionCondition(s *site.Snapshot, corruption error) condition.Condition {
	for _, id := range roles.Masters(s.View) {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && f.Kubernetes.Serving {
			return condition.DatastoreCorruptRejoining.New("error", corruption)
		}
	}
	name, taken, err := snapshot.Store{}.Newest()
	if err != nil {
		return condition.DatastoreCorruptNoSnapshot.New("error", corruption)
	}
	return condition.DatastoreCorruptRestorable.New(
		"error", corruption, "snapshot", name, "time", taken.Local().Format(time.DateTime))
}

// isImageFault reports whether the OS image may have caused an error in starting K3s, as opposed to the configuration,
// a full disk or another cluster's data.
func isImageFault(err error) bool {
	others := []error{
		k3s.ErrNoRollbackSnapshot, k3s.ErrReserved, k3s.ErrNoClusterData, syscall.ENOSPC, context.Canceled, context.DeadlineExceeded,
	}
	return !slices.ContainsFunc(others, func(other error) bool { return errors.Is(err, other) })
}

// run applies actions until K3s runs or has to wait. It sets attempted once it tries to start K3s.
func (c *Controller) run(ctx context.Context, s *site.Snapshot, attempted *bool) (condition.List, error) {
	needsRestart := false
	defer func() { c.Restarter.observe(needsRestart, c.Distro.State()) }()
	// Damage to the marker could make this node wipe its data.
	if err := repair.SpareOf(c.Data.markerPath()).Restore(repair.Journal{Dir: c.Data.StateDir}); err != nil {
		return nil, err
	}
	if err := c.Data.archiveMergedSiteData(ctx); err != nil {
		return nil, err
	}
	if !s.State.Replacement.Stops(s.Self) {
		c.stopped = false
	}
	for {
		state, spec, err := c.observe(ctx, s)
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		next := nextAction(state)
		if next.confirmKey != "" {
			if err := site.UnchangedCheck(c.Replica, s.View, next.confirmKey)(ctx); err != nil {
				return nil, fmt.Errorf("confirm with a ledger quorum that the planned K3s operation is "+
					"still needed: %w", err)
			}
		}
		switch next.kind {
		case actionNone:
			return next.waiting.List(), nil
		case actionStart, actionReinitialize:
			c.drain = admin.DrainState{}
			spec.DiscardEtcd = next.kind == actionReinitialize
			needsRestart, err = c.start(ctx, s, spec, next.marker, attempted)
			current := c.Distro.State()
			if needsRestart {
				return append(current.Conditions(), current.RestartReason), err
			}
			return current.Conditions(), err
		}
		if next.drains {
			if wait := c.drainWithoutLease(ctx, s); !wait.IsZero() {
				return append(next.waiting.List(), wait), nil
			}
		}
		if err := c.Data.apply(ctx, s, next, spec); err != nil {
			return next.waiting.List(), err
		}
		if next.kind == actionWipe {
			c.hasRunPods.Store(false)
		}
		if next.kind == actionStop || next.kind == actionBackUpAndStop {
			c.stopped = true
			return next.waiting.List(), nil
		}
	}
}

// drainWithoutLease drains a node that leaves the cluster, unless it has drained under the lease of a planned change, and
// returns what it waits for. A failure or a user's request is then the cause, so nothing outlasts the drain's timeout.
func (c *Controller) drainWithoutLease(ctx context.Context, s *site.Snapshot) condition.Condition {
	isOverdue := !c.drain.Start.IsZero() && time.Since(c.drain.Start) >= s.Settings.DrainTimeout.Limit()
	if isOverdue || s.OwnLease(rollout.KindReassignment).Started {
		return condition.Condition{}
	}
	return c.Pods.Drain(ctx, s, &c.drain)
}

// observe collects the input of [nextAction] and, if K3s may start, its spec.
func (c *Controller) observe(ctx context.Context, s *site.Snapshot) (dataState, k3s.Spec, error) {
	marker, err := ReadDataMarker(c.Data.markerPath())
	if err != nil {
		return dataState{}, k3s.Spec{}, err
	}
	roleGen := marker.RoleGeneration
	if marker.Epoch == 0 {
		roleGen = s.State.RoleGenerations[s.Self].N
	}
	if c.roleGeneration.Swap(int64(roleGen)) != int64(roleGen) {
		c.Changed()
	}
	state := dataState{
		self: s.Self, state: s.State, revoked: roles.IsRevoked(s.View, s.Self), removed: roles.IsRemoved(s.View, s.Self),
		generation: c.Data.Replica.Site().Generation, recoveries: ledger.Recoveries(s.View), marker: marker,
		k3s: c.Distro.State(), resetWithout: c.Data.resetWithout, stopped: c.stopped,
		initTimedOut: time.Since(c.startedAt) >= clusterInitTimeout,
		meshReady:    c.Mesh.HasAddress(s.State.Addresses[s.Self]),
	}
	// The marker has an address only once the node has been Ready for a while.
	state.hasRunPods = c.hasRunPods.Load() || state.k3s.NodeReady || marker.Address.IsValid()
	if c.hasRunPods.Swap(state.hasRunPods) != state.hasRunPods {
		c.Changed()
	}
	if !state.meshReady {
		return state, k3s.Spec{}, nil
	}
	state.blockedReason = c.Gate.K3sBlockedReason(s)
	canStart, _ := roles.CanStart(s.State, s.Self)
	if !canStart || !state.blockedReason.IsZero() || state.wipeIfSuperseded().kind != actionNone {
		return state, k3s.Spec{}, nil // an incomplete spec must not delay a wipe
	}
	state.networkConflict = c.Network.RangeConflict()
	state.hasDatastore, state.etcd = k3s.HasDatastore(), c.Etcd.Members()
	for _, id := range roles.Masters(s.View) {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && !f.Kubernetes.Stopped {
			state.runningMasters = append(state.runningMasters, id)
		}
	}
	spec, reason, err := c.spec(ctx, s)
	state.nodeIP, state.clusterInit, state.specPending = spec.NodeIP, spec.ClusterInit, reason
	return state, spec, err
}

// clusterInitTimeout is how long K3s may crash and restart on its own before the cluster initialisation starts from
// scratch.
const clusterInitTimeout = 5 * time.Minute

// start runs K3s according to spec. It reports whether K3s needs a restart for that, and is waiting for a lease.
func (c *Controller) start(
	ctx context.Context, s *site.Snapshot, spec k3s.Spec, marker DataMarker, attempted *bool,
) (needsRestart bool, err error) {
	if err := WriteDataMarker(c.Data.markerPath(), marker); err != nil {
		return false, err
	}
	role, certificate := s.State.Roles[s.Self], c.Distro.State().Certificate
	spec.RenewCerts, spec.AllowRestart = c.shouldRenew(certificate), certificate.Expired(time.Now()) // with an expired certificate it serves no client
	if role.IsMaster() {
		isOnlyCopy := len(s.State.Masters()) == 1 && spec.CAHash != ""
		spec.HadDatastore = isOnlyCopy || marker.Address.IsValid()
		spec.HasTiebreaker = s.State.TiebreakerVotes() > 0
		spec.TokenEpoch = roles.EnrolmentEpoch(s.View)
		// A revocation replaces the agent token. A recovery of the ledger can replace it, or return to an earlier one.
		// Another cluster's snapshot has that cluster's.
		isFromOtherSite := s.State.Epoch.IsRestored() || spec.CAHash != s.State.CAHash()
		spec.AgentTokenReplaced = spec.TokenEpoch > 0 || marker.Generation > 0 || isFromOtherSite
	}
	var incomplete error // returned last, because it blocks nothing else
	if err := c.Stages.AroundK3sStart(ctx, role, func() error {
		*attempted = true
		err := c.Distro.Apply(ctx, spec)
		if errors.Is(err, k3s.ErrIncomplete) {
			incomplete, err = err, nil
		}
		if err == nil && (spec.DiscardEtcd || c.startedAt.IsZero()) {
			c.startedAt = time.Now()
		}
		return err
	}); err != nil {
		return false, err
	}
	c.appliedSpec.Store(&spec)
	if needsRestart, err = c.restartIfPermitted(ctx, s, spec); err != nil {
		return false, err
	}
	state := c.Distro.State()
	if role.IsMaster() {
		if err := c.Data.flushKeys(state); err != nil {
			return needsRestart, err
		}
	}
	if c.address.isStable(spec.NodeIP, state) {
		if err := c.Data.markReady(marker, spec.NodeIP); err != nil {
			return needsRestart, err
		}
	}
	if err := c.publishCluster(ctx, s, state); err != nil {
		return needsRestart, err
	}
	return needsRestart, incomplete
}

// spec returns the spec of K3s on this node, or the reason why it is not known yet.
func (c *Controller) spec(ctx context.Context, s *site.Snapshot) (k3s.Spec, condition.Condition, error) {
	complete, wait, err := c.MasterSettings.Complete(ctx, s, c.Config)
	if err != nil || !wait.IsZero() {
		return k3s.Spec{}, wait, err
	}
	in := specInput{
		self: s.Self, state: s.State, config: complete, nodeIP: s.State.Addresses[s.Self],
		serverURL: s.LiveServer(), running: c.Distro.State().Running, hasDatastore: k3s.HasDatastore(),
		coordinator: c.coordinator(), vip: s.State.Policy.VIP, filesDigest: c.FilesDigest,
	}
	if !s.OnMesh {
		if in.nodeIP, err = c.address.resolve(c.Network); err != nil {
			return k3s.Spec{}, condition.Condition{}, err
		}
		in.lanLink, in.lans = c.address.link, noProxyLANs(s)
	}
	if in.agentToken, err = c.Secrets.Open(s.View, roles.SecretAgentToken); err != nil {
		return k3s.Spec{}, condition.Condition{}, err
	}
	// A worker never holds the server token: it could make itself a master.
	if s.IsMaster() {
		if in.serverToken, err = c.Secrets.Open(s.View, roles.SecretServerToken); err != nil {
			return k3s.Spec{}, condition.Condition{}, err
		}
	}
	spec, reason := in.spec()
	spec.Mirror = bundles.MirrorURL(s.RolloutState)
	// The ledger keeps the site's CA and token until the restore serves, so that it can be cancelled.
	if r := s.State.Restore; r.IsStartedOn(s.Self) && r.CAHash != "" {
		spec.CAHash = r.CAHash
		spec.ServerToken, err = snapshot.Store{}.ServerToken(snapshot.Snapshot{Name: r.Snapshot})
	}
	return spec, reason, err
}

// coordinator returns the ID of the coordinator, or "" while none is elected.
func (c *Controller) coordinator() roles.NodeID {
	if id, known := c.Replica.Coordinator(); known {
		return site.NodeID(id)
	}
	return ""
}

// nodeAddress is this node's address in Kubernetes: on the mesh, or else on the LAN. Etcd identifies a master by the
// address with which it joined, and K3s refuses to start with another.
type nodeAddress struct {
	link       string // the interface with the LAN address
	address    netip.Addr
	readySince time.Time // since when the node has been Ready with it
}

// resolve returns the LAN address. It remembers the link while that is briefly down.
func (a *nodeAddress) resolve(network LocalNetwork) (netip.Addr, error) {
	address, link, err := network.LANAddress()
	if link != "" {
		a.link = link
	}
	return address, err
}

// addressSettleDelay is how long a node must be Ready with an address before that address is recorded. A booting
// machine can briefly have another one.
const addressSettleDelay = 20 * time.Second

// isStable reports whether this node has been Ready with address for addressSettleDelay.
func (a *nodeAddress) isStable(address netip.Addr, state k3s.State) bool {
	if a.address != address || !state.NodeReady {
		a.address, a.readySince = address, time.Now()
		return false
	}
	return time.Since(a.readySince) >= addressSettleDelay
}
