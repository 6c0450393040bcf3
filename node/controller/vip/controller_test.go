package vip

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	lease "github.com/muster-edge/muster/roles/vip"
)

var (
	address = netip.MustParseAddr("192.0.2.100")
	printer = net.HardwareAddr{2, 0, 0, 0, 0, 9}
)

// fakeKernel has one link, eth0.
type fakeKernel struct {
	mu sync.Mutex
	kernelState
}

type kernelState struct {
	linkErr   error
	unplugged bool
	losses    uint64
	rival     net.HardwareAddr
	reach     lease.Reach
	stall     time.Duration // of Assign, before it has found the link

	address       netip.Addr
	seconds       int
	probes        int
	checks        int
	announcements int
}

func (k *fakeKernel) with(change func(*kernelState)) kernelState {
	k.mu.Lock()
	defer k.mu.Unlock()
	change(&k.kernelState)
	return k.kernelState
}

func (k *fakeKernel) state() kernelState { return k.with(func(*kernelState) {}) }

func (k *fakeKernel) FindLink(netip.Addr) (string, error) {
	if err := k.state().linkErr; err != nil {
		return "", err
	}
	return "eth0", nil
}

func (k *fakeKernel) Carrier(string) (bool, uint64) { return !k.state().unplugged, k.state().losses }

func (k *fakeKernel) Reach(context.Context, string, []netip.Addr) lease.Reach {
	return max(lease.ReachUnknown, k.with(func(s *kernelState) { s.checks++ }).reach)
}

func (k *fakeKernel) Probe(context.Context, string, netip.Addr) (net.HardwareAddr, error) {
	time.Sleep(lease.ProbeDuration)
	return k.with(func(s *kernelState) { s.probes++ }).rival, nil
}

func (k *fakeKernel) Assign(_ string, address netip.Addr, lifetime func() int) error {
	time.Sleep(k.state().stall)
	if seconds := lifetime(); seconds > 0 {
		k.with(func(s *kernelState) { s.address, s.seconds = address, seconds })
	}
	return nil
}

func (k *fakeKernel) Announce(string, netip.Addr) error {
	k.with(func(s *kernelState) { s.announcements++ })
	return nil
}

func (k *fakeKernel) Remove(netip.Addr) error {
	k.with(func(s *kernelState) { s.address, s.seconds = netip.Addr{}, 0 })
	return nil
}

func (k *fakeKernel) Inherited() (netip.Addr, error) {
	if s := k.state(); s.seconds == iface.Permanent {
		return s.address, nil
	}
	return netip.Addr{}, nil
}

// offlineMesh reaches no peer.
type offlineMesh struct{}

func (offlineMesh) Handle(protocol.ID, p2p.Access, func(network.Stream)) {}
func (offlineMesh) RemoveHandler(protocol.ID)                            {}

func (offlineMesh) Open(context.Context, peer.ID, protocol.ID) (network.Stream, error) {
	return nil, errors.New("not connected")
}

// fakeWitness grants every request while the cable is plugged in.
type fakeWitness struct{ kernel *fakeKernel }

func (w fakeWitness) AskForVIP(_ context.Context, _ int, m lease.Message) (lease.Message, error) {
	if w.kernel.state().unplugged {
		return lease.Message{}, errors.New("unreachable")
	}
	return lease.Message{Kind: lease.Reply, Version: m.Version, Round: m.Round, Granted: true}, nil
}

type fakeReplica struct {
	Yielded, TiebreakerVotes bool
}

func (r *fakeReplica) Status() ledger.Status {
	return ledger.Status{Yielded: r.Yielded, TiebreakerVotes: r.TiebreakerVotes}
}

// rig runs the controller of a site's only master, which is its coordinator.
type rig struct {
	*controllertest.SingleNodeSite
	t          *testing.T
	kernel     *fakeKernel
	replica    fakeReplica
	controller *Controller
	stop       func()
	// voters replace the ledger's if they are set.
	voters []peer.ID
}

