package failover

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

const (
	// transientSuspicion is how long a suspicion causes nothing but probes of its subject. Most are refuted by then.
	transientSuspicion = 2 * probeInterval
	// surveyTimeout is the silence after which a node counts toward a mass loss.
	surveyTimeout = 4 * probeInterval
	// readInterval is the time between reads of a silent node's status, which also show that Kubernetes is up.
	readInterval = time.Second
	// readTimeout is short, because a read that begins during an etcd election can hang beyond its end.
	readTimeout = 3 * time.Second
	// maxRunGap is the longest plausible time between two runs while there are suspects. After a longer one, this master
	// may have been frozen, along with the only API server.
	maxRunGap = 5 * time.Second
	// restoreWindow is how long after their withdrawal pods are restored. Later on, the node may have rebooted.
	restoreWindow = 10 * time.Second
	// settledInterval is the time between checks of a node for which nothing is left to do.
	settledInterval = 15 * time.Second
	// maxListedPods is how many pods a condition or an event names.
	maxListedPods = 5

	silenceReason = "it answers neither gossip nor probes"
)

// Cluster is the Kubernetes operations of a failover; *admin.Cluster implements it.
type Cluster interface {
	NodeStatus(ctx context.Context, name string) (admin.NodeStatus, error)
	WithdrawPods(ctx context.Context, name string) error
	RestorePods(ctx context.Context, name string) error
	MarkLost(ctx context.Context, name string) error
	EvictStateless(ctx context.Context, name string) (evicted []string, err error)
	StrandedPods(ctx context.Context, name string) ([]string, error)
	SetOutOfService(ctx context.Context, name string) error
	ReturnToService(ctx context.Context) (returned, remaining []string, err error)
}

// LAN is this node's own network; *network.LocalAddresses implements it.
type LAN interface {
	CheckLink() condition.Condition
	IsLocal(netip.Addr) bool
}

// Mesh is this node's end of the VPN; *network.Mesh implements it.
type Mesh interface {
	Path(netip.Addr) (api.Path, vpn.PathProblem)
}

// gossip is the part of a snapshot that comes from gossip.
type gossip interface {
	IsSuspect(roles.NodeID) bool
	LiveFacts(roles.NodeID) (site.Facts, bool)
}

// Controller probes the kubelets of suspected nodes on masters, and fails over the workloads of lost nodes on the
// coordinator. It sends nothing while gossip suspects no node.
type Controller struct {
	controller.Env

	K3s     interface{ State() k3s.State }
	Cluster Cluster
	Leases  *LeaseWatcher
	Probe   Probe
	LAN     LAN
	Mesh    Mesh

	wasOnline   map[roles.NodeID]bool
	suspects    map[roles.NodeID]*suspect
	withdrawnAt map[roles.NodeID]time.Time // for nodes whose pods may have to be restored
	// heldUntil is the end of the grace period after this master's own link was down.
	heldUntil time.Time
	// unavailableAt is when Kubernetes was last unavailable. No kubelet could renew its Lease then.
	unavailableAt time.Time
	// watchedAt is the time of the last run, if there were suspects.
	watchedAt time.Time
	term      time.Time
	returns   returnWatch
	report    report
}

// Close stops all probes. It must not be called during a run.
func (c *Controller) Close() {
	for id := range c.suspects {
		c.forget(id)
	}
}

// Reconcile implements [controller.Reconciler]. It returns no errors, because an API server that is unavailable after
// the loss of a master is no fault of this node.
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	return c.result(s, c.reconcile(ctx, s, s)), nil
}

func (c *Controller) result(s *site.Snapshot, all condition.List) controller.Result {
	result := controller.Result{Conditions: all, Facts: c.report.update(all, c.answering(s))}
	if len(c.suspects) > 0 || c.returns.isArmed() {
		result.Next = probeInterval
	}
	return result
}

func (c *Controller) reconcile(ctx context.Context, s *site.Snapshot, g gossip) condition.List {
	if !s.State.Policy.Kubernetes || !s.IsMaster() { // not a scope, because a former master must stop its probes
		c.Close()
		c.wasOnline = nil
		return nil
	}
	c.track(ctx, s, g)
	hasCluster := c.K3s.State().Running && !s.State.RoleGenerations[s.Self].IsPending() && !s.State.Restore.InProgress()
	if !hasCluster {
		c.unavailableAt = time.Now()
		c.returns.arm() // a restored snapshot may contain the taint
		return nil
	}
	if !s.LeaderSince.Equal(c.term) {
		c.term = s.LeaderSince
		c.returns.arm()
		for _, n := range c.suspects {
			n.nextCheck = time.Time{}
		}
	}
	c.restorePods(ctx, s)
	all, err := c.checkSuspects(ctx, s)
	if err != nil {
		c.unavailableAt = time.Now()
		c.Log.Debug("failover waits for the API server", "error", err)
		return nil
	}
	if !s.IsCoordinator() {
		return nil
	}
	return append(all, c.returns.reconcile(ctx, c.Env, c.Cluster)...)
}

// checkSuspects takes the next step for each silent suspect that is due. It fails if Kubernetes cannot be read.
func (c *Controller) checkSuspects(ctx context.Context, s *site.Snapshot) (all condition.List, err error) {
	for _, id := range slices.Sorted(maps.Keys(c.suspects)) {
		n := c.suspects[id]
		if n.isSuspected && n.silentFor() >= transientSuspicion && !time.Now().Before(n.nextCheck) {
			if err := c.step(ctx, s, id); err != nil {
				return nil, err
			}
		}
		for _, found := range n.conditions {
			if !slices.ContainsFunc(all, found.Equal) {
				all = append(all, found)
			}
		}
	}
	return all, nil
}

