package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// RemovedMessage is what a node waits for that is no member any more.
const RemovedMessage = "this node was removed from the site and runs nothing of it; `muster reset` makes it a new node"

// Controller keeps K3s running on this node in the role that the site decided.
type Controller struct {
	Config  *config.Config
	Ledger  Ledger
	Distro  k3s.Distro
	Data    *DataManager
	Secrets *member.Secrets
	Leases  *restart.LeaseClient
	Pods    *NodeDrainer
	// MasterSettings adds to Config what a promoted worker lacks.
	MasterSettings *member.MasterSettings
	// MoveEtcdLeader has another master lead etcd, before K3s stops here.
	MoveEtcdLeader func(context.Context) error
	// Connected tells whether the mesh carries that address.
	Connected func(netip.Addr) bool
	// BlockedReason says why this node may not start Controller yet: it has to give way to another generation of the site, or
	// nobody has told it whether it is still what it was.
	BlockedReason func(*site.Snapshot) string
	// WithStages runs start between the stages of the cloud-config that belong to the start of a role.
	WithStages func(ctx context.Context, role roles.Role, start func() error) error
	Network    LocalNetwork
	Name       func(roles.NodeID) string
	Event      func(kind, what, reason string)
	Changed    func()
	Log        *slog.Logger

	startedAt    time.Time // when this agent last had K3s begin
	renewedAt    time.Time // when K3s was last restarted for its certificates
	servingSince time.Time // since when K3s does, on a master
	stopped      bool      // K3s, for this node leaves its place
	drainStart   time.Time // since when pods leave before that
	address      nodeAddress

	roleGeneration atomic.Int64            // the newest for which this node has wiped its old data
	lastAttempt    atomic.Pointer[Attempt] // nil before the first look
}

// Ledger is what of the ledger it needs; *ledger.Ledger is one.
type Ledger interface {
	site.Proposer
	site.LedgerReader
	IsCoordinator() bool
	Coordinator() (peer.ID, bool)
	Status() ledger.Status
}

// LocalNetwork is where this machine stands among its networks; *network.Position knows.
type LocalNetwork interface {
	// RangeConflict says that K3s would take a network for itself in which this node has an address or reaches somebody.
	RangeConflict() condition.Condition
	// LANAddress is where Controller finds this node off the mesh, and the link with it, "" while that is down.
	LANAddress() (address netip.Addr, link string, err error)
}

// Attempt is what came of the last look at this node's K3s.
type Attempt struct {
	BlockedReason string // K3s is not to be started yet, or not through the image's fault
	Err           error  // it cannot be started
	// NoBackupSpace: it is held up by want of room for a copy of its datastore, which the K3s of before does not need.
	NoBackupSpace bool
}

// LastAttempt returns what came of the last look, nil before the first.
func (c *Controller) LastAttempt() *Attempt { return c.lastAttempt.Load() }

// ReportFacts puts into this node's facts what its data is of, and what its etcd says.
func (c *Controller) ReportFacts(f *site.Facts) {
	f.Kubernetes.RoleGeneration, f.Kubernetes.Etcd = int(c.roleGeneration.Load()), c.Data.Etcd()
}

// WasReady tells whether this node has been Ready with the data that it has.
func (c *Controller) WasReady() bool {
	marker, err := ReadDataMarker(c.Data.markerPath())
	return err == nil && marker.Address.IsValid()
}

// Run takes the next step.
func (c *Controller) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	attempted := false
	waiting, err := c.run(ctx, s, &attempted)
	attempt := &Attempt{}
	switch {
	case errors.Is(err, k3s.ErrIncomplete): // K3s runs
	case errors.Is(err, k3s.ErrCorrupt):
		attempt.BlockedReason = corruptionRemedy(s, err)
		waiting, err = []string{attempt.BlockedReason}, nil
	case err != nil && attempted && c.Config.K3s.URL == "" && isImageFault(err):
		attempt.Err = err
	case err != nil:
		attempt.BlockedReason, attempt.NoBackupSpace = err.Error(), errors.Is(err, k3s.ErrNoRollbackSnapshot)
	case !attempted:
		attempt.BlockedReason = strings.Join(append(waiting, "K3s is not to run on this node yet")[:1], "")
	}
	c.lastAttempt.Store(attempt)
	return waiting, err
}

