package tiebreaker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// votingLedger is a ledger that takes any third voter.
type votingLedger struct{ *sitetest.Ledger }

func (votingLedger) SetTiebreaker(int, func(context.Context, witness.Request) (witness.Response, error)) {
}

// members takes down what becomes of the members of etcd.
type members struct{ done []string }

func (m *members) AddMember(context.Context, string) (uint64, error) {
	m.done = append(m.done, "add")
	return 0xf, nil
}

func (m *members) Promote(_ context.Context, id uint64) error {
	m.done = append(m.done, "let vote")
	return nil
}

func (m *members) Remove(context.Context, uint64) error {
	m.done = append(m.done, "remove")
	return nil
}

func TestAThirdVoteComesBeforeASecondMasterJoinsTheOnlyOne(t *testing.T) {
	b := controllertest.NewBox(t)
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
	require.True(t, b.Now().State.IsWaitingForTiebreaker(other))

	etcd := &members{}
	third := &ThirdVote{
		Ledger: votingLedger{b.Ledger}, Cluster: etcd, Changed: func() {}, Event: func(string, string, string) {},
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
		s := b.Now()
		require.NoError(t, third.carryOn(t.Context(), s, *s.State.Tiebreaker))
		require.Equal(t, step.done, etcd.done)
		require.False(t, b.Now().State.IsWaitingForTiebreaker(other), "etcd itself takes no second learner")
	}
}

func TestAWitnessThatForgetsAllTheTimeIsNotReplacedAllTheTime(t *testing.T) {
	b := controllertest.NewBox(t)
	third := &ThirdVote{Ledger: votingLedger{b.Ledger}, Event: func(string, string, string) {}}
	vote := func() roles.Tiebreaker {
		now := b.Now().State.Tiebreaker
		require.NotNil(t, now)
		return *now
	}
	for _, n := range []int{1, 1, 2} {
		if n == 2 {
			third.renewed = third.renewed.Add(-renewEvery)
		}
		s, before := b.Now(), roles.Tiebreaker{StoreNode: b.Self}
		if s.State.Tiebreaker != nil {
			before = *s.State.Tiebreaker
		}
		require.NoError(t, third.anew(t.Context(), s, before, "it forgot"))
		require.Equal(t, n, vote().N)
	}
}

func TestWhatAMasterSaysOfTheThirdVote(t *testing.T) {
	b := controllertest.NewBox(t)
	self, other := b.Self, roles.NodeID(sitetest.B)
	witnessed := roles.Tiebreaker{N: 1, Witness: "witness1-x@192.0.2.9:4849", Stored: true, EtcdMember: "f"}
	mute, behind := errors.New("no answer"), &ThirdVote{}
	behind.behind.Store(true)
	for name, c := range map[string]struct {
		away bool // the other master
		vote *ThirdVote
		kept roles.Tiebreaker
		want string // a part of it
	}{
		"all is well":                           {kept: witnessed},
		"the witness is away for a moment":      {kept: witnessed, vote: &ThirdVote{mute: mute, heard: time.Now()}},
		"the witness is away for long":          {kept: witnessed, vote: &ThirdVote{mute: mute}, want: "if a master is lost now, nothing can be written"},
		"a master is lost":                      {kept: witnessed, away: true},
		"a master is lost and the witness, too": {kept: witnessed, away: true, vote: &ThirdVote{mute: mute}, want: "bring either of them back"},
		"the other master has written alone":    {kept: witnessed, away: true, vote: behind, want: "this master lacks that: power b on"},
		"others speak of a master that keeps it": {
			kept: roles.Tiebreaker{N: 1, StoreNode: other, Stored: true}, away: true, vote: &ThirdVote{mute: mute},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := *b.Now()
			s.State = s.State.Clone()
			s.State.Roles = map[roles.NodeID]roles.Role{self: roles.MasterInit}
			if c.away {
				s.State.Members = append(s.State.Members, roles.Member{ID: other})
				s.State.Roles[other], s.State.Names[other] = roles.MasterHA, "b"
			}
			vote := cmp.Or(c.vote, &ThirdVote{})
			said := strings.Join(vote.said(&s, c.kept), " ")
			require.Equal(t, c.want == "", said == "", said)
			require.Contains(t, said, c.want)
		})
	}
}

// letting is a ledger whose Raft counts with these third voters.
type letting struct {
	votingLedger
	thirds []int
}

func (l letting) Status() ledger.Status { return ledger.Status{Tiebreakers: l.thirds} }

