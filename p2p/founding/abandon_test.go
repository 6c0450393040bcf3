package founding

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// newSoleMasterSim returns a stalled attempt of A, B and C: A is the only master, and crashed after B and C promised.
func newSoleMasterSim(t *testing.T) (*sim, BlockedAttempt) {
	s := newSim(t, "ABC")
	s.masters = 1
	s.tick("A")
	for len(s.nodes["C"].attempts) == 0 || len(s.nodes["B"].attempts) == 0 {
		s.deliver(0, false, -1)
	}
	s.kill("A")
	s.inFlight = nil
	s.runRounds(2 * simTicks.Stall)
	require.Empty(t, s.founded)
	require.Empty(t, s.aborted)
	b, err := s.nodes["B"].blocked()
	require.NoError(t, err)
	require.Equal(t, []string{simID("A")}, b.Unreachable)
	require.Contains(t, s.nodes["B"].WaitReasons(nil).Codes(), condition.FoundingStalled)
	return s, b
}

func (s *sim) abandon(t *testing.T, name, site string) {
	t.Helper()
	require.NoError(t, s.nodes[name].abandon(site))
	s.execute(name, -1)
}

func TestAbandon_AllowsNewAttemptAfterSoleMasterIsLost(t *testing.T) {
	s, b := newSoleMasterSim(t)
	s.abandon(t, "B", b.Site)
	require.Nil(t, s.nodes["B"].attempts.promised())
	s.kill("B") // the promise must stay withdrawn after a power cut
	s.start("B")
	require.True(t, s.nodes["B"].state.isAbandoned(b.Site))
	s.abandon(t, "C", b.Site)
	s.views["B"], s.views["C"] = []string{"B", "C"}, []string{"B", "C"}
	s.runRounds(4 * simTicks.Propose)
	require.Len(t, s.founded, 1)
	for site, c := range s.founded {
		require.NotEqual(t, b.Site, site)
		require.Equal(t, []string{simID("B"), simID("C")}, c.Genesis.Founders)
	}
}

func TestAbandon_PersistsWhenLostMasterReturns(t *testing.T) {
	s, b := newSoleMasterSim(t)
	s.abandon(t, "B", b.Site)
	before := s.disks["B"]
	s.views["B"] = nil
	s.start("A")
	s.runRounds(simTicks.Stall)
	require.NotContains(t, s.founded, b.Site)
	require.Contains(t, s.aborted, b.Site, "A aborts the attempt because B refuses it")
	if c, founded := s.nodes["B"].Founded(); founded {
		require.NotEqual(t, b.Site, c.Genesis.Site, "a new attempt may include B")
	}
	var then, now diskState
	require.NoError(t, json.Unmarshal(before, &then))
	require.NoError(t, json.Unmarshal(s.disks["B"], &now))
	require.Equal(t, then.Abandoned, now.Abandoned)
}

func TestAbandon_IsRefusedUnlessAttemptIsBlocked(t *testing.T) {
	s := newSim(t, "ABC") // three masters
	s.tick("A")
	for len(s.nodes["B"].attempts) == 0 {
		s.deliver(0, false, -1)
	}
	s.kill("A")
	s.inFlight = nil
	s.tick("B")
	_, err := s.nodes["B"].blocked()
	require.ErrorIs(t, err, errNotBlocked, "B and C can abort it")
	require.ErrorContains(t, err, "try again", "C may be lost too, before B can detect it")
	require.ErrorIs(t, s.nodes["B"].abandon(s.nodes["B"].attempts.promised().Genesis.Site), errNotBlocked)
	_, err = s.nodes["C"].blocked()
	require.ErrorIs(t, err, ErrNotPromised)

	founded := newSim(t, "ABC")
	founded.runRounds(1)
	_, err = founded.nodes["B"].blocked()
	require.ErrorIs(t, err, ErrNotPromised, "a founder of a site has nothing to abandon")

	late, b := newSoleMasterSim(t)
	require.ErrorIs(t, late.nodes["B"].abandon("0000000000000099"), ErrNotPromised,
		"the operator has seen another attempt")
	require.NotEmpty(t, b.Site)
}

// A token holder can name masters that do not exist, and then disappear.
func TestAbandon_ClearsAttemptsWithFictitiousMasters(t *testing.T) {
	s := newSim(t, "BC")
	g := *s.offer("B")
	g.Proposer = simID("C")
	g.Masters = []string{simID("B"), simID("C"), simID("D"), simID("E"), simID("F")}
	slices.Sort(g.Masters)
	g.Founders = g.Masters
	for i := range maxAttempts {
		invented := g
		invented.Site = fmt.Sprintf("%016x", 1<<32+i)
		s.nodes["B"].Step(simID("C"),
			message{Kind: kindPrepare, Site: invented.Site, Genesis: &invented, Ballot: Ballot{1, simID("C")}})
		s.execute("B", -1)
	}
	s.inFlight = nil
	s.runRounds(2)
	require.Empty(t, s.founded)
	b, err := s.nodes["B"].blocked()
	require.NoError(t, err)
	s.abandon(t, "B", b.Site)
	s.runRounds(4)
	require.Len(t, s.founded, 1)
}