// corruptionRemedy says what becomes of a master whose datastore is damaged.
func corruptionRemedy(s *site.Snapshot, damaged error) string {
	for _, id := range roles.Masters(s.View) {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && f.Kubernetes.Serving {
			return damaged.Error() + "; this master joins the others anew"
		}
	}
	name, taken, err := snapshot.Store{}.Newest()
	if err != nil {
		return damaged.Error() + "; no other master serves, and this one has no snapshot: look on the others, or run `muster cluster restore FILE --yes` with one that you have elsewhere"
	}
	return fmt.Sprintf("%v; no other master serves: `muster cluster restore %s --yes` goes back to the newest snapshot, of %s",
		damaged, name, taken.Local().Format(time.DateTime))
}

// isImageFault tells whether an error of starting K3s may be the image's: not one of the configuration, or of a disk
// that is full or of another cluster.
func isImageFault(err error) bool {
	others := []error{
		k3s.ErrNoRollbackSnapshot, k3s.ErrReserved, k3s.ErrNoClusterData, syscall.ENOSPC, context.Canceled, context.DeadlineExceeded,
	}
	return !slices.ContainsFunc(others, func(other error) bool { return errors.Is(err, other) })
}

// run sets asked once K3s is to be started.
func (c *Controller) run(ctx context.Context, s *site.Snapshot, attempted *bool) ([]string, error) {
	leaseWait := "" // for which K3s waits to restart
	defer func() {
		c.Leases.SetK3sRequested(leaseWait != "")
		c.trackStability()
	}()
	if err := c.Data.archiveMergedSiteData(ctx); err != nil {
		return nil, err
	}
	if r := s.State.Replacement; r == nil || r.Old != s.Self || r.Step == roles.StepJoin {
		c.stopped, c.drainStart = false, time.Time{}
	}
	for {
		state, spec, err := c.observe(ctx, s)
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		next := nextAction(state)
		if next.confirmKey != "" {
			if err := site.UnchangedCheck(c.Ledger, s.View, next.confirmKey)(ctx); err != nil {
				return nil, fmt.Errorf("ask whether what this node's K3s was told still counts: %w", err)
			}
		}
		switch next.kind {
		case actionNone:
			return api.OptionalMessage(next.waiting), nil
		case actionStart, actionReinitialize:
			spec.DiscardEtcd = next.kind == actionReinitialize
			leaseWait, err = c.start(ctx, s, spec, next.marker, attempted)
			state := c.Distro.State()
			return slices.Concat(api.OptionalMessage(state.Unready.String()), api.OptionalMessage(state.Degraded.String()), api.OptionalMessage(leaseWait)), err
		case actionDrainAndStop:
			if wait := c.Pods.Drain(ctx, s, &c.drainStart); wait != "" {
				return []string{next.waiting, api.WithNodeSubject(wait)}, nil
			}
		}
		if err := c.Data.apply(ctx, s, next, spec); err != nil {
			return api.OptionalMessage(next.waiting), err
		}
		if next.kind == actionStop || next.kind == actionDrainAndStop || next.kind == actionBackUpAndStop {
			c.stopped = true
			return api.OptionalMessage(next.waiting), nil
		}
	}
}

// observe finds out what the fate of this node's K3s depends on, and what its spec is where it may start.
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
		generation: c.Data.Ledger.Site().Generation, recoveries: ledger.Recoveries(s.View), marker: marker,
		k3s: c.Distro.State(), resetWithout: c.Data.resetWithout, stopped: c.stopped, initTimedOut: time.Since(c.startedAt) >= clusterInitTimeout,
		meshReady: c.Connected(s.State.Addresses[s.Self]),
	}
	if !state.meshReady {
		return state, k3s.Spec{}, nil
	}
	state.blockedReason = c.BlockedReason(s)
	if ok, _ := roles.CanStart(s.State, s.Self); !ok || state.blockedReason != "" || state.wipeIfSuperseded().kind != actionNone {
		return state, k3s.Spec{}, nil // what is missing of a spec holds up no wipe
	}
	state.networkConflict, state.hasDatastore, state.etcd = c.Network.RangeConflict().String(), k3s.HasDatastore(), c.Data.Etcd()
	for _, id := range roles.Masters(s.View) {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && !f.Kubernetes.Stopped {
			state.runningMasters = append(state.runningMasters, c.Name(id))
		}
	}
	spec, reason, err := c.spec(ctx, s)
	state.nodeIP, state.clusterInit, state.specPending = spec.NodeIP, spec.ClusterInit, reason
	return state, spec, err
}

// clusterInitTimeout is how long K3s, once started, may go down and come back by itself before the cluster that it
// initialises is begun anew.
const clusterInitTimeout = 5 * time.Minute

