package tiebreaker

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// pairSite has the masters m1, which is the coordinator, and m2. It records the changes of etcd's members.
type pairSite struct {
	*controllertest.LANSite
	t       *testing.T
	witness testWitness
	inRaft  int // the tiebreaker in the ledger's configuration
	changes []string
	ask     func(context.Context, witness.Request) (witness.Response, error) // the ledger's access to the vote
}

type workingDisk struct{}

func (workingDisk) Sync() error { return nil }

func newPairSite(t *testing.T) *pairSite {
	s := &pairSite{LANSite: controllertest.NewLANSite(t), t: t, witness: startWitness(t)}
	s.setPolicy("witness", s.witness.Witness.String())
	return s
}

func (s *pairSite) setPolicy(key string, value any) {
	txn, err := member.PolicyTxn(s.View(), map[string]any{key: value})
	require.NoError(s.t, err)
	_, err = s.Propose(s.t.Context(), txn)
	require.NoError(s.t, err)
}

func (s *pairSite) SetTiebreaker(_ int, ask func(context.Context, witness.Request) (witness.Response, error)) {
	s.ask = ask
}

func (s *pairSite) Status() ledger.Status {
	return ledger.Status{Tiebreaker: s.inRaft, TiebreakerVotes: s.inRaft > 0}
}

func (s *pairSite) AddMember(context.Context, string) (uint64, error) {
	s.changes = append(s.changes, "add")
	return 0xf, nil
}

func (s *pairSite) PromoteMember(context.Context, uint64) error {
	s.changes = append(s.changes, "promote")
	return nil
}

func (s *pairSite) RemoveMember(context.Context, uint64) error {
	s.changes = append(s.changes, "remove")
	return nil
}

func (s *pairSite) controller(name string) *Controller {
	env := controllertest.Env(s.LANSite)
	return &Controller{
		Env: env, Identity: s.Identity(name), Replica: s, Cluster: s, Disk: workingDisk{}, Tokens: s.witness.tokens,
		Proxy: &Proxy{Dir: s.t.TempDir()}, Locator: &WitnessLocator{Env: env, Identity: s.Identity(name)},
	}
}

// assign records a tiebreaker whose state exists.
func (s *pairSite) assign(etcdMember string) roles.Tiebreaker {
	vote := s.witness.createVote(s.t, s.Identity("m1"), s.Identity("m2"))
	vote.EtcdMember = etcdMember
	vote.Joined = etcdMember != ""
	s.Put(roles.KeyTiebreaker, vote)
	return vote
}

// listEtcd publishes m1's list of etcd's members: itself and others.
func (s *pairSite) listEtcd(others ...site.EtcdFacts) {
	var f site.Facts
	f.Kubernetes.Serving = true
	f.Kubernetes.Etcd = append(others, site.EtcdFacts{ID: "a", Name: "m1-0badc0de", Host: "192.0.2.1", Reachable: true})
	f.VPN = controllertest.Underlay("192.0.2.1")
	s.Publish("m1", f)
}

// advance runs the coordinator's step, and returns the resulting record.
func (s *pairSite) advance(c *Controller, next roles.Tiebreaker) roles.Tiebreaker {
	require.NoError(s.t, c.advance(s.t.Context(), s.SnapshotOf("m1"), next))
	record, _, err := roles.Read[roles.Tiebreaker](s.View(), roles.KeyTiebreaker)
	require.NoError(s.t, err)
	return record.Value
}

var (
	thirdMember   = site.EtcdFacts{ID: "f", Host: "127.0.0.1"}
	offlineMember = site.EtcdFacts{ID: "b", Host: "192.0.2.2"}
	onlineMember  = site.EtcdFacts{ID: "b", Host: "192.0.2.2", Reachable: true}
)

