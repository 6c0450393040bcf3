package vip

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	lease "github.com/muster-edge/muster/roles/vip"
)

const (
	// observeInterval is the time between two runs on a master that may hold the address. It must be well below
	// maxInputAge. pollInterval replaces it while a failover may be needed or in progress.
	observeInterval = 5 * time.Second
	pollInterval    = time.Second
	// downReportDelay is how long no master may have the address before that is reported. It outlasts a failover, and
	// the gossip that tells the other nodes of it.
	downReportDelay = 10 * time.Second
	// changeTimeout is how long the coordinator waits for a holder to complete a change of the voters, once no lease
	// can be granted under an older version. It outlasts any such lease.
	changeTimeout = 15 * time.Second
)

// Site supplies the ledger; *site.Watcher implements it.
type Site interface {
	// Decisions never waits for the disk, so that the lease is renewed even while the disk hangs.
	Decisions() (decisions.View, roles.State, error)
}

// Replica is this node's part in the ledger; *ledger.Ledger implements it.
type Replica interface {
	Status() ledger.Status
}

// Controller keeps the site's virtual IP on one master, which leases it from a majority of the masters. It needs both
// Reconcile and [Controller.Run] to be called, on every node: a former master must release the address and may still vote.
type Controller struct {
	controller.Env

	Self    roles.NodeID
	Site    Site
	Replica Replica
	Mesh    Mesh
	Witness Witness
	Kernel  Kernel
	// Label identifies the site and its generation.
	Label string

	// Only Reconcile uses these fields.
	monitor   linkMonitor
	assigned  netip.Addr // at the last event
	downSince time.Time  // zero while a master has the address, or has a reason not to
	change    voterChange

	mu            sync.Mutex
	inputs        inputs
	inputsChanged chan struct{}
	outcome       outcome
	facts         site.VIPFacts
}

// voterChange is a change of the voters whose changeTimeout is running.
type voterChange struct {
	version uint64
	since   time.Time
}

func isCandidate(s *site.Snapshot) bool {
	return s.State.Policy.VIP.IsValid() && s.IsMaster()
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	address := s.State.Policy.VIP
	in := inputs{observedAt: time.Now()}
	var linkErr error
	if isCandidate(s) {
		in.target, linkErr = c.monitor.observe(c.Kernel, address)
		in.fitness = fitnessOf(s)
		if linkErr == nil {
			in.fitness.Reach = c.monitor.checkReach(ctx, c.Kernel, s)
		}
		own, _ := s.Facts(s.Self)
		replica := c.Replica.Status()
		in.abstains = own.Conflict || replica.Yielded
		if replica.IsDiskHung {
			in.fitness.Service = min(in.fitness.Service, lease.ServiceNone)
		}
	}
	o := c.exchange(in)
	c.recordMove(o.assigned)
	facts := site.VIPFacts{Assigned: o.assigned.IsValid(), Reach: in.fitness.Reach, Problem: o.problem(address, linkErr)}
	record, _, err := roles.Read[roles.VIP](s.View, roles.KeyVIP)
	if slices.Contains(record.Value.Voters, s.Self) {
		facts.Version = record.Index
	}
	c.setFacts(facts)
	if err != nil {
		return controller.Result{Next: observeInterval}, err
	}
	conditions := c.check(s)
	if isCandidate(s) && c.monitor.isFlapping() {
		conditions = append(conditions, condition.LinkFlapping.New(
			"link", c.monitor.link, "count", len(c.monitor.lostAt), "duration", flapWindow))
	}
	if isCandidate(s) && c.monitor.worseChecks > maxWorseChecks {
		conditions = append(conditions, condition.LANUnreachable.New("link", c.monitor.link))
	}
	// The holder watches its link closely if another master could do better, and so does a master that lacks one.
	watchesLink := linkErr != nil || (o.isHolder && len(s.State.Masters()) > 1)
	result := controller.Result{Conditions: conditions}
	err = c.updateVoters(ctx, s, record, o)
	switch {
	case err != nil:
		result.Next = observeInterval // limits the backoff
	case watchesLink || !c.downSince.IsZero():
		result.Next = pollInterval
	case isCandidate(s) || len(conditions) > 0:
		result.Next = observeInterval
	}
	return result, err
}

