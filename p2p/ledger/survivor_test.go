package ledger

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/roles"
)

// demoteLost makes a master that is off a worker, and cuts the survivor's power once Raft is down to that many servers.
// The last change may be on its disk without being committed.
func (s *chaosRun) demoteLost(lost, servers int) {
	survivor := s.nodes[1-lost]
	s.setMasters(map[*testNode]roles.Role{s.nodes[lost]: roles.Worker})
	s.wanted.Store(0)
	eventually(s.t, "the voters change", func() bool { return len(survivor.currentVoter().Servers()) <= servers })
	s.cutPower(1 - lost)
}

// A master that was demoted in its absence returns to a witness that still has its vote state. Whichever step the
// survivor had reached, only the survivor commits.
func runLoneSurvivor(t *testing.T, seed uint64) {
	repairtest.SkipSyncs(t)
	synctest.Test(t, func(t *testing.T) {
		s := newChaosRun(t, seed)
		s.waitForRedundancy()
		lost, servers := s.IntN(2), 1+int(seed%3)
		survivor := 1 - lost
		s.cutPower(lost)
		s.waitForCommit("one master is alone")
		s.demoteLost(lost, servers)
		s.powerOn(lost)
		s.requireNoCommit(lost)

		s.net.Cut(s.nodes[0].id(), s.nodes[1].id())
		s.offline.Store(servers == 1)
		s.powerOn(survivor)
		s.waitForCommit("the survivor is back")
		s.waitForTiebreaker(1, 0)
		s.offline.Store(false)
		s.sleepUpTo(10 * time.Second)
		require.False(t, s.nodes[lost].IsLeader())

		s.net.Heal()
		if keepsOldServer := s.IntN(2) == 0; !keepsOldServer {
			require.NoError(t, s.nodes[lost].SetVoter(false))
		}
		s.nextTiebreaker(s.nodes[0], s.nodes[1])
		s.scaleMasters(2, s.number)
		s.waitForRedundancy()
		s.powerCycle(survivor, "the master that returned is alone")
		s.check()
	})
}

func TestLoneSurvivor_IsTheOnlyWriter(t *testing.T) { runLoneSurvivor(t, 0) }

func TestLongLoneSurvivor_IsTheOnlyWriterAfterAnyStep(t *testing.T) {
	for seed := range uint64(24) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runLoneSurvivor(t, seed) })
	}
}
