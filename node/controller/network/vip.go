package network

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

const (
	// The VIP is announced with each of the first vipAnnouncements renewals, in case one is lost, and then every
	// vipAnnounceInterval, to refresh the tables of switches.
	vipAnnouncements    = 3
	vipAnnounceInterval = time.Minute
	// vipRenewSlack allows a slightly early renewal, so that it is not delayed by a whole period.
	vipRenewSlack = 500 * time.Millisecond
	// vipPeriod is how soon a failed renewal is retried, and an expired lease granted again.
	vipPeriod = time.Second
	// vipSyncTimeout abandons a renewal that was sent to a lost coordinator.
	vipSyncTimeout = 2 * time.Second
)

// VIPLedger confirms which node holds the VIP; *ledger.Ledger implements it.
type VIPLedger interface {
	View() decisions.View
	IsCoordinator() bool
	Sync(ctx context.Context) error // returns once View holds all entries that were committed before the call
	LastRemoteSync(ctx context.Context) (time.Time, error)
}

// VIPSite supplies the state of the site; *site.Watcher implements it.
type VIPSite interface {
	controller.SnapshotSource
	// Decisions never waits for the disk, so that the lease is renewed even while the disk hangs.
	Decisions() (decisions.View, roles.State, error)
}

// VIP assigns the site's virtual IP to this node exactly while the ledger names it as the holder. On the coordinator,
// it also chooses the holder.
type VIP struct {
	controller.Env

	Self roles.NodeID
	Raft VIPLedger
	Site VIPSite
	// Interface is the link for the address. If it is empty, the link whose network contains the address is used.
	Interface string

	// address is the VIP that is assigned to link, or zero while this node does not hold the VIP. fence identifies the
	// grant, and leaseStart is when its lease began.
	address    netip.Addr
	link       string
	fence      uint64
	leaseStart time.Time

	announced     int
	lastAnnounced time.Time

	// renewedBy is a time after which the revoked grant that revokedFence identifies cannot have been renewed.
	renewedBy    time.Time
	revokedFence uint64
	// unreadySince records when the coordinator first saw each master unready.
	unreadySince map[roles.NodeID]time.Time
}

// Info implements [controller.Controller].
func (*VIP) Info() controller.Info {
	return controller.Info{
		Name: "vip", Scope: controller.Member, Period: vipPeriod, Input: controller.NoSnapshot,
		MinInterval: controller.Debounce, // during a handover, no node has the address for two runs
		Description: "Serves the site's virtual IP while the node has the lease. On the coordinator, also " +
			"grants the lease.",
	}
}

// Reconcile implements [controller.Controller].
func (v *VIP) Reconcile(ctx context.Context, _ *site.Snapshot) (condition.List, error) {
	view, state, err := v.Site.Decisions()
	if err != nil {
		return nil, err
	}
	record, granted, err := roles.Read[roles.VIP](view, roles.KeyVIP)
	unused := !granted && !state.Policy.VIP.IsValid()
	if err != nil || unused {
		return nil, err
	}
	v.observeRevocation(ctx, record.Value)
	conditions, err := v.renew(ctx, state.Policy.VIP)
	if !v.Raft.IsCoordinator() {
		v.unreadySince = nil
		return conditions, err
	}
	pending, grantErr := v.grant(ctx)
	return append(conditions, pending...), errors.Join(err, grantErr)
}

// observeRevocation bounds the last renewal of a revoked lease. No renewal succeeds after the revocation, and the
// coordinator knows when another node last tried.
func (v *VIP) observeRevocation(ctx context.Context, r roles.VIP) {
	if r.Status != roles.VIPRevoked || v.revokedFence == r.Fence {
		return
	}
	v.revokedFence, v.renewedBy = r.Fence, time.Now()
	if r.Holder == v.Self || !v.Raft.IsCoordinator() {
		return
	}
	if last, err := v.Raft.LastRemoteSync(ctx); err == nil && last.Before(v.renewedBy) {
		v.renewedBy = last
	}
}

