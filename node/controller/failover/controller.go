package failover

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

const (
	// readTimeout is short, because a read that begins during an etcd election can hang beyond its end.
	readTimeout = 3 * time.Second
	// answeringInterval is the time between probes of a kubelet that answers. It logs each as a failed handshake.
	answeringInterval = 3 * time.Second
	// settledInterval is the time between checks of a node for which nothing is left to do.
	settledInterval = 15 * time.Second
	// maxListedPods is how many pods a condition or an event names.
	maxListedPods = 5
)

// Cluster is the Kubernetes operations of a failover; *admin.Cluster implements it.
type Cluster interface {
	NodeStatus(ctx context.Context, name string) (admin.NodeStatus, error)
	MarkLost(ctx context.Context, name string) error
	EvictStateless(ctx context.Context, name string) (evicted []string, err error)
	StrandedPods(ctx context.Context, name string) ([]string, error)
	SetOutOfService(ctx context.Context, name string) error
	ReturnToService(ctx context.Context) (returned, remaining []string, err error)
}

// Probe reports whether the machine at an address answers on its kubelet's port. It is called concurrently.
type Probe func(context.Context, netip.Addr) bool

// Controller fails over the workloads of lost nodes. It sends nothing while all nodes are online.
type Controller struct {
	controller.Env

	K3s     interface{ State() k3s.State }
	Cluster Cluster
	Probe   Probe

	wasOnline map[roles.NodeID]bool
	suspects  map[roles.NodeID]*suspect
	term      time.Time
	returns   returnWatch
	report    report
}

// Info implements [controller.Controller].
func (*Controller) Info() controller.Info {
	return controller.Info{
		Name: "failover", Scope: controller.Member, Period: time.Minute,
		Description: "On masters, probes the kubelets of offline nodes. On the coordinator, fails over the workloads " +
			"of lost nodes, and returns nodes to service.",
	}
}

// IsPolling implements [controller.Poller]. A suspect keeps the watch armed.
func (c *Controller) IsPolling() bool { return c.returns.isArmed() }

// Reconcile implements [controller.Controller]. It returns no errors, because an API server that is unavailable after
// the loss of a master is no fault of this node.
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	all := c.reconcile(ctx, s)
	if c.report.update(all) {
		c.Changed()
	}
	return all, nil
}