// start has K3s run as spec says, and restarts it in its turn where that takes one; turn says what that waits for.
func (c *Controller) start(
	ctx context.Context, s *site.Snapshot, spec k3s.Spec, marker DataMarker, attempted *bool,
) (leaseWait string, err error) {
	if err := WriteDataMarker(c.Data.markerPath(), marker); err != nil {
		return "", err
	}
	role, certificate := s.State.Roles[s.Self], c.Distro.State().Certificate
	spec.RenewCerts, spec.AllowRestart = c.shouldRenew(certificate), certificate.Expired(time.Now()) // then it serves nobody any more
	if role.IsMaster() {
		spec.TokenEpoch = roles.EnrolmentEpoch(s.View)
		// A revocation replaces the agent token. A recovery of the ledger can replace it, or return to an earlier one.
		spec.AgentTokenReplaced = spec.TokenEpoch > 0 || marker.Generation > 0
	}
	var incomplete error // told last: it holds nothing else up
	if err := c.WithStages(ctx, role, func() error {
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
		return "", err
	}
	if leaseWait, err = c.restart(ctx, s, spec); err != nil {
		return "", err
	}
	state := c.Distro.State()
	if role.IsMaster() {
		if err := c.Data.flushKeys(state); err != nil {
			return leaseWait, err
		}
	}
	if c.address.isStable(spec.NodeIP, state) {
		if err := c.Data.markReady(marker, spec.NodeIP); err != nil {
			return leaseWait, err
		}
	}
	if err := c.publishCluster(ctx, s, state); err != nil {
		return leaseWait, err
	}
	return leaseWait, incomplete
}

// spec is what K3s is to be on this node, or why it cannot be said yet.
func (c *Controller) spec(ctx context.Context, s *site.Snapshot) (k3s.Spec, string, error) {
	complete, wait, err := c.MasterSettings.Complete(ctx, s, c.Config)
	if err != nil || wait != "" {
		return k3s.Spec{}, wait, err
	}
	in := specInput{
		self: s.Self, state: s.State, config: complete, nodeIP: s.State.Addresses[s.Self],
		serverURL: s.LiveServer(), running: c.Distro.State().Running, hasDatastore: k3s.HasDatastore(),
		masters: MasterNames(s.State, c.Name), coordinator: c.coordinatorName(),
		vip: s.State.Policy.VIP,
	}
	if !s.OnMesh {
		if in.nodeIP, err = c.address.resolve(c.Network); err != nil {
			return k3s.Spec{}, "", err
		}
		in.lanLink, in.lans = c.address.link, noProxyLANs(s)
	}
	if in.agentToken, err = c.Secrets.Open(s.View, roles.SecretAgentToken); err != nil {
		return k3s.Spec{}, "", err
	}
	// A worker never holds the server token: it could make itself a master.
	if s.State.Roles[s.Self].IsMaster() {
		if in.serverToken, err = c.Secrets.Open(s.View, roles.SecretServerToken); err != nil {
			return k3s.Spec{}, "", err
		}
	}
	spec, reason := in.spec()
	return spec, reason, nil
}

// coordinatorName names the coordinator in a sentence.
func (c *Controller) coordinatorName() string {
	if id, known := c.Ledger.Coordinator(); known {
		return c.Name(site.NodeID(id))
	}
	return "(none is elected)"
}

// nodeAddress is the address that Controller knows this node by: in the mesh or, off it, on the LAN. Etcd knows a master by
// the one that it joined with, and K3s refuses to start under another (history S19).
type nodeAddress struct {
	link       string // with the address on the LAN
	address    netip.Addr
	readySince time.Time // when this node has been Ready under it
}

// resolve returns the address on the LAN. A link that is down for a moment changes nothing.
func (a *nodeAddress) resolve(network LocalNetwork) (netip.Addr, error) {
	address, link, err := network.LANAddress()
	if link != "" {
		a.link = link
	}
	return address, err
}

// addressSettleDelay is how long a node must be Ready under an address before it is the one that Controller knows it by. While
// a machine starts it may have another for a moment.
const addressSettleDelay = 20 * time.Second

// isStable tells whether this node has been Ready under that address for long enough.
func (a *nodeAddress) isStable(address netip.Addr, state k3s.State) bool {
	if a.address != address || !state.NodeReady {
		a.address, a.readySince = address, time.Now()
		return false
	}
	return time.Since(a.readySince) >= addressSettleDelay
}
