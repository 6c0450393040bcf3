package founding

import (
	"bytes"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
)

// Each golden transcript holds the messages of one scenario. Regenerate them with UPDATE=1 and review the diff.
func TestFounding_MatchesGoldenTranscripts(t *testing.T) {
	for name, run := range map[string]func(t *testing.T, s *sim){
		"three founders": func(t *testing.T, s *sim) {
			s.runRounds(1)
			s.requireOneSite(t, "ABC")
		},
		"overlapping views": func(t *testing.T, s *sim) {
			s.masters = 1
			s.views["A"], s.views["B"], s.views["C"] = []string{"A", "B"}, []string{"B", "C"}, []string{"B", "C"}
			s.propose("A")
			s.nodes["B"].discovery.waitTicks = simTicks.Propose // B does not wait for A
			s.nodes["C"].discovery.waitTicks = -1000
			s.tick("B")
			s.runRounds(8)
			require.Len(t, s.founded, 1)
		},
		"proposer dies before it tells": func(t *testing.T, s *sim) {
			s.propose("A")
			s.deliver(0, false, -1) // request to B
			s.deliver(0, false, -1) // request to C
			s.kill("A")
			s.runRounds(2)
			s.start("A")
			s.runRounds(1)
			s.requireOneSite(t, "ABC")
		},
		"founder dies before it promises": func(t *testing.T, s *sim) {
			s.propose("A")
			s.kill("C")
			s.runRounds(simTicks.Abort + 2)
			require.Len(t, s.aborted, 1)
			s.start("C")
			s.runRounds(6)
			s.requireOneSite(t, "ABC")
		},
		"proposer and its disk are gone": func(t *testing.T, s *sim) {
			s.propose("A")
			s.deliver(0, false, -1) // request to B; the one to C is lost
			s.inFlight = nil
			s.kill("A")
			s.runRounds(simTicks.Abort + 2)
			require.Len(t, s.aborted, 1, "%v", s.nodes["B"].WaitReasons(nil))
			require.Nil(t, s.nodes["B"].attempts.promised())
		},
		"one master of three decides nothing alone": func(t *testing.T, s *sim) {
			s.propose("A")
			for len(s.inFlight) > 0 && !strings.Contains(string(s.inFlight[0].raw), `"accept"`) {
				s.deliver(0, false, -1)
			}
			kept := s.inFlight // A has persisted a commit vote, but not delivered it
			s.inFlight = nil
			s.kill("A")
			s.kill("B") // one master left, which must not decide alone
			s.runRounds(simTicks.Stall)
			require.Empty(t, s.founded)
			require.Empty(t, s.aborted)
			s.inFlight = kept
			s.start("B")
			s.runRounds(3)
			s.start("A")
			s.runRounds(3)
			s.requireOneSite(t, "ABC")
		},
		"what a majority voted for is repeated": func(t *testing.T, s *sim) {
			s.start("D")
			for _, n := range "ABCD" {
				s.views[string(n)] = []string{"A", "B", "C", "D"}
			}
			s.cut = func(from, to string) bool { return from == "D" && to != "A" } // only A receives D's promise
			s.propose("A")
			for s.nodes["A"].attempts.promised().proposal == nil {
				s.deliver(0, false, -1)
			}
			s.cut = func(_, to string) bool { return to == "C" }
			for len(s.founded) == 0 { // A and B have voted, and only A knows
				s.deliver(0, false, -1)
			}
			s.inFlight = nil
			s.kill("A")
			s.kill("D")
			s.cut = func(string, string) bool { return false }
			s.runRounds(2 * simTicks.Abort) // B and C lack D's promise, but must not abort
			s.start("A")
			s.start("D")
			s.runRounds(2)
			s.requireOneSite(t, "ABCD")
		},
		"proposer returns with a commit that was aborted": func(t *testing.T, s *sim) {
			s.start("D")
			for _, n := range "ABCD" {
				s.views[string(n)] = []string{"A", "B", "C", "D"}
			}
			s.cut = func(from, to string) bool { return from == "D" && to != "A" } // only A receives D's promise
			s.propose("A")
			for s.nodes["A"].attempts.promised().proposal == nil {
				s.deliver(0, false, -1)
			}
			require.True(t, s.nodes["A"].attempts.promised().Accepted.Commit)
			s.inFlight = nil
			s.kill("A")
			s.kill("D")
			s.runRounds(simTicks.Abort + 2)
			require.Len(t, s.aborted, 1)
			s.start("A")
			s.runRounds(2)
			require.Nil(t, s.nodes["A"].attempts.promised())
			require.Empty(t, s.founded)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, "ABC")
			var log bytes.Buffer
			s.log = &log
			run(t, s)
			for _, n := range slices.Sorted(maps.Keys(s.nodes)) {
				c, ok := s.nodes[n].Founded()
				if ok {
					fmt.Fprintf(&log, "%s: founded site %s\n", n, strings.TrimLeft(c.Genesis.Site, "0"))
				} else {
					fmt.Fprintf(&log, "%s: free\n", n)
				}
			}
			golden(t, filepath.Join("testdata", "genesis", strings.ReplaceAll(name, " ", "-")+".txt"), log.Bytes())
		})
	}
}

