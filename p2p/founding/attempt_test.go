package founding

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// largeSite has more founders than one transmission of a promise reaches.
const largeSite = "ABCDEFGHIJKLMN"

func TestPromise_GoesToProposerAndRotatesThroughFounders(t *testing.T) {
	s := newSim(t, largeSite)
	s.propose("A")
	g := s.nodes["A"].attempts.promised().Genesis
	for _, name := range strings.Split(largeSite[1:], "") {
		m := s.nodes[name]
		m.node.setAlive(g.Founders)
		m.Step(g.Proposer, message{Kind: kindPromiseRequest, Site: g.Site, Genesis: &g})
		reached := map[string]bool{}
		for range 2 {
			var recipients []string
			for _, env := range m.Output().Send {
				recipients = append(recipients, env.Peer)
				reached[env.Peer] = true
			}
			require.Len(t, recipients, 1+promiseFanout)
			require.Contains(t, recipients, g.Proposer)
			m.attempts.promised().resend()
		}
		require.Len(t, reached, len(largeSite)-1)
	}
}

func TestLongFounding_LargeSiteFormsDespiteFaultsAfterProposal(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := strings.Split(largeSite, "")
		s := newSim(t, largeSite)
		s.minFounders = 5
		s.propose("A")
		for range rapid.IntRange(0, 200).Draw(t, "delivered") {
			if len(s.inFlight) > 0 {
				s.deliver(0, false, -1)
			}
		}
		chaos(t, s, rapid.SampledFrom(names), rapid.IntRange(0, 20).Draw(t, "steps"))

		s.inFlight, s.cut = nil, func(string, string) bool { return false }
		for _, name := range names {
			if s.nodes[name] == nil {
				s.start(name)
			}
		}
		if rapid.Bool().Draw(t, "proposer is lost") {
			s.kill("A")
		}
		s.runRounds(6 * simTicks.Stall)
		require.NotEmpty(t, s.founded)
		for name, m := range s.nodes {
			require.Nil(t, m.attempts.promised(), "%s hangs: %v", name, m.WaitReasons(nil))
		}
	})
}