func fitnessOf(s *site.Snapshot) lease.Fitness {
	_, restarts := s.RolloutState.Leases[string(s.Self)]
	own, _ := s.Facts(s.Self)
	f := lease.Fitness{Service: lease.ServiceNone, Leaving: restarts || own.ShutDown || s.State.Replacement.Stops(s.Self)}
	switch {
	case own.Ready:
		f.Service = lease.ServiceApplications
	case own.Kubernetes.Serving:
		f.Service = lease.ServiceAPI
	}
	return f
}

// check returns [Problem], unless a failover may be in progress.
func (c *Controller) check(s *site.Snapshot) condition.List {
	problem := Problem(s)
	if problem.Code != condition.VIPWithoutMajority {
		c.downSince = time.Time{}
		return problem.List()
	}
	if c.downSince.IsZero() {
		c.downSince = time.Now()
	}
	if time.Since(c.downSince) < downReportDelay {
		return nil
	}
	return problem.List()
}

// Problem returns why the address is down, from the masters' facts, so that every node can tell.
func Problem(s *site.Snapshot) condition.Condition {
	for _, id := range s.State.Masters() {
		if f, online := s.LiveFacts(id); online && !f.VIP.Problem.IsZero() {
			return f.VIP.Problem.About(string(id))
		}
	}
	if !s.State.Policy.VIP.IsValid() || Holder(s) != "" {
		return condition.Condition{}
	}
	record, _, _ := roles.Read[roles.VIP](s.View, roles.KeyVIP) // the controller reports the error
	return condition.VIPWithoutMajority.New("address", s.State.Policy.VIP, "voters", describeVoters(s.State, record.Value))
}

// Holder returns the online master that reports having the address, or "" if there is none.
func Holder(s *site.Snapshot) roles.NodeID {
	for _, id := range s.State.Masters() {
		if f, online := s.LiveFacts(id); online && f.VIP.Assigned {
			return id
		}
	}
	return ""
}

func describeVoters(state roles.State, record roles.VIP) (names []string) {
	voters := record.Voters
	if voters == nil { // the site lost quorum before it recorded them
		voters = state.Masters()
	}
	for _, id := range voters {
		if _, isWitness := roles.ParseWitnessVoter(id); isWitness {
			names = append(names, "the witness")
		} else {
			names = append(names, state.DisplayName(id))
		}
	}
	return names
}

// updateVoters keeps the record's voters in step with the ledger's. The coordinator starts a change, and the holder
// completes it.
func (c *Controller) updateVoters(ctx context.Context, s *site.Snapshot, record roles.Record[roles.VIP], o outcome) error {
	next := record.Value
	switch {
	case next.Next != nil && o.settled == record.Index:
		next = roles.VIP{Voters: next.Next}
	case !s.IsCoordinator():
		c.change = voterChange{}
	case !s.State.Policy.VIP.IsValid() && record.Index > 0:
		_, err := c.Ledger.Propose(ctx, site.IfUnchanged(s.View, roles.KeyVIP).Delete(roles.KeyVIP))
		return err
	case s.State.Policy.VIP.IsValid() && len(s.Voters) > 0:
		next = c.planVoters(s, record)
	}
	if slices.Equal(next.Voters, record.Value.Voters) && slices.Equal(next.Next, record.Value.Next) {
		return nil
	}
	record.Value = next
	if _, err := site.Commit(ctx, c.Ledger, roles.KeyVIP, record, decisions.Txn{}); err != nil {
		return fmt.Errorf("update the voters of the virtual IP: %w", err)
	}
	return nil
}

// planVoters returns the record that the coordinator wants next. It completes a change itself if no holder does.
func (c *Controller) planVoters(s *site.Snapshot, record roles.Record[roles.VIP]) roles.VIP {
	current, replica := record.Value, c.Replica.Status()
	wanted := wantedVoters(s, replica)
	switch {
	case record.Index == 0, slices.Equal(wanted, current.Voters):
		return roles.VIP{Voters: wanted}
	case !slices.Equal(wanted, current.Next), mayGrantOutdatedLease(s, record, replica):
		c.change = voterChange{}
	case c.change.version != record.Index:
		c.change = voterChange{version: record.Index, since: time.Now()}
	case time.Since(c.change.since) >= changeTimeout:
		return roles.VIP{Voters: wanted}
	}
	return roles.VIP{Voters: current.Voters, Next: wanted}
}

