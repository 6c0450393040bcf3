package site

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

// The witness is installed on a second server, and its name leads each master to another one, as during a change of DNS.
func TestLongWitness_NeverMakesTwoWritersWhileOldServerRuns(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.Masters, config.MinimumNodes = true, 1, 2
	old, next := openWitness(t, t.TempDir(), config.Token), openWitness(t, t.TempDir(), config.Token)
	config.Witness = old.spec.String()
	s := startSite(t, 2, config, withoutK3sBinary)
	_, stopOld := s.serveWitness(old, witnessPort)
	s.serveWitness(next, otherWitnessPort)
	redirect := func(name string) {
		s.run(name, "sh", "-c", fmt.Sprintf("iptables -t nat -A OUTPUT -p tcp --dport %d -j DNAT --to-destination :%d",
			witnessPort, otherWitnessPort))
		stopOld() // ends the open connections
		_, stopOld = s.serveWitness(old, witnessPort)
	}
	waitForVote := func(other roles.Tiebreaker) (vote roles.Tiebreaker) {
		s.eventually(readyTimeout, "another incarnation votes", func() error {
			record, err := s.readTiebreaker("n1")
			if err != nil {
				return err
			}
			if vote = *record; !vote.IsAssigned() || vote.Incarnation == other.Incarnation {
				return fmt.Errorf("%+v", vote)
			}
			return s.checkNoConditions("n1", "n2")
		})
		s.waitFaultTolerance("n1", eitherMayFail)
		return vote
	}
	write := func(name, record string) error {
		_, err := s.Exec(t.Context(), name, "muster", "site", "dns", "set", record, "192.0.2.1")
		return err
	}
	s.waitReady(formTimeout)
	first := waitForVote(roles.Tiebreaker{})

	require.NoError(t, s.Partition(t.Context(), []string{"n1"}, []string{"n2"}))
	winner, loser := "n1", "n2"
	s.eventually(readyTimeout, "one master continues with the old server", func() error {
		winner, loser = loser, winner
		return write(winner, "alone")
	})
	redirect(loser)
	s.waitOutput(shortTimeout, "TiebreakerStateLost", loser, "muster", "status", "-o", "json")
	for range 3 {
		require.Error(t, write(loser, "split"))
		require.NoError(t, write(winner, "alone"))
	}

	t.Log("Once both masters reach the new server, it votes, and the old one is not needed.")
	redirect(winner)
	require.NoError(t, s.Heal(t.Context()))
	waitForVote(first)
	s.waitRecord(roles.PrefixDNS+"alone", "192.0.2.1", loser)
	require.NoError(t, s.Kill(t.Context(), winner))
	s.eventually(readyTimeout, "the other master continues with the new server", func() error { return write(loser, "after") })
	require.NotContains(t, s.run(loser, "muster", "site", "ledger", roles.PrefixDNS), "split")
}