// renew renews the address on this node, or removes it.
func (v *VIP) renew(ctx context.Context, address netip.Addr) (condition.List, error) {
	if v.address.IsValid() && v.address != address {
		if err := v.drop("the site's virtual IP changed"); err != nil {
			return nil, err
		}
	}
	record, isHolder := v.isHolder()
	if !isHolder || !address.IsValid() {
		if err := v.drop("this node no longer holds the lease"); err != nil {
			return nil, err
		}
		return nil, v.release(ctx, address, record)
	}
	if v.fence != record.Value.Fence || time.Since(v.leaseStart) >= planner.VIPRenewInterval-vipRenewSlack {
		// Count the lease from before the Sync: its result proves only that this node held the VIP at that moment.
		start := time.Now()
		ctx, cancel := context.WithTimeout(ctx, vipSyncTimeout)
		defer cancel()
		if err := v.Raft.Sync(ctx); err != nil {
			if planner.VIPLifetime(0, time.Since(v.leaseStart)) == 0 {
				err = errors.Join(err, v.drop("the lease cannot be confirmed by a quorum"))
			}
			return condition.VIPUnconfirmed.New("address", address, "error", err).List(), nil
		}
		latest, still := v.isHolder()
		if !still || latest.Value.Fence != record.Value.Fence {
			v.Changed()
			return nil, v.drop("this node no longer holds the lease")
		}
		v.fence, v.leaseStart = record.Value.Fence, start
		if err := v.assign(address); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// isHolder reports whether the local ledger names this node as the holder.
func (v *VIP) isHolder() (roles.Record[roles.VIP], bool) {
	record, granted, err := roles.Read[roles.VIP](v.Raft.View(), roles.KeyVIP)
	held := record.Value.Status == roles.VIPHeld && record.Value.Holder == v.Self
	return record, err == nil && granted && held
}

// assign adds the address to its link for the remainder of the lease.
func (v *VIP) assign(address netip.Addr) error {
	link, err := iface.FindLiveLink(v.Interface, address)
	if err != nil {
		return errors.Join(err, v.drop("no usable network interface"))
	}
	if v.address.IsValid() && v.link != link {
		if err := v.drop("its subnet moved to another interface"); err != nil {
			return err
		}
	}
	seconds := planner.VIPLifetime(0, time.Since(v.leaseStart))
	if seconds == 0 {
		return v.drop("the lease expired")
	}
	if err := iface.AddVIP(link, address, seconds); err != nil {
		return err
	}
	// If the process was frozen just before AddVIP, another node may hold the address by now. In that case, remove it
	// again without announcing it.
	fresh := !v.address.IsValid()
	v.address, v.link = address, link
	if planner.VIPLifetime(0, time.Since(v.leaseStart)) == 0 {
		return v.drop("the lease expired")
	}
	if fresh {
		v.announced = 0
		v.Log.Info("acquired the virtual IP", "address", address, "interface", link)
		v.Event("vip", "this node acquired the virtual IP", fmt.Sprintf("%s on %s, lease %d", address, link, v.fence))
	}
	if v.announced < vipAnnouncements || time.Since(v.lastAnnounced) >= vipAnnounceInterval {
		v.announced, v.lastAnnounced = v.announced+1, time.Now()
		return iface.Announce(link, address)
	}
	return nil
}

// drop removes the address. An address that an earlier agent process added is left to expire in the kernel.
func (v *VIP) drop(reason string) error {
	if !v.address.IsValid() {
		return nil
	}
	if err := iface.RemoveVIP(v.address); err != nil {
		return err
	}
	v.Log.Info("released the virtual IP", "address", v.address, "reason", reason)
	v.Event("vip", "this node released the virtual IP", v.address.String()+": "+reason)
	v.address, v.link, v.leaseStart = netip.Addr{}, "", time.Time{}
	return nil
}

// release commits that this node has removed a revoked address, so that the next holder need not wait for the lease to
// expire.
func (v *VIP) release(ctx context.Context, address netip.Addr, record roles.Record[roles.VIP]) error {
	if record.Value.Status != roles.VIPRevoked || record.Value.Holder != v.Self {
		return nil
	}
	// A previous agent may have added the address, in which case v.address is unset.
	if address.IsValid() {
		if err := iface.RemoveVIP(address); err != nil {
			return err
		}
	}
	record.Value.Status = roles.VIPReleased
	return v.propose(ctx, record)
}

// grant selects the holder of the address. It runs on the coordinator.
func (v *VIP) grant(ctx context.Context) (condition.List, error) {
	s, err := v.Site.Snapshot()
	if err != nil {
		return nil, err
	}
	record, granted, err := roles.Read[roles.VIP](s.View, roles.KeyVIP)
	if err != nil {
		return nil, err
	}
	v.observeRevocation(ctx, record.Value)
	if !s.IsCoordinator() {
		v.unreadySince = nil
		return nil, nil
	}
	in := planner.VIPInput{Input: s.Input(time.Now()), Candidates: v.eligibility(s)}
	if granted {
		in.VIP = &record.Value
		if v.revokedFence == record.Value.Fence && !v.renewedBy.IsZero() {
			in.UnrenewedFor = time.Since(v.renewedBy)
		}
	}
	next, conditions := planner.NextVIP(in)
	if next == nil {
		return conditions, nil
	}
	record.Value = *next
	if err := v.propose(ctx, record); err != nil {
		return conditions, err
	}
	v.Event("vip", fmt.Sprintf("the lease on virtual IP %s is now %s", s.State.Policy.VIP, next.Status),
		fmt.Sprintf("holder %s, lease %d", v.NodeName(next.Holder), next.Fence))
	return conditions, nil
}

// eligibility returns each master's ability to hold the address, from its facts.
func (v *VIP) eligibility(s *site.Snapshot) map[roles.NodeID]planner.VIPCandidate {
	if v.unreadySince == nil {
		v.unreadySince = map[roles.NodeID]time.Time{}
	}
	all := map[roles.NodeID]planner.VIPCandidate{}
	for _, id := range s.State.Masters() {
		able, ok := vipCandidate(s, id)
		if !ok {
			continue
		}
		switch since, unready := v.unreadySince[id]; {
		case able.Ready:
			delete(v.unreadySince, id)
		case unready:
			able.UnreadyFor = time.Since(since)
		default:
			v.unreadySince[id] = time.Now()
		}
		all[id] = able
	}
	return all
}

// vipCandidate describes a master, or returns false if its facts are unknown.
func vipCandidate(s *site.Snapshot, id roles.NodeID) (planner.VIPCandidate, bool) {
	facts, ok := s.Facts(id)
	_, restarts := s.RolloutState.Leases[string(id)]
	return planner.VIPCandidate{
		HasInterface: facts.HasVIPInterface, Serving: facts.Kubernetes.Serving, Ready: facts.Ready,
		Leaving: restarts || s.State.Replacement.Stops(id),
	}, ok
}

// IsHandingOver reports whether this node has the address or had it last, and another master can take it. The
// coordinator moves it away from a node with a restart lease.
func (v *VIP) IsHandingOver(s *site.Snapshot) bool {
	record, _, err := roles.Read[roles.VIP](s.View, roles.KeyVIP)
	if err != nil || record.Value.Holder != s.Self || !s.State.Policy.VIP.IsValid() {
		return false
	}
	self, _ := vipCandidate(s, s.Self)
	return slices.ContainsFunc(s.State.Masters(), func(id roles.NodeID) bool {
		_, alive := s.LiveFacts(id)
		other, _ := vipCandidate(s, id)
		return id != s.Self && alive && other.CanRelieve(self)
	})
}

// propose commits the record, unless it has changed since it was read.
func (v *VIP) propose(ctx context.Context, record roles.Record[roles.VIP]) error {
	if _, err := site.Commit(ctx, v.Ledger, roles.KeyVIP, record, decisions.Txn{}); err != nil {
		return fmt.Errorf("update the virtual IP lease: %w", err)
	}
	return nil
}