func TestTiebreaker_IsRecordedOnlyOnceItsStateExists(t *testing.T) {
	t.Parallel()
	s := newPairSite(t)
	coordinator, follower := s.controller("m1"), s.SnapshotOf("m2")
	follower.LeaderSince = time.Time{}
	next, err := coordinator.prepare(t.Context(), s.SnapshotOf("m1"), 1)
	require.NoError(t, err)
	require.Zero(t, s.advance(coordinator, next), "the other master has not enrolled")

	next, err = s.controller("m2").prepare(t.Context(), follower, 1)
	require.NoError(t, err)
	require.Zero(t, next)
	next, err = coordinator.prepare(t.Context(), s.SnapshotOf("m1"), 1)
	require.NoError(t, err)
	vote := s.advance(coordinator, next)
	require.True(t, vote.Serves(s.ID("m1")) && vote.Serves(s.ID("m2")))
	require.NoError(t, probeVote(t.Context(), clientFor(t, vote, s.Identity("m2"))))

	s.witness.Deny(s.Identity("m1").ID())
	_, err = coordinator.prepare(t.Context(), s.SnapshotOf("m1"), 2)
	require.ErrorAs(t, err, new(witness.RefusalError))
}

func TestTiebreaker_StaysUntilNextWitnessHasState(t *testing.T) {
	s := newPairSite(t)
	c, vote := s.controller("m1"), s.assign("f")
	s.setPolicy("witness", lineAt(s.witness.Witness, deadAddress))
	next, err := c.prepare(t.Context(), s.SnapshotOf("m1"), 2)
	require.Error(t, err)
	require.Equal(t, vote, s.advance(c, next))

	s.setPolicy("witness", s.witness.Witness.String())
	next, err = c.prepare(t.Context(), s.SnapshotOf("m1"), 2)
	require.NoError(t, err)
	vote.Retiring = true
	require.Equal(t, vote, s.advance(c, next), "the next one is recorded only once this one is gone")
}

func TestTiebreaker_VotesInEtcdBeforeSecondMasterJoins(t *testing.T) {
	s := newPairSite(t)
	s.Put(roles.RoleKey(s.ID("m2")), roles.RoleRecord{Role: roles.MasterHA, RoleGeneration: 1})
	s.assign("")
	s.listEtcd(thirdMember) // the previous coordinator exited right after adding it
	c := s.controller("m1")
	require.Empty(t, s.advance(c, roles.Tiebreaker{}).EtcdMember, "it must vote in the ledger first")
	s.inRaft = 1
	require.Equal(t, "f", s.advance(c, roles.Tiebreaker{}).EtcdMember)
	require.True(t, s.SnapshotOf("m1").State.IsAwaitingTiebreaker(), "it is still a learner")
	s.advance(c, roles.Tiebreaker{})
	require.False(t, s.SnapshotOf("m1").State.IsAwaitingTiebreaker())
	s.advance(c, roles.Tiebreaker{})
	require.Equal(t, []string{"add", "promote"}, s.changes)
}

func TestTiebreaker_CountsUntilOtherVotersHaveQuorum(t *testing.T) {
	s := newPairSite(t)
	c, vote := s.controller("m1"), s.assign("f")
	s.inRaft = 1
	s.Put(roles.KeyVIP, roles.VIP{Voters: []roles.NodeID{roles.WitnessVoter(1)}})
	s.listEtcd(thirdMember, offlineMember)
	require.Equal(t, vote, s.advance(c, roles.Tiebreaker{}))

	s.Join("m2", roles.Worker)
	require.True(t, s.advance(c, roles.Tiebreaker{}).Retiring)
	require.False(t, s.advance(c, roles.Tiebreaker{}).HasLeftEtcd())
	require.Empty(t, s.changes, "etcd needs it")
	s.listEtcd(thirdMember, onlineMember)
	require.True(t, s.advance(c, roles.Tiebreaker{}).HasLeftEtcd())
	require.Equal(t, []string{"remove"}, s.changes)

	s.listEtcd(onlineMember)
	s.inRaft = 0
	require.NotEmpty(t, s.advance(c, roles.Tiebreaker{}).Witness, "the virtual IP counts it")
	s.inRaft = 1
	s.Put(roles.KeyVIP, roles.VIP{Voters: []roles.NodeID{s.ID("m1")}})
	require.NotEmpty(t, s.advance(c, roles.Tiebreaker{}).Witness, "the ledger counts it")
	s.inRaft = 0
	require.Equal(t, roles.Tiebreaker{N: 1}, s.advance(c, roles.Tiebreaker{}))
}

