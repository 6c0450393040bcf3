package tiebreaker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// votingLedger is a ledger that accepts any tiebreaker.
type votingLedger struct{ *sitetest.Ledger }

func (votingLedger) SetTiebreaker(int, func(context.Context, witness.Request) (witness.Response, error)) {
}

// fakeEtcdCluster records changes to etcd's members.
type fakeEtcdCluster struct{ done []string }

func (m *fakeEtcdCluster) AddMember(context.Context, string) (uint64, error) {
	m.done = append(m.done, "add")
	return 0xf, nil
}

func (m *fakeEtcdCluster) PromoteMember(_ context.Context, id uint64) error {
	m.done = append(m.done, "let vote")
	return nil
}

func (m *fakeEtcdCluster) RemoveMember(context.Context, uint64) error {
	m.done = append(m.done, "remove")
	return nil
}

func TestTiebreaker_JoinsEtcdBeforeSecondMaster(t *testing.T) {
	b := controllertest.NewSingleNodeSite(t)
	self, other := b.Self, roles.NodeID(sitetest.B)
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters = true, 1
	txn := decisions.Txn{}
	for key, value := range map[string]any{
		roles.KeyPolicy:        policy,
		roles.KeyEpoch:         roles.Epoch{N: 1, Init: self, CAHash: strings.Repeat("c0ffee01", 8), Formed: true},
		roles.RoleKey(self):    roles.RoleRecord{Role: roles.MasterInit},
		roles.AddressKey(self): map[string]string{"addr": "10.1.0.1"},
		roles.MemberKey(other): roles.MemberRecord{Member: roles.Member{ID: other, Hostname: "b"}},
		roles.RoleKey(other):   roles.RoleRecord{Role: roles.MasterHA, RoleGeneration: 1},
		roles.KeyTiebreaker:    roles.Tiebreaker{N: 1, StoreNode: self, Stored: true},
	} {
		text, err := json.Marshal(value)
		require.NoError(t, err)
		txn = txn.Set(key, text)
	}
	_, err := b.Ledger.Propose(t.Context(), txn)
	require.NoError(t, err)
	require.True(t, b.Snapshot().State.IsWaitingForTiebreaker(other))

	etcd := &fakeEtcdCluster{}
	tiebreaker := &Controller{
		Env: controllertest.Env(b.Ledger), Replica: votingLedger{b.Ledger}, Cluster: etcd,
	}
	for _, step := range []struct {
		third *site.EtcdFacts
		done  []string
	}{
		{nil, []string{"add"}},
		{&site.EtcdFacts{ID: "f", Host: "127.0.0.1", Learner: true}, []string{"add", "let vote"}},
		{&site.EtcdFacts{ID: "f", Host: "127.0.0.1"}, []string{"add", "let vote"}},
	} {
		b.Publish(func(f *site.Facts) {
			f.Kubernetes.Etcd = []site.EtcdFacts{{ID: "a", Host: "10.1.0.1", Reachable: true}}
			if step.third != nil {
				f.Kubernetes.Etcd = append(f.Kubernetes.Etcd, *step.third)
			}
		})
		s := b.Snapshot()
		require.NoError(t, tiebreaker.advance(t.Context(), s, *s.State.Tiebreaker))
		require.Equal(t, step.done, etcd.done)
		require.False(t, b.Snapshot().State.IsWaitingForTiebreaker(other), "etcd itself takes no second learner")
	}
}

func TestTiebreaker_KeepsRecordWhileItsVoteCounts(t *testing.T) {
	s := controllertest.NewLANSite(t)
	s.Join("m2", roles.Worker)
	vote := roles.Tiebreaker{N: 1, Witness: "witness1-x@192.0.2.9:443", Stored: true}
	s.Put(roles.KeyTiebreaker, vote)
	isKept := func(vipVoter roles.NodeID, inRaft ...int) bool {
		s.Put(roles.KeyVIP, roles.VIP{Voters: []roles.NodeID{vipVoter}})
		c := &Controller{Env: controllertest.Env(s), Replica: ledgerWithTiebreakers{tiebreakers: inRaft}}
		require.NoError(t, c.advance(t.Context(), s.SnapshotOf("m1"), vote))
		return s.SnapshotOf("m1").State.Tiebreaker.IsAssigned()
	}
	require.True(t, isKept(s.ID("m1"), 1), "Raft counts it")
	require.True(t, isKept(roles.WitnessVoter(1)), "the virtual IP counts it")
	require.False(t, isKept(s.ID("m1")))
}