func golden(t *testing.T, path string, got []byte) {
	t.Helper()
	if os.Getenv("UPDATE") != "" {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got))
}

// Under random message loss, duplication, delay, partitions, power cuts and diverging views, sim.checkInvariants holds
// at every disk write. Once all nodes are up and connected, a site is founded and no node is stuck.
func TestFounding_IsSafeAndLiveUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := "ABCDE"[:rapid.IntRange(2, 5).Draw(t, "nodes")]
		s := newSim(t, names)
		s.masters = rapid.SampledFrom([]int{1, 3}).Draw(t, "masters")
		for i, n := range names {
			switch {
			case rapid.Bool().Draw(t, "own view"):
				var view []string
				for j, o := range names {
					if i == j || rapid.Bool().Draw(t, "sees") {
						view = append(view, string(o))
					}
				}
				if len(view) > 1 {
					s.views[string(n)] = view
				}
			}
		}
		node := rapid.SampledFrom(strings.Split(names, ""))
		chaos(t, s, node, rapid.IntRange(0, 120).Draw(t, "steps"))

		s.cut = func(string, string) bool { return false }
		for _, n := range names {
			if s.nodes[string(n)] == nil {
				s.start(string(n))
			}
			s.views[string(n)] = strings.Split(names, "")
		}
		s.runRounds(6 * simTicks.Stall)
		for _, n := range names {
			m := s.nodes[string(n)]
			_, founded := m.Founded()
			require.True(t, founded || m.otherSite != "" || len(s.founded) > 0 && m.attempts.promised() == nil,
				"%c hangs: %v", n, m.WaitReasons(nil))
		}
		require.NotEmpty(t, s.founded)
	})
}

func chaos(t *rapid.T, s *sim, node *rapid.Generator[string], steps int) {
	for range steps {
		crashAfter := -1
		if rapid.IntRange(0, 9).Draw(t, "power") == 0 {
			crashAfter = rapid.IntRange(0, 3).Draw(t, "power for")
		}
		switch rapid.SampledFrom([]string{
			"deliver", "deliver", "deliver", "tick", "tick", "lose", "again", "kill", "start", "start", "cut", "burst",
			"flow", "flow",
		}).Draw(t, "step") {
		case "tick":
			n := node.Draw(t, "node")
			if m := s.nodes[n]; m != nil {
				m.Tick(s.alive(n), s.offer(n))
				s.execute(n, crashAfter)
			}
		case "deliver", "again", "lose":
			if len(s.inFlight) == 0 {
				continue
			}
			i := rapid.IntRange(0, len(s.inFlight)-1).Draw(t, "letter")
			if rapid.IntRange(0, 5).Draw(t, "delivery") == 0 {
				s.inFlight = slices.Delete(s.inFlight, i, i+1)
				continue
			}
			s.deliver(i, rapid.IntRange(0, 3).Draw(t, "twice") == 0, crashAfter)
		case "kill":
			s.kill(node.Draw(t, "node"))
		case "start":
			if n := node.Draw(t, "node"); s.nodes[n] == nil {
				s.start(n)
			}
		case "cut":
			isolated := node.Draw(t, "node")
			if rapid.Bool().Draw(t, "heal") {
				isolated = ""
			}
			s.cut = func(a, b string) bool { return (a == isolated) != (b == isolated) }
		case "flow": // deliver several messages in order
			for range rapid.IntRange(1, 20).Draw(t, "letters") {
				if len(s.inFlight) > 0 {
					s.deliver(0, false, -1)
				}
			}
		case "burst": // time passes at one node only
			n := node.Draw(t, "node")
			for range rapid.IntRange(1, simTicks.Stall).Draw(t, "ticks") {
				s.tick(n)
			}
		}
	}
}

// A proposer that is not a master has no acceptor state in which to record its ballots. If it reused a ballot, both
// "commit" and "abort" could be chosen.
func TestBallot_IsNotReusedAfterCrash(t *testing.T) {
	s := newSim(t, "ABCD")
	s.propose("A")
	for s.nodes["D"].attempts.promised() == nil {
		s.deliver(0, false, -1)
	}
	for _, n := range "ABC" {
		s.kill(string(n))
	}
	used := map[Ballot]bool{}
	for range 3 {
		for s.nodes["D"].attempts.promised().proposal == nil {
			s.tick("D")
		}
		b := s.nodes["D"].attempts.promised().proposal.ballot
		require.False(t, used[b], "ballot %v twice", b)
		used[b] = true
		s.kill("D")
		s.start("D")
	}
}