func TestTiebreaker_RetiresWithoutWitnessIfSiteShrinksToOne(t *testing.T) {
	s := newPairSite(t)
	c := s.controller("m1")
	s.assign("f")
	c.witnessErr = errors.New("no response")
	require.False(t, s.advance(c, roles.Tiebreaker{}).Retiring)
	s.setPolicy("master_nodes", 0)
	require.False(t, s.advance(s.controller("m1"), roles.Tiebreaker{}).Retiring, "a working witness counts until the end")
	require.True(t, s.advance(c, roles.Tiebreaker{}).Retiring)
}

func TestTiebreaker_DeletesStateOnlyOnceRecordIsCleared(t *testing.T) {
	s := newPairSite(t)
	c, vote := s.controller("m2"), s.assign("")
	vote.Retiring = true
	s.Join("m2", roles.Worker)
	for _, record := range []roles.Tiebreaker{vote, {N: 1}} {
		require.NoError(t, probeVote(t.Context(), clientFor(t, vote, s.Identity("m1"))))
		_, err := c.useVote(t.Context(), s.SnapshotOf("m2"), vote)
		require.NoError(t, err)
		_, err = c.useVote(t.Context(), s.SnapshotOf("m2"), record)
		require.NoError(t, err)
	}
	require.ErrorIs(t, probeVote(t.Context(), clientFor(t, vote, s.Identity("m1"))), witness.ErrNotFound)
}

func TestTiebreaker_RateLimitsReplacementOfLostState(t *testing.T) {
	s := newPairSite(t)
	c, vote := s.controller("m1"), s.assign("")
	require.NoError(t, clientFor(t, vote, s.Identity("m2")).Delete(t.Context()))
	require.False(t, c.isOutdated(s.SnapshotOf("m1"), vote))
	conditions, err := c.useVote(t.Context(), s.SnapshotOf("m1"), vote)
	require.NoError(t, err)
	require.Equal(t, []condition.Code{condition.TiebreakerStateLost}, conditions.Codes())
	require.True(t, c.isOutdated(s.SnapshotOf("m1"), vote))

	s.advance(c, roles.Tiebreaker{N: 2, Witness: vote.Witness})
	require.False(t, c.isOutdated(s.SnapshotOf("m1"), vote), "the next state is lost at once")
	c.replacedAt = c.replacedAt.Add(-minReplaceInterval)
	require.True(t, c.isOutdated(s.SnapshotOf("m1"), vote))
}

func TestTiebreaker_ReportsWitnessConditions(t *testing.T) {
	s := newPairSite(t)
	vote, witnessErr := s.assign("f"), errors.New("no response")
	s.listEtcd()
	for name, c := range map[string]struct {
		otherRole  roles.Role // m2 is offline
		controller *Controller
		want       condition.Code
	}{
		"healthy":                               {roles.Worker, &Controller{}, ""},
		"the witness is offline for a moment":   {roles.Worker, &Controller{witnessErr: witnessErr, lastResponse: time.Now()}, ""},
		"the witness is offline for long":       {roles.Worker, &Controller{witnessErr: witnessErr}, condition.WitnessUnreachable},
		"a master is lost":                      {roles.MasterHA, &Controller{}, ""},
		"a master is lost and the witness, too": {roles.MasterHA, &Controller{witnessErr: witnessErr}, condition.WitnessRequired},
		"the other master has written alone":    {roles.MasterHA, &Controller{isBehind: true}, condition.EtcdBehindOfflineMaster},
	} {
		s.Join("m2", c.otherRole)
		require.Equal(t, c.want, c.controller.checkWitness(s.SnapshotOf("m1"), vote).Code, name)
	}
}

func reportedAnswer(c *Controller) site.WitnessFacts {
	var f site.Facts
	c.ReportFacts(&f)
	return f.Witness
}