func withRig(t *testing.T, test func(t *testing.T, r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{SingleNodeSite: controllertest.NewSingleNodeSite(t), t: t, kernel: &fakeKernel{}}
		r.setAddress(address.String())
		r.start()
		defer func() { r.stop() }()
		test(t, r)
	})
}

func (r *rig) start() {
	c := &Controller{
		Env: controllertest.Env(r.Ledger), Self: r.Self, Site: r.Watch, Mesh: offlineMesh{}, Kernel: r.kernel,
		Witness: fakeWitness{r.kernel}, Replica: &r.replica,
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { c.Run(ctx) })
	r.controller, r.stop = c, func() { cancel(); running.Wait() }
}

func (r *rig) setAddress(text string) {
	txn, err := member.PolicyTxn(r.Ledger.View(), map[string]any{"vip": text})
	require.NoError(r.t, err)
	_, err = r.Ledger.Propose(r.t.Context(), txn)
	require.NoError(r.t, err)
}

// run reconciles every second, and returns the codes of the last conditions.
func (r *rig) run(duration time.Duration) (codes []condition.Code) {
	r.t.Helper()
	for ; duration > 0; duration -= time.Second {
		s := *r.Snapshot()
		if r.voters != nil {
			s.Voters = r.voters
		}
		result, err := r.controller.Reconcile(r.t.Context(), &s)
		require.NoError(r.t, err)
		r.Publish(r.controller.ReportFacts)
		codes = nil
		for _, c := range result.Conditions {
			codes = append(codes, c.Code)
		}
		time.Sleep(time.Second)
	}
	return codes
}

func (r *rig) record() roles.VIP {
	record, _, err := roles.Read[roles.VIP](r.Ledger.View(), roles.KeyVIP)
	require.NoError(r.t, err)
	return record.Value
}

const settle = 8 * time.Second

func TestController_SoleMasterKeepsAddressAcrossAgentRestart(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		require.Empty(t, r.run(settle))
		want := kernelState{address: address, seconds: iface.Permanent, probes: 1, announcements: announcements}
		require.Equal(t, want, r.kernel.state())
		require.Equal(t, r.Self, Holder(r.Snapshot()))

		r.stop()
		r.start()
		for range 5 {
			require.Equal(t, address, r.kernel.state().address)
			r.run(time.Second)
		}
	})
}

func TestController_FollowsPolicy(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.run(settle)
		r.stop()
		r.setAddress(address.Next().String())
		r.start()
		r.run(time.Second)
		require.Zero(t, r.kernel.state().address, "the previous agent's address")
		r.run(settle)
		require.Equal(t, address.Next(), r.kernel.state().address)

		r.setAddress("")
		require.Empty(t, r.run(time.Minute))
		require.Zero(t, r.kernel.state().address)
		require.Zero(t, r.record())
	})
}

func TestController_NeverTakesAddressFromAnotherDevice(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.kernel.with(func(s *kernelState) { s.rival = printer })
		require.Equal(t, []condition.Code{condition.VIPInUse}, r.run(time.Minute))
		require.Zero(t, r.kernel.state().address)
		require.Zero(t, r.kernel.state().announcements)

		r.kernel.with(func(s *kernelState) { s.rival = nil })
		require.Empty(t, r.run(settle))
		require.Equal(t, address, r.kernel.state().address)

		r.kernel.with(func(s *kernelState) { s.rival = printer })
		require.Equal(t, []condition.Code{condition.VIPShared}, r.run(refreshInterval+settle))
		require.Equal(t, address, r.kernel.state().address)
	})
}

func TestController_SoleMasterYieldsToRecovery(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.run(settle)
		// The site recovers on another node while this one is unplugged.
		before := r.kernel.with(func(s *kernelState) { s.losses, s.rival = 1, printer })
		require.Equal(t, []condition.Code{condition.VIPInUse}, r.run(settle))
		require.Zero(t, r.kernel.state().address)
		require.Equal(t, before.announcements, r.kernel.state().announcements)

		r.kernel.with(func(s *kernelState) { s.rival = nil })
		r.run(settle)
		require.Equal(t, address, r.kernel.state().address)
		r.replica.Yielded = true
		r.run(settle)
		require.Zero(t, r.kernel.state().address)
	})
}