// mayGrantOutdatedLease reports whether a majority of the old voters may still grant a lease under an older version
// than the record's. The ledger's quorum does not rule that out, because its voters may have changed several times since.
func mayGrantOutdatedLease(s *site.Snapshot, record roles.Record[roles.VIP], replica ledger.Status) bool {
	refuses := func(id roles.NodeID) bool {
		if _, isWitness := roles.ParseWitnessVoter(id); isWitness {
			return replica.Solo // it then grants nothing to the other master
		}
		f, _ := s.Facts(id)
		return f.VIP.Version == record.Index || roles.HasLeft(s.View, id)
	}
	voters := record.Value.Voters
	return len(slices.DeleteFunc(slices.Clone(voters), refuses)) > len(voters)/2
}

// wantedVoters returns the voters that have a majority exactly when the ledger has quorum.
func wantedVoters(s *site.Snapshot, replica ledger.Status) []roles.NodeID {
	voters := site.NodeIDs(s.Voters)
	isAnyOffline := slices.ContainsFunc(voters, func(id roles.NodeID) bool { return !s.IsOnline(id) })
	t := s.State.Tiebreaker
	breaksTie := len(voters) == 2 && t.IsAssigned() && replica.TiebreakerVotes
	if breaksTie && (!t.HasLeftEtcd() || isAnyOffline) {
		voters = append(voters, roles.WitnessVoter(t.N))
	}
	slices.Sort(voters)
	return voters
}

// recordMove adds an event if this node has acquired or released the address.
func (c *Controller) recordMove(assigned netip.Addr) {
	if assigned == c.assigned {
		return
	}
	if c.assigned.IsValid() {
		c.Log.Info("released the virtual IP", "address", c.assigned)
		c.Event("vip", "this node released the virtual IP", c.assigned.String())
	}
	c.assigned = assigned
	if assigned.IsValid() {
		c.Log.Info("acquired the virtual IP", "address", assigned, "interface", c.monitor.link)
		c.Event("vip", "this node acquired the virtual IP", fmt.Sprintf("%s on %s", assigned, c.monitor.link))
	}
}

// IsHandingOver reports whether a restart of this node should wait, because the address is about to move to another
// master, or its voters are changing. A node that has a restart lease or is shutting down hands the address over
// by itself.
func (c *Controller) IsHandingOver(s *site.Snapshot) bool {
	record, _, _ := roles.Read[roles.VIP](s.View, roles.KeyVIP) // Reconcile reports the error
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.outcome.hasRelief || (record.Value.Next != nil && s.IsMaster())
}

// ReportFacts adds whether this node has the address, and whether the LAN reaches it. These facts are not part of the
// result, because they must not wait for a change of the voters, which can block on the ledger during a failover.
func (c *Controller) ReportFacts(f *site.Facts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f.VIP = c.facts
}

func (c *Controller) setFacts(f site.VIPFacts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	isSameState := f.Assigned == c.facts.Assigned && f.Reach == c.facts.Reach && f.Version == c.facts.Version
	if !isSameState || !f.Problem.Equal(c.facts.Problem) {
		c.facts = f
		c.Changed()
	}
}

// exchange passes inputs to Run, and returns its latest outcome.
func (c *Controller) exchange(in inputs) outcome {
	wake := c.wake()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inputs = in
	select {
	case wake <- struct{}{}:
	default: // already signalled
	}
	return c.outcome
}

// wake returns the channel that tells Run of new inputs.
func (c *Controller) wake() chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inputsChanged == nil {
		c.inputsChanged = make(chan struct{}, 1)
	}
	return c.inputsChanged
}

func (c *Controller) currentInputs() inputs {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inputs
}

// publish passes an outcome to Reconcile.
func (c *Controller) publish(o outcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o != c.outcome {
		c.outcome = o
		c.Changed()
	}
}
