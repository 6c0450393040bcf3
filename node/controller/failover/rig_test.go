package failover

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// fakeNode is a machine and its Node.
type fakeNode struct {
	admin.NodeStatus
	address netip.Addr
	// answers and renews are what the kubelet does. hasAgent means that the node takes part in gossip.
	answers, renews, hasAgent bool
	isAccused                 bool // by a forged suspicion
	outOfService              bool
	hasReadyPods              bool // although the Node is unreachable
	clockSkew                 time.Duration
	stateful                  []string

	nextRenewal, lastGossip time.Time
	isSuspect               bool
}

// fakeCluster has a controller manager that reacts at once.
type fakeCluster struct {
	nodes             map[string]*fakeNode
	readErr, writeErr error
	requests          int
	writes            []string
	writtenAt         map[string]time.Time
}

func (f *fakeCluster) NodeStatus(_ context.Context, name string) (admin.NodeStatus, error) {
	f.requests++
	return f.nodes[name].NodeStatus, f.readErr
}

func (f *fakeCluster) write(what string) error {
	if f.writeErr == nil {
		f.writes, f.writtenAt[what] = append(f.writes, what), time.Now()
	}
	return f.writeErr
}

func (f *fakeCluster) WithdrawPods(_ context.Context, name string) error {
	if n := f.nodes[name]; n.Unreachable && !n.hasReadyPods {
		return nil
	}
	return f.write("withdraw " + name)
}

func (f *fakeCluster) RestorePods(_ context.Context, name string) error {
	return f.write("restore " + name)
}

func (f *fakeCluster) MarkLost(_ context.Context, name string) error {
	n := f.nodes[name]
	if n.Unreachable && !n.hasReadyPods {
		return nil
	}
	if f.writeErr == nil {
		n.Unreachable, n.MarkedLost, n.Tainted, n.hasReadyPods = true, true, true, false
	}
	return f.write("mark " + name)
}

func (f *fakeCluster) EvictStateless(_ context.Context, name string) ([]string, error) {
	return []string{"default/web"}, f.write("evict " + name)
}

func (f *fakeCluster) StrandedPods(_ context.Context, name string) ([]string, error) {
	return f.nodes[name].stateful, nil
}

func (f *fakeCluster) SetOutOfService(_ context.Context, name string) error {
	f.nodes[name].outOfService = true
	return f.write("taint " + name)
}

func (f *fakeCluster) ReturnToService(context.Context) (returned, remaining []string, err error) {
	if f.requests++; f.readErr != nil {
		return nil, nil, f.readErr
	}
	for name, n := range f.nodes {
		switch {
		case n.outOfService && n.renews:
			n.outOfService, returned = false, append(returned, name)
		case n.outOfService:
			remaining = append(remaining, name)
		}
	}
	return returned, remaining, nil
}

const (
	// medianSuspicion is the time from a power cut to gossip's first suspicion.
	medianSuspicion = 2250 * time.Millisecond
	// suspicionPace is the time between two suspicions, because a master's gossip probes one node at a time.
	suspicionPace = 1250 * time.Millisecond
)

// rig runs the controller on m1, the coordinator, in virtual time. The other nodes are m2, w1, w2 and so on, and all
// are healthy at first. The rig is also the controller's gossip, LAN and mesh.
type rig struct {
	*fakeCluster
	t          *testing.T
	controller *Controller
	snapshot   site.Snapshot
	ids        map[string]roles.NodeID
	facts      site.Facts    // as published by m1
	next       time.Duration // of the last result

	linkDown bool // on m1
	path     api.Path
	// meshDown makes the nodes answer only at their LAN addresses.
	meshDown bool
	// watchLags hides renewals from the watch.
	watchLags bool
	// answeringM2 is what m2 publishes as [site.Facts.Answering].
	answeringM2 []roles.NodeID

	lastSuspicion time.Time
	reachable     atomic.Pointer[[]netip.Addr]
	probes        atomic.Int64
}

// testSite is the constant part of a rig, which is slow to build.
type testSite struct {
	snapshot site.Snapshot
	ids      map[string]roles.NodeID
}

func newTestSite(t *testing.T, size int, prepare ...func(*controllertest.LANSite)) testSite {
	lan := controllertest.NewLANSite(t)
	ids := map[string]roles.NodeID{"m1": lan.ID("m1"), "m2": lan.ID("m2")}
	for i := 1; len(ids) < size; i++ {
		name := fmt.Sprint("w", i)
		ids[name] = lan.Join(name, roles.Worker)
	}
	for i, name := range slices.Sorted(maps.Keys(ids)) {
		lan.Publish(name, site.Facts{Hostname: name, VPN: controllertest.Underlay(fmt.Sprint("192.0.2.", i+1))})
	}
	for _, change := range prepare {
		change(lan)
	}
	return testSite{*lan.SnapshotOf("m1"), ids}
}

// runRig runs a test on m1, m2 and w1.
func runRig(t *testing.T, test func(*testing.T, *rig), prepare ...func(*controllertest.LANSite)) {
	newTestSite(t, 3, prepare...).run(t, test)
}

