package failover

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Connections are this node's connections to API servers; k3s.APIConnections implements it.
type Connections interface {
	Count(server netip.Addr) (int, error)
	Abort(server netip.Addr) error
}

// Reconnector aborts a worker's connections to a lost master, so that K3s's load balancer moves on to another.
//
// A master that loses power closes nothing. The kubelet and kube-proxy would notice only after 45 seconds (client-go's
// HTTP/2 health check), and each new connection could wait ten more (defaultDialer in K3s's
// pkg/agent/loadbalancer/httpproxy.go). Until then the worker would route to dead endpoints, start no pods and renew no
// Lease. A false alarm costs only a reconnection.
type Reconnector struct {
	controller.Env

	Connections Connections
	Probe       Probe

	// nextCheck has an entry for each suspected master that another one can replace.
	nextCheck map[netip.Addr]time.Time
}

// Reconcile implements [controller.Reconciler].
func (r *Reconnector) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	return r.check(ctx, suspectedMasters(s, s)), nil
}

// suspectedMasters returns the addresses of the masters that this node should leave. There are none unless it is a
// worker and has another master to go to.
func suspectedMasters(s *site.Snapshot, g gossip) (addresses []netip.Addr) {
	isEnabled := s.State.Policy.FailoverAfter > 0
	masters := s.State.Masters()
	isHealthy := func(id roles.NodeID) bool { return !g.IsSuspect(id) }
	if !isEnabled || s.State.Roles[s.Self] != roles.Worker || !slices.ContainsFunc(masters, isHealthy) {
		return nil
	}
	for _, id := range slices.DeleteFunc(masters, isHealthy) {
		addresses = append(addresses, s.EtcdHost(id))
	}
	return addresses
}

// check disconnects from the suspected masters that are due.
func (r *Reconnector) check(ctx context.Context, suspected []netip.Addr) (result controller.Result) {
	previous := r.nextCheck
	r.nextCheck = map[netip.Addr]time.Time{}
	for _, address := range suspected {
		result.Next = time.Second
		r.nextCheck[address] = previous[address]
		if time.Now().Before(previous[address]) {
			continue
		}
		if err := r.disconnect(ctx, address); err != nil {
			// Not a fault of the node: without this, K3s only takes longer.
			r.Log.Warn("cannot abort the connections to a lost master", "address", address, "error", err)
			r.nextCheck[address] = time.Now().Add(time.Hour)
		}
	}
	return result
}

// disconnect aborts the connections to a suspected master, unless the machine still answers.
func (r *Reconnector) disconnect(ctx context.Context, address netip.Addr) error {
	if count, err := r.Connections.Count(address); count == 0 {
		return err
	}
	if r.Probe(ctx, address) {
		r.nextCheck[address] = time.Now().Add(answeringInterval)
		return nil
	}
	if ctx.Err() != nil {
		return nil
	}
	return r.Connections.Abort(address)
}
