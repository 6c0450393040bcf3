package tiebreaker

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// electionTime outlasts K3s's longest election timeout and the witness's lease.
const electionTime = 14 * time.Second

// The survivor removes the lost machine and then the tiebreaker, and loses power after each step. Each time, the lost
// machine returns with its old data, and reaches a witness that still has the vote.
func TestLongTwoNodeEtcd_LoneSurvivorIsTheOnlyWriter(t *testing.T) {
	s := newSite(t)
	a, b := s.machines[0], s.machines[1]
	w := s.startWorkload()
	lost, err := newClient(t, b).id()
	require.NoError(t, err)
	b.cutPower()
	w.waitForWrite(time.Now())
	b.setIsolated("on")
	for _, member := range []string{fmt.Sprintf("%x", lost), s.tiebreakerID} {
		a.changeMember(cmdRemove, member)
		a.cutPower()
		b.powerOn()
		require.Never(t, func() bool {
			_, err := newClient(t, b).put("stale", "")
			return err == nil
		}, electionTime, time.Second, "the lost machine and the witness have quorum")
		a.powerOn()
		w.waitForWrite(time.Now())
		b.cutPower()
	}

	b.setIsolated("off")
	s.addTiebreaker()
	s.startWitness() // a new tiebreaker has a new vote state
	a.cutPower()
	a.powerOn()
	a.changeMember(cmdPromote, s.tiebreakerID)
	require.NoError(t, os.RemoveAll(b.root))
	b.copyCAs(a)
	b.setLink("up")
	b.startEtcd(a.ip)
	b.startProxy()
	w.waitForRedundancy()
	w.requireSameHash()
	t.Log(w.verify())
}

// No client writes here, so nothing else makes etcd record that the removal is committed.
func TestLongTwoNodeEtcd_RemovalOfTiebreakerSurvivesPowerCut(t *testing.T) {
	s := newSingleMachineSite(t)
	a := s.machines[0]
	s.addTiebreaker()
	a.startProxy()
	a.changeMember(cmdPromote, s.tiebreakerID)
	a.changeMember(cmdRemove, s.tiebreakerID)
	a.cutPower()
	a.setLink("up")
	a.startEtcd()
	eventually(t, 2*electionTime, "a write without the tiebreaker", func() error {
		_, err := newClient(t, a).put("alone", "")
		return err
	})
}