func (s testSite) run(t *testing.T, test func(*testing.T, *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{
			t: t, snapshot: s.snapshot, ids: s.ids, path: api.PathDirect,
			fakeCluster: &fakeCluster{nodes: map[string]*fakeNode{}, writtenAt: map[string]time.Time{}},
		}
		for name, id := range s.ids {
			if name != "m1" {
				r.nodes[name] = &fakeNode{address: s.snapshot.EtcdHost(id), answers: true, renews: true, hasAgent: true}
			}
		}
		r.snapshot.LeaderSince = time.Now()
		r.controller = &Controller{
			Env: controllertest.Env(nil), K3s: &controllertest.K3s{Running: true}, Cluster: r.fakeCluster,
			Leases: &LeaseWatcher{}, Probe: r.probe, LAN: r, Mesh: r,
		}
		defer r.controller.Close()
		r.run(probeInterval) // every kubelet has just renewed its Lease
		test(t, r)
	})
}

// useMesh moves Kubernetes to the mesh.
func (r *rig) useMesh() {
	r.snapshot.OnMesh, r.snapshot.State.Addresses = true, map[roles.NodeID]netip.Addr{}
	for name, n := range r.nodes {
		r.snapshot.State.Addresses[r.ids[name]] = netip.AddrFrom4([4]byte{10, 1, 0, n.address.As4()[3]})
	}
}

func (r *rig) probe(_ context.Context, address netip.Addr) bool {
	r.probes.Add(1)
	return slices.Contains(*r.reachable.Load(), address)
}

func (r *rig) IsSuspect(id roles.NodeID) bool {
	n := r.nodes[r.snapshot.State.Names[id]]
	return n != nil && (n.isSuspect || n.isAccused)
}

func (r *rig) LiveFacts(id roles.NodeID) (site.Facts, bool) {
	if id == r.ids["m2"] {
		return site.Facts{Answering: r.answeringM2}, true
	}
	return site.Facts{}, false
}

func (r *rig) CheckLink() condition.Condition {
	if r.linkDown {
		return condition.LinkDown.New("interfaces", "eth0")
	}
	return condition.Condition{}
}

func (*rig) IsLocal(netip.Addr) bool { return true }

func (r *rig) Path(netip.Addr) (api.Path, vpn.PathProblem) { return r.path, vpn.ProblemNone }

func (r *rig) cutPower(name string) { r.setReachable(name, false) }

func (r *rig) setReachable(name string, is bool) {
	n := r.nodes[name]
	n.answers, n.renews, n.hasAgent = is, is, is
}

// simulate advances gossip, the kubelets and the network to the current time.
func (r *rig) simulate() {
	now := time.Now()
	var reachable []netip.Addr
	for _, name := range slices.Sorted(maps.Keys(r.nodes)) {
		n := r.nodes[name]
		isOverdue := now.Sub(n.lastGossip) > medianSuspicion && now.Sub(r.lastSuspicion) >= suspicionPace
		if n.hasAgent && !r.linkDown {
			n.lastGossip, n.isSuspect = now, false
		} else if isOverdue && !n.isSuspect {
			r.lastSuspicion, n.isSuspect = now, true
		}
		if !now.Before(n.nextRenewal) {
			n.nextRenewal = now.Add(minRenewInterval)
			r.renew(name)
		}
		if n.answers && !r.linkDown {
			reachable = append(reachable, n.address)
			if !r.meshDown {
				reachable = append(reachable, r.snapshot.EtcdHost(r.ids[name]))
			}
		}
	}
	r.reachable.Store(&reachable)
}

func (r *rig) renew(name string) {
	n := r.nodes[name]
	if !n.renews || r.linkDown || r.readErr != nil {
		return
	}
	n.NodeStatus = admin.NodeStatus{RenewedAt: time.Now().Add(n.clockSkew)}
	if !r.watchLags {
		r.controller.Leases.observe(name, n.RenewedAt)
	}
}

// run reconciles for d, and returns the codes of the last conditions.
func (r *rig) run(d time.Duration) []condition.Code { return r.conditionsAfter(d).Codes() }

func (r *rig) conditionsAfter(d time.Duration) condition.List {
	var last condition.List
	for end := time.Now().Add(d); time.Now().Before(end); {
		r.simulate()
		last = r.controller.reconcile(r.t.Context(), &r.snapshot, r)
		result := r.controller.result(&r.snapshot, last)
		if result.Facts != nil {
			result.Facts(&r.facts)
		}
		r.next = result.Next
		synctest.Wait()
		time.Sleep(probeInterval)
		synctest.Wait()
	}
	return last
}

// requireWrite requires that a write happened between earliest and latest after start.
func (r *rig) requireWrite(what string, start time.Time, earliest, latest time.Duration) {
	r.t.Helper()
	require.Contains(r.t, r.writes, what)
	require.WithinRange(r.t, r.writtenAt[what], start.Add(earliest), start.Add(latest), what)
}