func TestAWitnessForgetsAVoteOnceNobodyCountsWithIt(t *testing.T) {
	server, err := witness.NewServer(t.TempDir(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer server.Close()
	listener, err := server.Listen(t.Context(), "127.0.0.1:0")
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	var done sync.WaitGroup
	done.Go(func() { assert.NoError(t, server.Serve(ctx, listener)) })
	defer done.Wait()
	defer stop()
	place, err := server.Spec(listener.Addr().String())
	require.NoError(t, err)

	secret := member.BallotKeys{Votes: []member.VoteKey{{Key: "the masters' own"}, {First: 2, Key: "rotated"}}}
	ballots := ballotsOf(place, secret, 1)
	next := &roles.Tiebreaker{N: 2, Witness: place.String(), Stored: true, PreviousMember: "f"}
	for name, restarts := range map[string]bool{"the agent goes on": false, "the agent restarts in between": true} {
		t.Run(name, func(t *testing.T) {
			for _, b := range ballots {
				require.NoError(t, b.Create(t.Context()))
			}
			third := &ThirdVote{Ledger: letting{}, Changed: func() {}, Log: slog.New(slog.DiscardHandler)}
			if !restarts {
				third.countWith(place, secret, roles.Tiebreaker{N: 1, Witness: place.String()})
				third.leave()
			}
			next := *next
			third.countWith(place, secret, next)
			require.False(t, third.forget(t.Context(), &next), "etcd counts with the former member")
			next.PreviousMember, third.Ledger = "", letting{thirds: []int{1, 2}}
			require.False(t, third.forget(t.Context(), &next), "Raft does")
			for _, b := range ballots {
				_, err := b.Do(t.Context(), witness.Request{Op: witness.OpPreVote})
				require.NoError(t, err)
			}
			third.Ledger = letting{thirds: []int{2}}
			require.True(t, third.forget(t.Context(), &next))
			for _, b := range ballots {
				_, err := b.Do(t.Context(), witness.Request{Op: witness.OpPreVote})
				require.ErrorIs(t, err, witness.ErrNotFound)
			}
		})
	}
}

// Without a witness the vote moves with each planned restart of its keeper. The keeper restarts right after that.
func TestAMasterKeepsNoVoteWithWhichNobodyCounts(t *testing.T) {
	b := &Ballots{Dir: filepath.Join(t.TempDir(), "ballots"), Log: slog.New(slog.DiscardHandler)}
	secret := []byte("the masters' own")
	for n := range 3 {
		// The agent before had a vote here, and ended with its machine.
		kept, err := witness.OpenEmbedded(b.Dir, secret, b.Log)
		require.NoError(t, err)
		require.NoError(t, kept.Store.Create(fmt.Sprint("vote", n)))
		require.NoError(t, kept.Close())
		require.NoError(t, b.Keep(t.Context(), secret, netip.MustParseAddrPort("127.0.0.1:0")))
		require.NoError(t, b.Forget())
		require.NoDirExists(t, b.Dir)
	}
}

func TestAMasterKeepsItsSitesVoteBesideTheWitnessOfOtherSites(t *testing.T) {
	self, address := roles.NodeID(sitetest.A), netip.MustParseAddr("127.48.49.1")
	others, err := net.Listen("tcp", netip.AddrPortFrom(address, witness.Port).String())
	require.NoError(t, err)
	defer others.Close()

	third := &ThirdVote{Ballots: &Ballots{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
	defer third.Close()
	s := &site.Snapshot{Self: self, State: roles.State{Addresses: map[roles.NodeID]netip.Addr{self: address}}}
	place, err := third.ownWitness(t.Context(), s, self, []byte("the masters' own"))
	require.NoError(t, err)
	b := newBallot(place, member.BallotKeys{}.SecretOf("etcd", 1))
	defer b.Close()
	require.NoError(t, b.Create(t.Context()))
}

func TestBallots_RefuseSourcesOutsideTheSite(t *testing.T) {
	at, secret := netip.AddrPortFrom(netip.MustParseAddr("127.48.51.2"), witness.EmbeddedPort), []byte("secret")
	var onSite atomic.Bool
	ballots := &Ballots{
		Dir: t.TempDir(), Allow: func(netip.Addr) bool { return onSite.Load() }, Log: slog.New(slog.DiscardHandler),
	}
	require.NoError(t, ballots.Keep(t.Context(), secret, at))
	defer ballots.Close()
	place, err := witness.EmbeddedSpec(secret, at.String())
	require.NoError(t, err)
	b := newBallot(place, member.BallotKeys{}.SecretOf("etcd", 1))
	defer b.Close()

	require.Error(t, b.Create(t.Context()))
	onSite.Store(true)
	require.NoError(t, b.Create(t.Context()))
}

func TestThirdVote_ReportsMissingWitnessPass(t *testing.T) {
	line := "witness1-" + strings.Repeat("a", 26) + "." + strings.Repeat("e", 26) + "@192.0.2.9:4849"
	s := *controllertest.NewBox(t).Now()
	s.State.Policy.Witness = roles.PublicWitnessSpec(line)
	third := &ThirdVote{Secrets: &member.Secrets{Identity: controllertest.NewKey(t)}}
	vote := roles.Tiebreaker{N: 1, Witness: s.State.Policy.Witness}
	require.ErrorIs(t, third.open(t.Context(), &s, vote), errNoWitnessPass)
}