func TestFounding_ReportsUnreachableSoleMaster(t *testing.T) {
	s := newSim(t, "AB")
	s.propose("A")
	s.deliver(0, false, -1)
	s.kill("A")
	s.runRounds(2 * simTicks.Stall)
	require.Empty(t, s.aborted, "one founder must not decide without the only master")
	stalled, found := s.nodes["B"].WaitReasons(nil).RootCauses(nil).Find(condition.FoundingStalled)
	require.True(t, found)
	require.Equal(t, simID("A"), stalled.Args["masters"])
	s.start("A")
	s.runRounds(4)
	s.requireOneSite(t, "AB")
}

func TestFounding_FounderNeverPromisesToSecondSite(t *testing.T) {
	s := newSim(t, "ABC")
	s.runRounds(1)
	first := s.requireOneSite(t, "ABC")
	s.start("D")
	s.views["D"] = []string{"A", "B", "D"}
	s.nodes["D"].discovery.waitTicks = 100
	s.runRounds(2 * simTicks.Stall)
	require.Equal(t, map[string]Certificate{first.Genesis.Site: first}, s.founded)
	conditiontest.Match(t, condition.TypeJoinPending.Pending("without this node"), s.nodes["D"].WaitReasons(nil)[0])
}

func TestFounding_MemberHelpsAbortButNeverPromises(t *testing.T) {
	s := newSim(t, "ABC")
	s.propose("A")
	s.nodes["C"].node.IsMember = true // joined another site since the roll call
	delete(s.views, "C")
	s.runRounds(3)
	require.Len(t, s.aborted, 1)
	require.Empty(t, s.founded)
	require.Empty(t, s.promisedTo[simID("C")])
}

func TestFounding_RecreatesEvictedAbortProof(t *testing.T) {
	s := newSim(t, "ABC")
	s.propose("A")
	s.deliver(0, false, -1) // B promises, but the message is lost
	s.inFlight = nil
	s.kill("B")
	s.runRounds(simTicks.Abort + 4)
	s.kill("B")
	site := slices.Collect(maps.Keys(s.aborted))[0]
	for _, n := range "AC" {
		s.nodes[string(n)].state.Proofs = nil
	}
	s.start("B")
	require.NotNil(t, s.nodes["B"].attempts.promised())
	for _, n := range "AC" {
		s.views[string(n)] = []string{"X"}
	}
	s.views["X"] = nil
	s.runRounds(2 * simTicks.Stall)
	require.True(t, slices.ContainsFunc(s.nodes["B"].state.Aborted, func(a abortedSite) bool { return a.Site == site }))
}

func TestFounding_IgnoresForgedMessages(t *testing.T) {
	s := newSim(t, "ABC")
	s.propose("A")
	for len(s.inFlight) > 0 && !strings.Contains(string(s.inFlight[0].raw), `"accept"`) {
		s.deliver(0, false, -1)
	}
	a := s.nodes["A"].attempts.promised()
	g := a.Genesis
	vote := Vote{Site: g.Site, GenesisDigest: g.Digest(), Master: simID("C"), Commit: true}
	vote.Signature, _ = simSign(simID("B"))(voteContext, vote.signedBytes())
	b := s.nodes["B"]
	before := fmt.Sprintf("%+v", b.state)
	for name, msg := range map[string]message{
		"vote of another":         {Kind: kindVoted, Site: g.Site, Vote: &vote},
		"commit without promises": {Kind: kindAccept, Site: g.Site, Genesis: &g, Accepted: &acceptance{Commit: true}},
		"abort on ballot 0":       {Kind: kindAccept, Site: g.Site, Genesis: &g, Accepted: &acceptance{}},
		"ballot of another":       {Kind: kindPrepare, Site: g.Site, Genesis: &g, Ballot: Ballot{9, simID("A")}},
		"round beyond all": {
			Kind: kindPrepare, Site: g.Site, Genesis: &g, Ballot: Ballot{math.MaxUint64, simID("C")},
		},
		"certificate, no votes": {
			Kind: kindFounded, Site: g.Site, Certificate: &Certificate{Genesis: g, Promises: sortedValues(a.promises)},
		},
		"abort without votes": {Kind: kindAborted, Site: g.Site, Abort: &abortProof{Genesis: g}},
		"no record":           {Kind: kindPromiseRequest, Site: g.Site},
		"unknown kind":        {Kind: "x", Site: g.Site},
	} {
		b.Step(simID("C"), msg)
		out := b.Output()
		require.Nil(t, out.State, name)
		require.Equal(t, before, fmt.Sprintf("%+v", b.state), name)
	}
}
