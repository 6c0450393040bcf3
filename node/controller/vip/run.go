package vip

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	lease "github.com/muster-edge/muster/roles/vip"
)

// inputs are what Reconcile has observed of this machine.
type inputs struct {
	target
	fitness lease.Fitness
	// abstains means that this node must not claim the lease: a recovery has superseded its ledger, or another machine
	// has its key and would claim with the same vote.
	abstains   bool
	observedAt time.Time
}

// maxInputAge is when inputs are stale. Reconcile is then blocked, most likely by a disk that also blocks Kubernetes.
const maxInputAge = 10 * time.Second

// outcome is what the lease and the address have come to.
type outcome struct {
	isHolder  bool
	assigned  netip.Addr // zero unless this node has the address
	hasRelief bool       // see [lease.Node.HasRelief]
	// settled is the version of the voters for which [lease.Node.IsSettled] is true, or 0.
	settled uint64
	rival   string // the MAC address of another device that has the address
	failure string // why the address cannot be probed, assigned or removed
}

// runner is the state of [Controller.Run].
type runner struct {
	*Controller
	node      *lease.Node
	address   assigner
	transport transport

	viewIndex uint64 // of the view that config was read from
	config    lease.Config
	reachable int // see [lease.Node.Reachable]
}

// Run takes part in the lease until ctx is cancelled, and then hands the address over. It keeps the address if this
// node is the only master.
func (c *Controller) Run(ctx context.Context) {
	r := &runner{
		Controller: c, node: lease.NewNode(time.Now(), c.Self, rand.Uint64),
		address: assigner{kernel: c.Kernel, log: c.Log, probed: make(chan probeResult, 1)},
		transport: transport{
			mesh: c.Mesh, witness: c.Witness, protocol: protocol.ID(ProtocolPrefix + c.Label), allow: c.isParticipant,
		},
	}
	select {
	case <-ctx.Done():
		return
	case <-c.wake(): // the first inputs
	}
	r.transport.start(ctx)
	defer r.transport.close()
	defer r.address.probes.Wait()
	r.inherit()

	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			r.node.Stop(time.Now())
			r.apply(ctx)
			return
		case m := <-r.transport.inbox:
			r.configure()
			r.node.Receive(time.Now(), m.from, m.Message)
		case result := <-r.address.probed:
			r.configure()
			r.address.finishProbe(result)
		case <-c.wake():
			r.configure()
			if r.node.Lease().Permanent { // no renewal restores it if the network manager removes it
				r.address.refresh()
			}
		case <-timer.C:
			r.configure()
		}
		r.apply(ctx)
		if next := earliest(r.node.NextTick(), r.address.nextSync()); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
	}
}

// inherit resumes the permanent lease of the previous process, or else removes the address that it left.
func (r *runner) inherit() {
	r.configure()
	address, err := r.Kernel.Inherited()
	if address.IsValid() {
		to := r.currentInputs().target
		if address == to.address && to.link != "" {
			r.node.Resume(time.Now())
		}
		if l := r.node.Lease(); l.Permanent {
			r.address.adopt(to, l)
			return
		}
		err = r.Kernel.Remove(address)
	}
	if err != nil {
		r.Log.Error("cannot remove the virtual IP of the previous agent", "error", err)
	}
}

// configure passes the current inputs to the node, and lets it do what is due. The voters come straight from the
// ledger, because the other masters soon refuse an outdated version, and a sole voter must never act on one.
func (r *runner) configure() {
	if view, state, _ := r.Site.Decisions(); view.Index() != r.viewIndex { // other controllers report the error
		r.viewIndex = view.Index()
		r.config = readConfig(view, state)
	}
	in := r.currentInputs()
	config := r.config
	if in.abstains {
		config.Candidates = nil
	}
	r.node.Configure(time.Now(), config, in.currentFitness(r.address.err))
}

// currentFitness returns the fitness, given the last error of probing or assigning the address.
func (in inputs) currentFitness(addressErr error) lease.Fitness {
	switch {
	case addressErr != nil:
		in.fitness.Reach = lease.ReachNoLink
	case time.Since(in.observedAt) > maxInputAge:
		in.fitness.Reach = min(in.fitness.Reach, lease.ReachUnknown)
		in.fitness.Service = min(in.fitness.Service, lease.ServiceNone)
	}
	return in.fitness
}

func readConfig(view decisions.View, state roles.State) lease.Config {
	record, _, _ := roles.Read[roles.VIP](view, roles.KeyVIP) // Reconcile reports the error
	masters := state.Masters()
	slices.Sort(masters)
	return lease.Config{VIP: record.Value, Version: record.Index, Candidates: masters}
}

// isParticipant reports whether a node is a master or a voter.
func (c *Controller) isParticipant(id roles.NodeID) bool {
	view, state, _ := c.Site.Decisions()
	return state.Roles[id].IsMaster() || slices.Contains(readConfig(view, state).Participants(), id)
}

// apply makes the address agree with the lease, and then sends the node's messages.
func (r *runner) apply(ctx context.Context) {
	now := time.Now()
	l := r.node.Lease()
	reachable := r.node.Reachable(now)
	if reachable > r.reachable { // clients on the other side of a partition have missed the announcements
		r.address.reannounce()
	}
	r.reachable = reachable
	err := r.address.sync(ctx, r.currentInputs().target, l)
	messages := r.node.TakeMessages()
	if err == nil { // a release or a grant tells the others that the address is gone
		for _, e := range messages {
			r.transport.send(e)
		}
		err = r.address.err
	}

	o := outcome{isHolder: l.IsHeld(), hasRelief: r.node.HasRelief(now), rival: r.address.rival.String()}
	if r.address.assigned {
		o.assigned = r.address.address
	}
	if err != nil {
		o.failure = err.Error()
	} else if r.node.IsSettled() {
		o.settled = r.config.Version
	}
	r.publish(o)
}

// problem returns why the holder of the lease does not serve the address, or serves it badly. linkErr is why it has no
// usable link.
func (o outcome) problem(address netip.Addr, linkErr error) condition.Condition {
	switch {
	case !o.isHolder:
	case linkErr != nil:
		return condition.VIPUnusable.New("address", address, "error", linkErr)
	case o.failure != "":
		return condition.VIPUnusable.New("address", address, "error", o.failure)
	case o.rival != "" && o.assigned.IsValid():
		return condition.VIPShared.New("address", address, "mac", o.rival)
	case o.rival != "":
		return condition.VIPInUse.New("address", address, "mac", o.rival)
	}
	return condition.Condition{}
}