func TestController_ReportsUnusableLink(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.kernel.with(func(s *kernelState) { s.linkErr = iface.ErrOwnAddress })
		require.Equal(t, []condition.Code{condition.VIPUnusable}, r.run(settle))
		require.Zero(t, r.kernel.state().address)

		r.kernel.with(func(s *kernelState) { s.linkErr = nil })
		require.Empty(t, r.run(settle))
		for range 3 {
			before := r.kernel.with(func(s *kernelState) { s.unplugged, s.losses = true, s.losses+1 })
			require.Contains(t, r.run(3*time.Second), condition.VIPUnusable)
			r.kernel.with(func(s *kernelState) { s.unplugged = false })
			r.run(3 * time.Second)
			require.Greater(t, r.kernel.state().announcements, before.announcements)
		}
		require.Equal(t, []condition.Code{condition.LinkFlapping}, r.run(time.Second))
		require.Empty(t, r.run(flapWindow))
	})
}

// lanRig reconciles the first of two masters, without running its lease.
type lanRig struct {
	*controllertest.LANSite
	t          *testing.T
	kernel     *fakeKernel
	controller *Controller
}

func withLANRig(t *testing.T, test func(t *testing.T, r *lanRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &lanRig{LANSite: controllertest.NewLANSite(t), t: t, kernel: &fakeKernel{}}
		r.controller = &Controller{Env: controllertest.Env(r), Self: r.ID("m1"), Kernel: r.kernel, Replica: &fakeReplica{}}
		r.kernel.reach = lease.ReachRouter
		test(t, r)
	})
}

// run reconciles every second, while the best evidence in the masters' facts is best. It returns the last fitness, and
// whether the controller ever reported that the LAN does not reach it.
func (r *lanRig) run(duration time.Duration, best lease.Reach) (_ lease.Fitness, isReported bool) {
	r.Publish("m1", site.Facts{VIP: site.VIPFacts{Reach: best}}) // only this node is online in its snapshot
	s := r.snapshot()
	for ; duration > 0; duration -= time.Second {
		result, err := r.controller.Reconcile(r.t.Context(), s)
		require.NoError(r.t, err)
		require.Positive(r.t, result.Next)
		require.Less(r.t, result.Next, maxInputAge, "the inputs of a candidate must not become stale")
		for _, c := range result.Conditions {
			isReported = isReported || c.Code == condition.LANUnreachable
		}
		time.Sleep(time.Second)
	}
	return r.controller.currentInputs().fitness, isReported
}

func (r *lanRig) snapshot() *site.Snapshot {
	s := *r.SnapshotOf("m1")
	s.State.Policy.VIP = address
	return &s
}

func TestController_ReportsLANOnlyIfAnotherMasterHasBetterEvidence(t *testing.T) {
	withLANRig(t, func(t *testing.T, r *lanRig) {
		fitness, isReported := r.run(time.Minute, lease.ReachRouter)
		require.Equal(t, lease.ReachRouter, fitness.Reach)
		require.False(t, isReported)
		require.LessOrEqual(t, r.kernel.checks, 15, "checks in a minute")

		r.kernel.reach = lease.ReachNeighbour
		_, isReported = r.run(12*time.Second, lease.ReachRouter)
		require.False(t, isReported, "the others have not noticed yet that the router is down")
		fitness, isReported = r.run(time.Minute, lease.ReachNeighbour)
		require.Equal(t, lease.ReachNeighbour, fitness.Reach)
		require.False(t, isReported)

		_, isReported = r.run(20*time.Second, lease.ReachRouter)
		require.True(t, isReported)
		var facts site.Facts
		r.controller.ReportFacts(&facts)
		require.Equal(t, lease.ReachNeighbour, facts.VIP.Reach)

		r.kernel.reach = lease.ReachRouter
		r.run(checkInterval, lease.ReachRouter)
		_, isReported = r.run(time.Minute, lease.ReachRouter)
		require.False(t, isReported)
	})
}

