// Package shutdown powers a node or a whole site off, after its pods have stopped.
//
// A node that the site can do without first hands its duties over, and is drained. Each node stops K3s, then its
// applications, then the pods that provide storage and the network. In a site's shutdown, all nodes finish the second step
// before any begins the third, because a volume may be served by another node. No K3s runs by then, so nothing fails over
// while the machines go down.
//
// A shutdown needs no quorum, and is stored on no disk. A master orders it over a live, authenticated stream ([Protocol]),
// so no order can be replayed or outlast a boot. Only [site.Facts.ShutDown] remains, until the node boots again.
package shutdown

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

const (
	// SystemTimeout is the time that the pods for storage and the network get, after the applications.
	SystemTimeout = 30 * time.Second
	// lingerTime lets the node's facts and the command's response arrive before the machine goes down.
	lingerTime = 3 * time.Second
)

// Controller stops the node's pods and powers it off, when a user or a master orders that.
type Controller struct {
	controller.Env

	Site controller.SnapshotSource
	Raft interface{ Status() ledger.Status }
	Mesh Mesh
	Host Host
	Loop interface{ StopDisruptive() }
	// Tiebreaker keeps this master from continuing without the other of two, which may be shutting down too.
	Tiebreaker interface{ ShutDown() error }
	// Duties moves the virtual IP and all leadership to other masters.
	Duties interface {
		HandOver(ctx context.Context, s *site.Snapshot) error
	}
	Pods interface {
		Drain(ctx context.Context, s *site.Snapshot, state *admin.DrainState) condition.Condition
	}
	// MarkerFile records a shutdown for the next agent. It must be in a directory that does not survive a boot.
	MarkerFile string

	current atomic.Pointer[progress] // nil until there is an order
}

// Host is the machine.
type Host interface {
	// StopPods is k3s.StopPods.
	StopPods(ctx context.Context, group pods.Group, timeout time.Duration) error
	PowerOff(ctx context.Context) error
}

// scope is what stops with this node.
type scope int

const (
	scopeNode   scope = iota // the site continues without it
	scopeQuorum              // the site has no quorum without it
	scopeSite
)

// progress is the state of this node's shutdown.
type progress struct {
	deadline time.Time // for the applications
	scope    scope
	// othersStopped is closed once no other node's applications need this node.
	othersStopped <-chan struct{}
	// stopped is closed once the applications have stopped, and problem is set.
	stopped chan struct{}
	problem string

	once sync.Once
}

// stopApplications begins the node's shutdown unless one is under way, and returns what went wrong with its applications,
// or "". The shutdown goes on when ctx ends.
func (c *Controller) stopApplications(ctx context.Context, timeout time.Duration, scope scope, author string) string {
	p := &progress{deadline: time.Now().Add(timeout), scope: scope, othersStopped: ctx.Done(), stopped: make(chan struct{})}
	if c.current.CompareAndSwap(nil, p) {
		if err := c.Tiebreaker.ShutDown(); err != nil {
			c.Log.Warn("this master may exclude the other as it shuts down", "error", err)
		}
		c.Loop.StopDisruptive()
		c.Changed()
		c.Event("reboot", "the node is shutting down", "requested by "+author)
	}
	select {
	case <-c.current.Load().stopped:
		return c.current.Load().problem
	case <-ctx.Done():
		return "its applications have not stopped yet"
	}
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	p := c.current.Load()
	if p == nil {
		c.resume()
		return controller.Result{}, nil
	}
	ctx = context.WithoutCancel(ctx) // a restart of the agent must not cut the grace periods short
	p.once.Do(func() { c.stopPods(ctx, s, p) })
	return controller.Result{}, c.Host.PowerOff(ctx)
}

func (c *Controller) stopPods(ctx context.Context, s *site.Snapshot, p *progress) {
	c.mark(p)
	if p.scope == scopeNode {
		c.drain(ctx, s, time.Until(p.deadline)/2)
	}
	if err := c.Host.StopPods(ctx, pods.Applications, time.Until(p.deadline)); err != nil {
		c.Log.Warn("the applications did not stop cleanly", "error", err)
		p.problem = sanitize.Truncate(strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	close(p.stopped)
	<-p.othersStopped
	if err := c.Host.StopPods(ctx, pods.All, SystemTimeout); err != nil {
		c.Log.Warn("the system's pods did not stop cleanly", "error", err)
	}
	time.Sleep(lingerTime)
}

// drain moves a master's duties and then the pods to other nodes, as far as that is possible within timeout. The duties go
// first, because this node no longer acts as the coordinator. The next agent uncordons the node.
func (c *Controller) drain(ctx context.Context, s *site.Snapshot, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := c.Duties.HandOver(ctx, s); err != nil {
		c.Log.Warn("the other masters will have to elect a coordinator", "error", err)
	}
	state := admin.DrainState{Start: time.Now(), Patience: timeout / 2}
	for !c.Pods.Drain(ctx, s, &state).IsZero() {
		if process.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// ReportFacts announces the shutdown. The node is then not ready, so that no other master reboots meanwhile.
func (c *Controller) ReportFacts(f *site.Facts) {
	if p := c.current.Load(); p != nil {
		f.ShutDown = true
		f.SiteShutDown = p.scope == scopeSite
		f.Ready = false
	}
}

// Request serves [api.ShutDown].
func (c *Controller) Request(ctx context.Context, req api.ShutdownRequest) (result api.Shutdown, err error) {
	if req.Timeout < api.MinShutdownTimeout || req.Timeout > api.MaxShutdownTimeout {
		return result, api.UsageError(fmt.Errorf("the timeout must be between %s and %s", api.MinShutdownTimeout, api.MaxShutdownTimeout))
	}
	s, _ := c.Site.Snapshot() // an unreadable record must not prevent a shutdown
	nodes := []roles.NodeID{s.Self}
	for _, m := range s.State.ActiveMembers() {
		if req.Site && m.ID != s.Self {
			nodes = append(nodes, m.ID)
		}
	}
	result.Nodes = roles.SortedNames(nodes, c.NodeName)
	scope := scopeNode
	if req.Site {
		scope = scopeSite
	} else if !s.MayStop(s.Self, c.Raft.Status()) {
		scope = scopeQuorum
	}
	result.LosesQuorum = scope == scopeQuorum
	switch {
	case req.Site && !s.IsMaster():
		return result, fmt.Errorf("%w: only a master can shut the site down. Run the command on a master", api.ErrRefused)
	case !req.Confirm:
		return result, nil
	case result.LosesQuorum && !req.LoseQuorum:
		return result, fmt.Errorf("%w: the site now needs this node for quorum. Repeat the command to confirm that", api.ErrRefused)
	}
	// The caller's connection may end with the pods. Cancelling this context lets every node take its last step.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), req.Timeout+answerTimeout)
	defer cancel()
	problems := make([]string, len(nodes))
	var others sync.WaitGroup
	for i := 1; i < len(nodes); i++ {
		others.Go(func() { problems[i] = c.send(ctx, nodes[i], order{req.Timeout}) })
	}
	problems[0] = c.stopApplications(ctx, req.Timeout, scope, api.CallerOf(ctx).Name)
	others.Wait()
	result.Problems = map[string]string{}
	for i, problem := range problems {
		if problem != "" {
			result.Problems[c.NodeName(nodes[i])] = problem
		}
	}
	return result, nil
}