func TestTiebreaker_IsReportedOnlyWhileWitnessAnswers(t *testing.T) {
	s := newPairSite(t)
	c, vote := s.controller("m1"), s.assign("")
	poll := func() site.WitnessFacts {
		c.nextPoll = time.Time{}
		_, err := c.useVote(t.Context(), s.SnapshotOf("m1"), vote)
		require.NoError(t, err)
		return reportedAnswer(c)
	}
	require.Zero(t, reportedAnswer(c), "it has not been asked")
	require.True(t, poll().IsFrom(vote.Witness))
	require.Zero(t, poll().Tiebreaker, "the ledger does not count it yet")
	s.inRaft = 1
	require.Equal(t, 1, poll().Tiebreaker)

	c.answer.Load().at = time.Now().Add(-maxAnswerAge)
	require.Zero(t, reportedAnswer(c), "the answer is stale")
	require.Equal(t, 1, poll().Tiebreaker)
	c.vote.Load().SetAddress(deadAddress)
	require.Zero(t, poll())
	c.vote.Load().SetAddress(vote.WitnessAddress())
	require.Equal(t, 1, poll().Tiebreaker)
	require.NoError(t, clientFor(t, vote, s.Identity("m2")).Delete(t.Context()))
	require.Zero(t, poll(), "it has lost the state")
}

func TestTiebreaker_ThreeMastersTryWitnessBeforeTheyBecomeTwo(t *testing.T) {
	s := newPairSite(t)
	s.Join("m3", roles.MasterHA)
	c := s.controller("m1")
	isReachable := func() bool {
		s.Publish("m1", site.Facts{Hostname: "m1", Witness: reportedAnswer(c)})
		return s.SnapshotOf("m1").Health(time.Now())[s.ID("m1")].WitnessReachable
	}
	require.False(t, isReachable())
	result, err := c.Reconcile(t.Context(), s.SnapshotOf("m1"))
	require.NoError(t, err)
	require.Empty(t, result.Conditions)
	require.True(t, isReachable())

	s.setPolicy("witness", lineAt(s.witness.Witness, deadAddress))
	require.False(t, isReachable(), "the answer is from the previous witness")
	result, err = c.Reconcile(t.Context(), s.SnapshotOf("m1"))
	require.NoError(t, err)
	require.Equal(t, []condition.Code{condition.WitnessEnrolmentFailed}, result.Conditions.Codes())
	require.False(t, isReachable())
}

func TestTiebreaker_MasterThatShutsDownDoesNotExcludeOther(t *testing.T) {
	for _, shutsDown := range []bool{false, true} {
		s := newPairSite(t)
		c := s.controller("m1")
		s.assign("")
		_, err := c.Reconcile(t.Context(), s.SnapshotOf("m1"))
		require.NoError(t, err)
		if shutsDown {
			require.NoError(t, c.ShutDown())
		}
		state, err := s.ask(t.Context(), witness.Request{Op: witness.OpLead, Term: 1})
		require.NoError(t, err)
		_, _ = s.ask(t.Context(), witness.Request{Op: witness.OpEnterSolo, Term: 1, Revision: state.Revision})
		state, err = s.ask(t.Context(), witness.Request{Op: witness.OpPreVote})
		require.NoError(t, err)
		require.Equal(t, shutsDown, state.IsInSync(string(s.ID("m2"))))
	}
}

func TestTiebreaker_ShutdownEndsThirdMemberOfEtcd(t *testing.T) {
	s := newPairSite(t)
	c := s.controller("m1")
	c.Proxy.Log = slog.New(slog.DiscardHandler)
	s.assign("f")
	_, err := c.Reconcile(t.Context(), s.SnapshotOf("m1"))
	require.NoError(t, err)
	require.True(t, isAlive(c.Proxy.pid))
	require.NoError(t, c.ShutDown())
	requireExits(t, c.Proxy.pid)
	_, err = c.Reconcile(t.Context(), s.SnapshotOf("m1"))
	require.NoError(t, err)
	require.False(t, isAlive(c.Proxy.pid))
}
