package site

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/lab"
)

// The TestLongIncident_ scenarios take the admin's commands from the guides. See also theft_test.go and erase_test.go.

func TestLongIncident_QuorumLoss(t *testing.T) {
	t.Parallel()
	const survivor = "n1"
	s := startIncident(t, 3, withK3sServers(3), withRealPods)
	s.openShop("")
	s.deploy(survivor)
	rows := s.rows()

	require.NoError(t, s.Kill(t.Context(), "n2", "n3"))
	s.guide("backup", "Recover from quorum loss", "kiosk-2", rows[survivor].Hostname).finish()
	s.waitState(fleet.StateConflict)
	first := s.guide("fleet", "Accept a recovery", "kiosk-1", rows["n2"].Hostname)
	first.through(spareFile)
	second := s.guide("fleet", "Accept a recovery", "kiosk-1", rows["n3"].Hostname)
	second.steps = second.steps[1:] // the recovery is accepted
	second.through(spareFile)
	s.install("n2", spareFile)
	s.install("n3", spareFile)
	s.eventually(readyTimeout, "the spares are masters", func() error { return s.checkMasters(survivor, 3) })
	s.waitHealthy()
	s.setPassword(newPassword)
	second.finish()
	s.requireRecovered(survivor)
}

func TestLongIncident_LostSingleMaster(t *testing.T) {
	t.Parallel()
	s := startIncident(t, 3, withK3sServers(1), withRealPods)
	s.openSingleSite()
	lost, successor := s.restoreLostMaster()
	s.muster(api.ExitRefused, "", "--site", incidentSite, "login", "--yes")

	s.setPassword(newPassword)
	guide := s.guide("backup", "On your laptop", "kiosk-1", lost.Hostname)
	guide.through(spareFile)
	s.install(lost.Name, spareFile)
	s.waitHealthy()
	guide.finish()
	s.requireRecovered(successor)
}

// The workers reach the relay only once they miss the master, and the files do not change until the site has them again.
func TestLongIncident_LostSingleMasterInFleet(t *testing.T) {
	t.Parallel()
	s := startIncident(t, 2, withK3sServers(1), withRealPods)
	s.openShop("p2p.masters: 1\n")
	lost, successor := s.restoreLostMaster()

	guide := s.guide("fleet", "Accept a recovery", "kiosk-1", lost.Hostname)
	guide.through(spareFile)
	s.install(lost.Name, spareFile)
	s.waitReady(readyTimeout, s.machines...)
	guide.finish()
	assert.Contains(t, s.run(successor, "muster", "config", "show", "--raw"), "password: first")
	s.setPassword(newPassword)
	s.muster(api.ExitOK, "", "fleet", "apply", "--yes", "--commit", "Change")
	s.requireRecovered(successor)
}

// restoreLostMaster deploys the application on the workers, destroys the master after a backup, and restores that.
func (s *incident) restoreLostMaster() (lost lab.NodeStatus, successor string) {
	rows, master, workers := s.rows(), s.masters()[0], s.byRole()["worker"]
	s.deploy(workers...)
	written := time.Now()
	hold(s.t, time.Second) // a snapshot's timestamp is rounded down to the second
	successor, backup := s.backUp(master, workers, written)
	require.NoError(s.t, s.Wipe(s.t.Context(), master))
	guide := s.guide("backup", "Restore the backup", "kiosk-2", rows[successor].Hostname, "20261221-031500", backup.Name)
	assert.Contains(s.t, guide.through("snapshot list"), backup.Name)
	guide.finish()
	return rows[master], successor
}