func (c *Controller) reconcile(ctx context.Context, s *site.Snapshot) condition.List {
	if !s.State.Policy.Kubernetes || !s.State.Roles[s.Self].IsMaster() {
		c.wasOnline, c.suspects = nil, nil
		return nil
	}
	online := c.track(s)
	hasCluster := c.K3s.State().Running && !s.State.RoleGenerations[s.Self].IsPending() && !s.State.Restore.InProgress()
	if !hasCluster {
		c.interruptLeaseWatch()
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
	if len(c.suspects) > 0 {
		c.returns.arm()
	}

	var all condition.List
	if s.State.Policy.FailoverAfter == 0 {
		clear(c.suspects)
	} else if len(c.suspects) > 0 {
		var err error
		if all, err = c.checkSuspects(ctx, s, online); err != nil {
			c.Log.Debug("failover waits for the API server", "error", err)
			return nil
		}
	}
	if !s.IsCoordinator() {
		return nil
	}
	return append(all, c.returns.reconcile(ctx, c.Env, c.Cluster)...)
}

// track updates the suspects from gossip, and returns the number of nodes that are online.
func (c *Controller) track(s *site.Snapshot) (online int) {
	if c.suspects == nil {
		c.wasOnline, c.suspects = map[roles.NodeID]bool{}, map[roles.NodeID]*suspect{}
	}
	for id := range s.State.Roles {
		switch {
		case s.IsOnline(id):
			c.wasOnline[id] = true
			online++
		case c.suspects[id] == nil && s.HasKubernetesNode(id):
			c.suspects[id] = &suspect{aliveAt: time.Now()}
		}
	}
	maps.DeleteFunc(c.suspects, func(id roles.NodeID, _ *suspect) bool { return s.IsOnline(id) || !s.HasKubernetesNode(id) })
	return online
}

// checkSuspects takes the next step for each suspect that is due. It fails if Kubernetes cannot be read.
func (c *Controller) checkSuspects(ctx context.Context, s *site.Snapshot, online int) (condition.List, error) {
	ids := slices.Sorted(maps.Keys(c.suspects))
	silent := c.probe(ctx, s, ids)
	for _, id := range silent {
		if err := c.step(ctx, s, id, c.observe(s, id, online)); err != nil {
			c.interruptLeaseWatch()
			return nil, err
		}
	}
	var all condition.List
	for _, id := range ids {
		for _, found := range c.suspects[id].conditions {
			if !slices.ContainsFunc(all, found.Equal) {
				all = append(all, found)
			}
		}
	}
	return all, nil
}

// interruptLeaseWatch restarts the observation of all Leases, because no kubelet could renew its Lease while Kubernetes
// was unavailable.
func (c *Controller) interruptLeaseWatch() {
	for _, n := range c.suspects {
		n.readAt, n.leaseIdleFor = time.Time{}, 0
	}
}

// probe probes the suspects that are due, all at once, and returns those that do not answer.
func (c *Controller) probe(ctx context.Context, s *site.Snapshot, ids []roles.NodeID) (silent []roles.NodeID) {
	due := slices.DeleteFunc(slices.Clone(ids), func(id roles.NodeID) bool {
		return time.Now().Before(c.suspects[id].nextCheck)
	})
	var probes sync.WaitGroup
	for _, id := range due {
		n := c.suspects[id]
		probes.Go(func() {
			if n.answers = c.Probe(ctx, s.EtcdHost(id)); n.answers {
				n.markAlive(time.Now())
				n.nextCheck, n.conditions = time.Now().Add(answeringInterval), nil
			}
		})
	}
	probes.Wait()
	return slices.DeleteFunc(due, func(id roles.NodeID) bool { return c.suspects[id].answers })
}

// observe returns what is known about a silent node without asking Kubernetes.
func (c *Controller) observe(s *site.Snapshot, id roles.NodeID, online int) observation {
	o := observation{
		delay: s.State.Policy.FailoverAfter, wasOnline: c.wasOnline[id], restarting: s.IsRestarting(id), remaining: online,
		silentFor: time.Since(c.suspects[id].aliveAt),
	}
	for other, n := range c.suspects {
		switch {
		case n.answers:
			o.remaining++
		case n.aliveAt.Sub(c.suspects[id].aliveAt).Abs() <= simultaneous && !s.IsRestarting(other):
			o.lostTogether++
		}
	}
	return o
}

// step decides on a silent node, and acts if this master is the coordinator. It fails if Kubernetes cannot be read.
func (c *Controller) step(ctx context.Context, s *site.Snapshot, id roles.NodeID, o observation) error {
	n, name := c.suspects[id], s.State.Names[id]
	n.conditions = nil
	next := decide(o)
	if next == actionRead {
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
		n.observeLease(status, time.Now())
		o.status, o.silentFor = &status, time.Since(n.aliveAt)
		o.leaseIdleFor, o.leaseAge = n.leaseIdleFor, time.Since(n.renewedAt)
		next = decide(o)
	}
	if s.IsCoordinator() {
		var err error
		if n.conditions, err = c.act(ctx, next, o, id, name); err != nil {
			n.conditions = condition.FailoverFailed.New("error", sanitize.Line(err.Error())).About(string(id)).List()
			return nil
		}
	}
	if next != actionWait && next != actionMark {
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
	case actionMark:
		if err := c.Cluster.MarkLost(ctx, name); err != nil {
			return nil, err
		}
		c.Event("failover", name+" is lost, and its pods get no more traffic", "it is offline and its kubelet is silent")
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
