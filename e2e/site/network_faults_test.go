package site

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// startFiveNodeMesh starts three masters and two workers without Kubernetes, for tests of the mesh and the ledger.
func startFiveNodeMesh(t testing.TB) *testSite {
	t.Helper()
	config := newConfig(t)
	config.Masters, config.MinimumNodes, config.NoK3s = 2, 5, true
	s := startSite(t, 5, config, withoutK3sBinary)
	s.waitConverged(formTimeout, 3, false)
	return s
}

// waitSeenDead waits until observer considers target dead.
func (s *testSite) waitSeenDead(observer, target string) {
	s.t.Helper()
	s.eventually(shortTimeout, observer+" notices that "+target+" is gone", func() error {
		dead, err := s.isDead(observer, target)
		if err == nil && !dead {
			err = fmt.Errorf("%s is not dead to it", target)
		}
		return err
	})
}

// isDead reports whether observer lists target as unreachable.
func (s *testSite) isDead(observer, target string) (bool, error) {
	rows, err := s.ListNodes(s.t.Context(), observer)
	if err != nil {
		return false, err
	}
	for _, row := range rows {
		if row.ID == s.id(target) {
			return row.Phase == api.PhaseUnreachable, nil
		}
	}
	return false, fmt.Errorf("%s does not list %s", observer, target)
}

// In a 2|3 partition the majority keeps committing and the minority reports lost quorum. After healing, all nodes have
// the majority's commits and unchanged assignments.
func TestPartition_MajorityCommitsAndSiteHeals(t *testing.T) {
	t.Parallel()
	s := startFiveNodeMesh(t)
	before := s.assignments()
	masters := s.masters()
	workers := s.others(masters...)
	large, small := []string{masters[0], masters[1], workers[0]}, []string{masters[2], workers[1]}
	require.NoError(t, s.Partition(t.Context(), large, small))
	for _, node := range small {
		s.eventually(shortTimeout, node+" says that there is no quorum", func() error {
			status, err := s.status(node)
			if err == nil && status.Quorum {
				err = fmt.Errorf("%+v", status)
			}
			return err
		})
	}
	s.eventually(shortTimeout, "the larger side decides", func() error {
		_, err := s.Exec(t.Context(), large[1], "muster", "site", "dns", "set", "cut", "192.0.2.7")
		return err
	})
	rows, err := s.ledger(small[1], "dns/cut")
	require.NoError(t, err)
	require.Empty(t, rows, "a decision crossed the cut")
	s.waitCondition(shortTimeout, small[0], condition.QuorumLost, "2 of 3")

	require.NoError(t, s.Heal(t.Context()))
	s.eventually(2*shortTimeout, "the smaller side has what was decided", func() error {
		for _, node := range s.names() {
			rows, err := s.ledger(node, "dns/cut")
			if err != nil || len(rows) != 1 {
				return fmt.Errorf("%s: %v %w", node, rows, err)
			}
		}
		return nil
	})
	s.waitConverged(2*shortTimeout, 3, false)
	require.Equal(t, before, s.assignments())
}

// A worker can receive but not send. It must neither cause false suspicion among the others nor block commits, and must
// recover when the link does.
func TestPartition_OneWayLossAffectsOnlyThatNode(t *testing.T) {
	s := startFiveNodeMesh(t)
	muted := s.others(s.masters()...)[0]
	linkDown := lab.DropOut
	require.NoError(t, s.Link(t.Context(), muted, lab.LinkChange{Drop: &linkDown}))
	rest := s.others(muted)
	for _, node := range rest {
		s.waitSeenDead(node, muted)
	}
	s.eventually(shortTimeout, "the others decide", func() error {
		_, err := s.Exec(t.Context(), s.masters()[0], "muster", "site", "dns", "set", "heard", "192.0.2.8")
		return err
	})
	for _, node := range rest {
		for _, other := range rest {
			dead, err := s.isDead(node, other)
			require.NoError(t, err)
			require.False(t, dead, "%s holds %s dead", node, other)
		}
	}
	require.NoError(t, s.Heal(t.Context()))
	s.waitConverged(2*shortTimeout, 3, false)
}

// A three-second freeze causes at most suspicion. A coordinator frozen for longer loses its leadership, but keeps its
// assignment.
func TestCoordinator_FreezeCostsOnlyLeadership(t *testing.T) {
	s := startFiveNodeMesh(t)
	before := s.assignments()
	frozen, start := s.coordinator(), time.Now()
	require.NoError(t, s.Signal(t.Context(), frozen, unix.SIGSTOP))
	hold(t, 3*time.Second)
	require.NoError(t, s.Signal(t.Context(), frozen, unix.SIGCONT))
	// By now, gossip would have declared dead any node that had not refuted a suspicion.
	hold(t, 10*time.Second)
	for _, node := range s.names() {
		require.Empty(t, s.deathTimes(node, start), "%s called somebody dead when %s stood still for 3 s", node, frozen)
	}

	frozen = s.coordinator()
	require.NoError(t, s.Signal(t.Context(), frozen, unix.SIGSTOP))
	s.eventually(shortTimeout, "another coordinator", func() error {
		for _, node := range s.others(frozen) {
			status, err := s.status(node)
			if err != nil {
				return err
			}
			if status.Coordinator == "" || status.Coordinator == s.id(frozen) {
				return fmt.Errorf("%s names %q", node, status.Coordinator)
			}
		}
		return nil
	})
	require.NoError(t, s.Signal(t.Context(), frozen, unix.SIGCONT))
	s.waitConverged(2*shortTimeout, 3, false)
	require.Equal(t, before, s.assignments())
}