func TestTiebreaker_RateLimitsRecreationOfVote(t *testing.T) {
	b := controllertest.NewSingleNodeSite(t)
	tiebreaker := &Controller{Env: controllertest.Env(b.Ledger), Replica: votingLedger{b.Ledger}}
	vote := func() roles.Tiebreaker {
		now := b.Snapshot().State.Tiebreaker
		require.NotNil(t, now)
		return *now
	}
	for _, n := range []int{1, 1, 2} {
		if n == 2 {
			tiebreaker.recreatedAt = tiebreaker.recreatedAt.Add(-minRecreateInterval)
		}
		s, before := b.Snapshot(), roles.Tiebreaker{StoreNode: b.Self}
		if s.State.Tiebreaker != nil {
			before = *s.State.Tiebreaker
		}
		require.NoError(t, tiebreaker.recreate(t.Context(), s, before, "it forgot"))
		require.Equal(t, n, vote().N)
	}
}

func TestTiebreaker_ReportsWitnessConditions(t *testing.T) {
	b := controllertest.NewSingleNodeSite(t)
	self, other := b.Self, roles.NodeID(sitetest.B)
	witnessed := roles.Tiebreaker{N: 1, Witness: "witness1-x@192.0.2.9:4849", Stored: true, EtcdMember: "f"}
	witnessErr, behind := errors.New("no answer"), &Controller{}
	behind.behind.Store(true)
	for name, c := range map[string]struct {
		away bool // the other master is offline
		vote *Controller
		kept roles.Tiebreaker
		want condition.Code
	}{
		"healthy":                               {kept: witnessed},
		"the witness is away for a moment":      {kept: witnessed, vote: &Controller{witnessErr: witnessErr, lastResponse: time.Now()}},
		"the witness is away for long":          {kept: witnessed, vote: &Controller{witnessErr: witnessErr}, want: condition.WitnessUnreachable},
		"a master is lost":                      {kept: witnessed, away: true},
		"a master is lost and the witness, too": {kept: witnessed, away: true, vote: &Controller{witnessErr: witnessErr}, want: condition.WitnessRequired},
		"the other master has written alone":    {kept: witnessed, away: true, vote: behind, want: condition.EtcdBehindOfflineMaster},
		"others speak of a master that keeps it": {
			kept: roles.Tiebreaker{N: 1, StoreNode: other, Stored: true}, away: true, vote: &Controller{witnessErr: witnessErr},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := *b.Snapshot()
			s.State = s.State.Clone()
			s.State.Roles = map[roles.NodeID]roles.Role{self: roles.MasterInit}
			if c.away {
				s.State.Members = append(s.State.Members, roles.Member{ID: other})
				s.State.Roles[other], s.State.Names[other] = roles.MasterHA, "b"
			}
			vote := cmp.Or(c.vote, &Controller{})
			got := vote.checkWitness(&s, c.kept)
			require.Equal(t, c.want, got.Code)
			if c.away && c.want != "" {
				require.EqualValues(t, other, got.Args["master"])
			}
		})
	}
}

// ledgerWithTiebreakers is a ledger whose Raft configuration includes these tiebreakers.
type ledgerWithTiebreakers struct {
	votingLedger
	tiebreakers []int
}

func (l ledgerWithTiebreakers) Status() ledger.Status {
	return ledger.Status{Tiebreakers: l.tiebreakers}
}

func TestTiebreaker_DeletesRetiredVoteOnceUnused(t *testing.T) {
	server, self := startWitness(t), controllertest.NewIdentity(t)
	spec := server.Witness
	secret := member.VoteKeys{Votes: []member.VoteKey{{Key: "the masters' own"}, {First: 2, Key: "rotated"}}}
	ballots := newVoteClients(spec, self, secret, roles.Tiebreaker{N: 1, Incarnation: server.enrol(t, self)})
	next := &roles.Tiebreaker{N: 2, Witness: spec.String(), Stored: true, PreviousMember: "f"}
	for name, restarts := range map[string]bool{"the agent goes on": false, "the agent restarts in between": true} {
		t.Run(name, func(t *testing.T) {
			for _, b := range ballots {
				require.NoError(t, b.Create(t.Context()))
			}
			tiebreaker := &Controller{Env: controllertest.Env(nil), Replica: ledgerWithTiebreakers{}, Secrets: &member.Secrets{Identity: self}}
			if !restarts {
				tiebreaker.attach(spec, secret, roles.Tiebreaker{N: 1, Witness: spec.String()})
				tiebreaker.detach()
			}
			next := *next
			tiebreaker.attach(spec, secret, next)
			s := &site.Snapshot{State: roles.State{Tiebreaker: &next}, View: decisions.NewView(1)}
			require.False(t, tiebreaker.dropRetired(t.Context(), s), "etcd counts with the former member")
			next.PreviousMember, tiebreaker.Replica = "", ledgerWithTiebreakers{tiebreakers: []int{1, 2}}
			require.False(t, tiebreaker.dropRetired(t.Context(), s), "Raft does")
			for _, b := range ballots {
				_, err := b.Do(t.Context(), witness.Request{Op: witness.OpPreVote})
				require.NoError(t, err)
			}
			tiebreaker.Replica = ledgerWithTiebreakers{tiebreakers: []int{2}}
			s.View = decisions.NewView(1, sitetest.Record(t, roles.KeyVIP, 1, roles.VIP{Voters: []roles.NodeID{roles.WitnessVoter(1)}}))
			require.False(t, tiebreaker.dropRetired(t.Context(), s), "the virtual IP does")
			s.View = decisions.NewView(2)
			require.True(t, tiebreaker.dropRetired(t.Context(), s))
			for _, b := range ballots {
				_, err := b.Do(t.Context(), witness.Request{Op: witness.OpPreVote})
				require.ErrorIs(t, err, witness.ErrNotFound)
			}
		})
	}
}