func TestController_FlappingLinkHasNoEvidence(t *testing.T) {
	withLANRig(t, func(t *testing.T, r *lanRig) {
		r.run(settle, lease.ReachRouter)
		for i := range flapCount {
			r.kernel.losses++
			fitness, _ := r.run(30*time.Second, lease.ReachRouter)
			isFlapping := i == flapCount-1
			require.Equal(t, isFlapping, fitness.Reach == lease.ReachUnknown)
			result, err := r.controller.Reconcile(t.Context(), r.snapshot())
			require.NoError(t, err)
			require.Equal(t, isFlapping, result.Conditions.Has(condition.LinkFlapping))
		}
		fitness, _ := r.run(flapWindow, lease.ReachRouter)
		require.Equal(t, lease.ReachRouter, fitness.Reach)

		time.Sleep(maxInputAge)
		require.Equal(t, lease.ReachUnknown, r.controller.currentInputs().currentFitness(nil).Reach, "evidence expires")
	})
}

// addSecondMaster makes an offline master and a witness the other voters.
func (r *rig) addSecondMaster() {
	self, err := site.PeerOf(r.Self)
	require.NoError(r.t, err)
	r.voters = []peer.ID{self, controllertest.NewIdentity(r.t).ID()}
	record := roles.Record[roles.Tiebreaker]{Value: roles.Tiebreaker{N: 1, Witness: "192.0.2.9:4849"}}
	_, err = site.Commit(r.t.Context(), r.Ledger, roles.KeyTiebreaker, record, site.IfUnchanged(r.Ledger.View()))
	require.NoError(r.t, err)
	r.replica.TiebreakerVotes = true
}

func TestController_HoldsAddressOnlyWithMajority(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.run(settle)
		r.addSecondMaster()
		require.Empty(t, r.run(4*time.Second))
		require.Len(t, r.record().Voters, 3, "the holder completes the change")
		require.Equal(t, 1, r.kernel.state().probes, "it keeps the address meanwhile")
		require.Equal(t, 2, r.kernel.state().seconds)

		r.kernel.with(func(s *kernelState) { s.unplugged = true })
		time.Sleep(lease.LeaseDuration + time.Millisecond)
		require.Zero(t, r.kernel.state().address)
		require.Equal(t, []condition.Code{condition.VIPWithoutMajority}, r.run(downReportDelay+settle))

		r.kernel.with(func(s *kernelState) { s.unplugged = false })
		require.Empty(t, r.run(settle))
		r.stop()
		require.Zero(t, r.kernel.state().address, "only a sole voter keeps it without an agent")
	})
}

func TestController_ReplacesLostMajorityOnlyOnceItIsRemoved(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		lost := controllertest.NewIdentity(t).ID()
		r.voters = []peer.ID{lost}
		r.run(settle)
		r.voters = nil
		require.Equal(t, []condition.Code{condition.VIPWithoutMajority}, r.run(10*changeTimeout))
		require.Zero(t, r.kernel.state().address, "the old voter may be running")

		_, err := site.Commit(t.Context(), r.Ledger, roles.RemovedKey(site.NodeID(lost)), roles.Record[roles.Removed]{}, decisions.Txn{})
		require.NoError(t, err)
		r.run(changeTimeout - time.Second)
		require.Zero(t, r.kernel.state().address, "its last lease may not have expired")
		r.run(settle)
		require.Equal(t, roles.VIP{Voters: []roles.NodeID{r.Self}}, r.record())
		require.Equal(t, address, r.kernel.state().address)
	})
}

// No master holds the lease, so none completes the change.
func TestController_CompletesChangeThatOldVotersHaveStored(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.run(settle)
		r.stop()
		r.addSecondMaster()
		r.run(changeTimeout)
		require.Len(t, r.record().Voters, 1)
		r.run(settle)
		require.Len(t, r.record().Voters, 3)
	})
}