// One master has 30 % loss and 200 ms delay each way, and a worker's link flaps. Commits still succeed, and the site
// converges afterwards.
func TestLedger_CommitsOverLossyAndFlappingLinks(t *testing.T) {
	t.Parallel()
	s := startFiveNodeMesh(t)
	masters := s.masters()
	bad, flapping := masters[2], s.others(masters...)[0]
	loss, delay := 30.0, 200*time.Millisecond
	require.NoError(t, s.Link(t.Context(), bad, lab.LinkChange{Loss: &loss, Delay: &delay}))
	for i := range 5 {
		linkDown := i%2 == 0
		require.NoError(t, s.Link(t.Context(), flapping, lab.LinkChange{Down: &linkDown}))
		s.eventually(2*shortTimeout, "a decision through the bad link", func() error {
			_, err := s.Exec(t.Context(), bad, "muster", "site", "dns", "set", fmt.Sprintf("bad%d", i), "192.0.2.9")
			return err
		})
	}
	require.NoError(t, s.Heal(t.Context()))
	s.waitConverged(2*shortTimeout, 3, false)
	for i := range 5 {
		s.eventually(shortTimeout, "the flapping node has what was decided", func() error {
			rows, err := s.ledger(flapping, fmt.Sprintf("dns/bad%d", i))
			if err == nil && len(rows) != 1 {
				err = fmt.Errorf("dns/bad%d: %v", i, rows)
			}
			return err
		})
	}
}

// A coordinator with a full disk cannot apply its decisions, yet Raft's preallocated log would let it lead forever. It
// must transfer leadership, report the problem, and recover once there is disk space.
func TestCoordinator_TransfersLeadershipOnFullDisk(t *testing.T) {
	t.Parallel()
	s := startFiveNodeMesh(t)
	full := s.coordinator()
	// Move the state directory to a small file system while the agent is stopped.
	require.NoError(t, s.KillAgent(t.Context(), full, unix.SIGKILL))
	s.run(full, "sh", "-ec", `cd /usr/local/.muster
mkdir /tmp/kept && cp -a . /tmp/kept/
mount -t tmpfs -o size=32m tmpfs /usr/local/.muster
cp -a /tmp/kept/. /usr/local/.muster/`)
	require.NoError(t, s.Start(t.Context(), full))
	s.waitConverged(2*shortTimeout, 3, false)
	// Force elections until the node with the small disk is the coordinator.
	for other := s.coordinator(); other != full; other = s.coordinator() {
		require.NoError(t, s.Signal(t.Context(), other, unix.SIGSTOP))
		s.eventually(shortTimeout, "another coordinator than "+other, func() error {
			status, err := s.status(full)
			if err == nil && (status.Coordinator == "" || status.Coordinator == s.id(other)) {
				err = fmt.Errorf("it is still %q", status.Coordinator)
			}
			return err
		})
		require.NoError(t, s.Signal(t.Context(), other, unix.SIGCONT))
		s.waitConverged(2*shortTimeout, 3, false)
	}

	s.run(full, "sh", "-c", "dd if=/dev/zero of=/usr/local/.muster/rubbish bs=4k 2>/dev/null; true")
	rest := slices.DeleteFunc(s.masters(), func(name string) bool { return name == full })
	// The last page of each file still fits a few commits.
	decided := 0
	s.eventually(2*shortTimeout, "decisions meet the full disk", func() error {
		if _, err := s.Exec(t.Context(), rest[0], "muster", "site", "dns", "set", fmt.Sprintf("full%d", decided%16),
			fmt.Sprintf("192.0.2.%d", decided%250)); err != nil {
			return err
		}
		decided++
		status, err := s.status(rest[0])
		if err == nil && (status.Coordinator == "" || status.Coordinator == s.id(full)) {
			err = fmt.Errorf("after %d decisions the coordinator is %q", decided, status.Coordinator)
		}
		return err
	})
	s.waitWhy(shortTimeout, full, "no space left on device")

	s.run(full, "rm", "/usr/local/.muster/rubbish")
	s.waitConverged(2*shortTimeout, 3, false)
	s.eventually(shortTimeout, "it has what was decided meanwhile", func() error {
		rows, err := s.ledger(full, "dns/full0")
		if err == nil && len(rows) != 1 {
			err = fmt.Errorf("%v", rows)
		}
		return err
	})
}