// Without a witness, the vote moves before each planned reboot of the master that stores it.
func TestVoteStore_DeleteRemovesAllVotes(t *testing.T) {
	b := &VoteStore{Dir: filepath.Join(t.TempDir(), "votes"), Log: slog.New(slog.DiscardHandler)}
	secret := []byte("the masters' own")
	for n := range 3 {
		// The previous agent stored a vote here until its machine rebooted.
		kept, err := witness.OpenEmbedded(b.Dir, secret, b.Repairs, b.Log)
		require.NoError(t, err)
		require.NoError(t, kept.Store.Create(fmt.Sprint("vote", n)))
		require.NoError(t, kept.Close())
		require.NoError(t, b.Serve(t.Context(), secret, netip.MustParseAddrPort("127.0.0.1:0")))
		require.NoError(t, b.Delete())
		require.NoDirExists(t, b.Dir)
	}
}

func TestVoteStore_ServesEmbeddedWitness(t *testing.T) {
	self, address := roles.NodeID(sitetest.A), netip.MustParseAddr("127.48.49.1")
	tiebreaker := &Controller{Store: &VoteStore{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
	defer tiebreaker.Close()
	s := &site.Snapshot{Self: self, State: roles.State{Addresses: map[roles.NodeID]netip.Addr{self: address}}}
	spec, err := tiebreaker.localWitness(t.Context(), s, self, []byte("the masters' own"))
	require.NoError(t, err)
	b := newVoteClients(spec, nil, member.VoteKeys{Site: "the masters' own"}, roles.Tiebreaker{N: 1, StoreNode: self})[0]
	defer b.Close()
	require.NoError(t, b.Create(t.Context()))
}

func TestVoteStore_RefusesSourcesOutsideSite(t *testing.T) {
	at, secret := netip.AddrPortFrom(netip.MustParseAddr("127.48.51.2"), witness.EmbeddedPort), []byte("secret")
	var onSite atomic.Bool
	ballots := &VoteStore{
		Dir: t.TempDir(), Allow: func(netip.Addr) bool { return onSite.Load() }, Log: slog.New(slog.DiscardHandler),
	}
	require.NoError(t, ballots.Serve(t.Context(), secret, at))
	defer ballots.Close()
	spec, err := witness.EmbeddedSpec(secret, at.String())
	require.NoError(t, err)
	b := newVoteClients(spec, nil, member.VoteKeys{Site: string(secret)}, roles.Tiebreaker{N: 1, StoreNode: "a"})[0]
	defer b.Close()

	require.Error(t, b.Create(t.Context()))
	onSite.Store(true)
	worker := witness.NewCredential(spec, controllertest.NewIdentity(t), make([]byte, 32), "")
	require.ErrorAs(t, b.WithCredential(worker).Create(t.Context()), new(witness.RefusalError))
	require.NoError(t, b.Create(t.Context()))
}

func TestTiebreaker_CreatesNoVoteUntilAllMastersHaveEnrolled(t *testing.T) {
	t.Parallel()
	s, other := newMovedWitnessSite(t), roles.NodeID(sitetest.B)
	s.Ledger.NoQuorum = false
	txn := decisions.Txn{}
	for key, value := range map[string]any{
		roles.MemberKey(other): roles.MemberRecord{Member: roles.Member{ID: other, Hostname: "b"}},
		roles.RoleKey(other):   roles.RoleRecord{Role: roles.MasterHA},
		roles.KeyTiebreaker:    roles.Tiebreaker{N: 2, Witness: s.witness.String()},
	} {
		txn = txn.Set(key, sitetest.Record(t, key, 0, value).Value)
	}
	_, err := s.Ledger.Propose(t.Context(), txn)
	require.NoError(t, err)

	c := s.start()
	_, err = c.Reconcile(t.Context(), s.Snapshot())
	require.NoError(t, err)
	require.Equal(t, &roles.Tiebreaker{N: 2, Witness: s.witness.String()}, s.Snapshot().State.Tiebreaker)
	require.Nil(t, s.ask)

	s.server.Deny(s.secrets.Identity.ID())
	require.Equal(t, []condition.Code{condition.WitnessEnrolmentFailed}, s.reconcile(c))
}