// restorePods restores the withdrawn pods of the nodes that have shown a sign of life since.
func (c *Controller) restorePods(ctx context.Context, s *site.Snapshot) {
	for id, at := range c.withdrawnAt {
		if n := c.suspects[id]; n != nil && n.withdrawn {
			continue
		}
		delete(c.withdrawnAt, id)
		if time.Since(at) > restoreWindow || !s.HasKubernetesNode(id) {
			continue
		}
		name := s.State.Names[id]
		if err := c.Cluster.RestorePods(ctx, name); err != nil {
			c.Log.Debug("the kubelet will restore its pods", "error", err)
			continue
		}
		c.Event("failover", name+" is back, and its pods get traffic again", "it responds")
	}
}

// step decides on a silent node, and acts if this master is the coordinator. It fails if Kubernetes cannot be read.
func (c *Controller) step(ctx context.Context, s *site.Snapshot, id roles.NodeID) error {
	n := c.suspects[id]
	name := s.State.Names[id]
	n.conditions = nil
	o := c.observe(s, id)
	// A write needs a fresh read, because the watch may have missed a renewal.
	wouldWrite := s.IsCoordinator() && decide(o).isWrite()
	if wouldWrite || time.Since(n.readAt) >= readInterval {
		o.status = nil
	}
	if decide(o) == actionRead {
		readCtx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		status, err := c.Cluster.NodeStatus(readCtx, name)
		if kubeapi.IsStatus(err, http.StatusNotFound) {
			n.nextCheck = time.Now().Add(settledInterval)
			return nil
		}
		if err != nil {
			return err
		}
		c.Leases.observe(name, status.RenewedAt)
		n.update(c.Leases.get(name))
		n.status = &status
		n.readAt = time.Now()
		o = c.observe(s, id)
	}
	next := decide(o)
	if s.IsCoordinator() {
		var err error
		if n.conditions, err = c.act(ctx, next, o, id, name); err != nil {
			n.conditions = condition.TypeWorkloadFailover.Warning(
				"The failover of the node's workloads failed and will be retried: {error}.",
				"error", sanitize.Line(err.Error())).About(string(id)).List()
			n.nextCheck = time.Now().Add(readInterval)
			return nil
		}
	}
	if next != actionWait && next != actionWithdraw && next != actionMark {
		n.nextCheck = time.Now().Add(settledInterval)
	}
	return nil
}

// act carries out a decision, and returns the conditions that explain it.
func (c *Controller) act(
	ctx context.Context, next action, o observation, id roles.NodeID, name string,
) (condition.List, error) {
	n := c.suspects[id]
	switch next {
	case actionSuspend:
		var all condition.List
		if o.wasOnline {
			all = condition.FailoverSuspended.New("count", o.lostTogether, "remaining", o.remaining).List()
		}
		if o.silentFor < bootGrace {
			return all, nil
		}
		stranded, _ := c.reportStranded(ctx, id, name) // the same fault may have taken the API server's quorum
		return append(all, stranded...), nil
	case actionReport:
		return c.reportStranded(ctx, id, name)
	case actionWithdraw:
		if err := c.Cluster.WithdrawPods(ctx, name); err != nil {
			return nil, err
		}
		n.withdrawn = true
		if !o.status.Unreachable {
			c.withdrawnAt[id] = time.Now()
			c.Event("failover", name+" is silent, and its pods get no more traffic", silenceReason)
		}
	case actionMark:
		delete(c.withdrawnAt, id)
		if err := c.Cluster.MarkLost(ctx, name); err != nil {
			return nil, err
		}
		n.withdrawn = true
		n.status = nil
		c.Event("failover", name+" is lost, and its Node is marked as unreachable", silenceReason)
	case actionEvict:
		if !n.evicted {
			// A kubelet that was back for a moment may have reported its pods as ready, but not its Node.
			if err := c.Cluster.MarkLost(ctx, name); err != nil {
				return nil, err
			}
			pods, err := c.Cluster.EvictStateless(ctx, name)
			if len(pods) > 0 {
				c.Event("failover", fmt.Sprintf("stateless pods were evicted from %s: %s (%d in total)",
					name, strings.Join(firstPods(pods), ", "), len(pods)), "its kubelet has stopped renewing its Lease")
			}
			if err != nil {
				return nil, err
			}
			n.evicted = true
		}
		stranded, err := c.reportStranded(ctx, id, name)
		return append(stranded, condition.WorkloadsFailedOver.New().About(string(id))), err
	case actionIgnore, actionRead, actionWait:
	}
	return nil, nil
}

func (c *Controller) reportStranded(ctx context.Context, id roles.NodeID, name string) (condition.List, error) {
	pods, err := c.Cluster.StrandedPods(ctx, name)
	if len(pods) == 0 {
		return nil, err
	}
	stranded := condition.StatefulPodsStranded.New("pods", firstPods(pods), "count", len(pods), "name", name)
	return stranded.About(string(id)).List(), nil
}

func firstPods(pods []string) []string { return pods[:min(len(pods), maxListedPods)] }