func TestMayGrantOutdatedLease_CountsVotersWithoutEvidence(t *testing.T) {
	s := controllertest.NewLANSite(t)
	const version = 7
	report := func(name string, version uint64) roles.NodeID {
		id := s.Join(name, roles.Worker)
		s.Publish(name, site.Facts{VIP: site.VIPFacts{Version: version}})
		return id
	}
	informed, alsoInformed, behind := report("a", version), report("b", version), report("c", version-1)
	silent, removed, revoked, w := s.Join("d", roles.Worker), s.ID("e"), s.ID("f"), roles.WitnessVoter(1)
	s.Put(roles.RemovedKey(removed), roles.Removed{})
	s.Put(roles.RevokedKey(revoked), roles.Revoked{})
	type ids = []roles.NodeID
	for name, test := range map[string]struct {
		voters       ids
		isSolo, want bool
	}{
		"two of three have missed it":          {ids{informed, behind, silent}, false, true},
		"one of three has missed it":           {ids{informed, alsoInformed, silent}, false, false},
		"one of two has missed it":             {ids{informed, silent}, false, false},
		"the sole voter has missed it":         {ids{silent}, false, true},
		"one of the two was removed":           {ids{informed, behind, removed}, false, false},
		"one of the two was revoked":           {ids{informed, behind, revoked}, false, false},
		"the witness may serve the other":      {ids{informed, behind, w}, false, true},
		"the witness serves only this master":  {ids{informed, behind, w}, true, false},
		"two masters need no witness to grant": {ids{informed, behind, silent}, true, true},
	} {
		record := roles.Record[roles.VIP]{Index: version, Value: roles.VIP{Voters: test.voters}}
		require.Equal(t, test.want, mayGrantOutdatedLease(s.SnapshotOf("m1"), record, ledger.Status{Solo: test.isSolo}), name)
	}
}

func TestWantedVoters_FollowLedgerQuorum(t *testing.T) {
	s := controllertest.NewLANSite(t)
	a, b, c, w := s.ID("m1"), s.ID("m2"), s.ID("m3"), roles.WitnessVoter(1)
	type ids = []roles.NodeID
	for name, test := range map[string]struct {
		ledger                    ids
		tiebreakerVotes, retiring bool
		want                      ids
	}{
		"two with a tiebreaker":             {ids{a, b}, true, false, ids{a, b, w}},
		"the ledger does not count it yet":  {ids{a, b}, false, false, ids{a, b}},
		"before the second master votes":    {ids{a}, true, false, ids{a}},
		"a third master votes":              {ids{a, b, c}, true, false, ids{a, b, c}},
		"it retires while one is offline":   {ids{a, b}, true, true, ids{a, b, w}},
		"it retires while both are running": {ids{a, a}, true, true, ids{a, a}}, // only this node is online
	} {
		s.Put(roles.KeyTiebreaker, roles.Tiebreaker{N: 1, Witness: "witness1-x@192.0.2.9:443", Retiring: test.retiring})
		s.Publish("m1", site.Facts{})
		snapshot := *s.SnapshotOf("m1")
		var err error
		snapshot.Voters, err = site.PeersOf(test.ledger)
		require.NoError(t, err)
		require.ElementsMatch(t, test.want, wantedVoters(&snapshot, ledger.Status{TiebreakerVotes: test.tiebreakerVotes}), name)
	}
}

func TestInputs_ExpireWhileReconcileIsBlocked(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.run(settle)
		require.Equal(t, lease.ServiceApplications, r.controller.currentInputs().currentFitness(nil).Service)
		time.Sleep(maxInputAge)
		require.Equal(t, lease.ServiceNone, r.controller.currentInputs().currentFitness(nil).Service)
	})
}

func TestFitness_MasterThatShutsDownIsLeaving(t *testing.T) {
	s := controllertest.NewSingleNodeSite(t)
	require.False(t, fitnessOf(s.Snapshot()).Leaving)
	s.Publish(func(f *site.Facts) { f.ShutDown = true })
	require.True(t, fitnessOf(s.Snapshot()).Leaving)
}
