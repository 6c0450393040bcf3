package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
)

// A site grows from one master on SQLite to two and three, then shrinks to one, under continuous writes. Writes pause
// once, while K3s migrates from SQLite to etcd.
func TestLongMasters_ScaleFromOneToThreeAndBack(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 3
	s := startSite(t, 3, config, withK3sServers(3))
	s.waitReady(readyTimeout)
	first := s.masters()[0]
	require.NoError(t, s.checkSQLite(first))
	w := s.startWriter(first)
	s.eventually(shortTimeout, "somebody writes", func() error { return w.checkCountAbove(20) })
	witness := s.startOtherWitness()
	w.takeLongestGap()
	for _, want := range []int{2, 3, 2, 1} {
		before := w.count()
		s.setMasters(first, want, witness)
		s.waitMasters(first, want)
		t.Logf("nothing was written for %.1f s at most while the site came to %d masters, and %d writes were acknowledged",
			w.takeLongestGap().Seconds(), want, w.count()-before)
	}
	s.waitReady(readyTimeout)
	require.Error(t, s.checkSQLite(first))
	w.requireNoLostWrites(s.masters()...)
}

// waitMasters waits until the site has the given number of masters. With two masters it also waits for the tiebreaker,
// a third etcd member, which must be absent otherwise.
func (s *testSite) waitMasters(via string, want int) {
	s.t.Helper()
	s.eventually(2*readyTimeout, fmt.Sprintf("there are %d masters", want), func() error {
		return errors.Join(s.checkMasters(via, want), s.checkNoConditions(s.names()...))
	})
}

func (s *testSite) checkMasters(via string, want int) error {
	if masters := s.masters(); len(masters) != want {
		return fmt.Errorf("the masters are %v", masters)
	}
	if want == 2 {
		return s.checkTiebreaker(via)
	}
	return s.checkNoTiebreaker(via)
}

// The ledger's voters follow the number of masters, even without Kubernetes.
func TestLongMasters_ScaleWithoutKubernetes(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 3, true
	s := startSite(t, 3, config)
	s.waitReady(readyTimeout)
	first, witness := s.masters()[0], s.startOtherWitness()
	for _, want := range []int{2, 3, 2, 1} {
		s.setMasters(first, want, witness)
		s.eventually(readyTimeout, fmt.Sprintf("there are %d masters", want), func() error {
			status, err := s.status(first)
			if err == nil && (len(status.Voters) != want || !status.Quorum) {
				err = fmt.Errorf("%+v", status)
			}
			return errors.Join(err, s.checkMasters(first, want), s.checkNoConditions(s.names()...))
		})
		s.requireCommit(first, fmt.Sprintf("of-%d-%d", want, time.Now().Unix()))
	}
	votes := regexp.MustCompile(`change=promote voter=(third)?`).FindStringSubmatch(s.agentLog(first))
	require.Equal(t, "third", votes[1], "two masters needed each other")
}

// The power fails while K3s migrates from SQLite to etcd. The partial etcd data must not be used. A power cut can also
// leave the CA file empty. K3s normally restores that file from SQLite, but not during the migration.
func TestLongEtcdMigration_SurvivesPowerCuts(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 1
	s := startSite(t, 1, config)
	s.waitReady(readyTimeout)
	w := s.startWriter("n1")
	s.eventually(shortTimeout, "somebody writes", func() error { return w.checkCountAbove(100) })
	server := filepath.Join(s.NodeDir("n1"), "var-lib-rancher/k3s/server")
	databases, caFile := filepath.Join(server, "db"), filepath.Join(server, "tls/server-ca.crt")
	ca := s.clusterCA("n1")
	// SQLite may lose its last second, which is not the migration's fault.
	require.NoError(t, s.Signal(t.Context(), "n1", unix.SIGSTOP))
	s.syncDisks()
	s.cutPower("n1")
	require.NoError(t, os.Truncate(caFile, 0))
	require.NoError(t, s.Start(t.Context(), "n1"))
	s.waitReady(readyTimeout)
	require.Equal(t, ca, s.clusterCA("n1"))

	s.setMasters("n1", 2, s.startOtherWitness())
	for i, cut := range []struct {
		attempt   int // the count starts again once K3s has restored the CA
		after     time.Duration
		emptiesCA bool
	}{{attempt: 1}, {attempt: 2, emptiesCA: true}, {attempt: 1, after: 500 * time.Millisecond}} {
		try := fmt.Sprintf(`"migration_attempts":%d`, cut.attempt)
		require.Eventually(t, func() bool {
			marker, err := os.ReadFile(filepath.Join(databases, "muster.json"))
			_, walErr := os.Stat(filepath.Join(databases, "etcd/member/wal"))
			return err == nil && walErr == nil && strings.Contains(string(marker), try)
		}, readyTimeout, 5*time.Millisecond, "K3s begins")
		time.Sleep(cut.after)
		require.NoError(t, s.Kill(t.Context(), "n1"))
		t.Logf("power cut %d: SQLite is there: %v", i+1, s.checkSQLite("n1") == nil)
		if cut.emptiesCA {
			require.NoError(t, os.Truncate(caFile, 0))
		}
		require.NoError(t, s.Start(t.Context(), "n1"))
	}
	s.eventually(readyTimeout, "etcd has all", func() error {
		if s.checkSQLite("n1") == nil {
			return errors.New("it has not")
		}
		return nil
	})
	s.waitReady(readyTimeout)
	s.eventually(shortTimeout, "it waits for a second machine alone", func() error {
		all, err := s.conditions("n1")
		if err != nil {
			return err
		}
		if open, _ := all.Find(condition.MasterSlotsRequireNodes); open.Args["missing"] != "1" || strings.Contains(fmt.Sprint(all), "SQLite") {
			return fmt.Errorf("it reports %v", all)
		}
		return nil
	})
	before := w.count()
	s.eventually(shortTimeout, "writes go on", func() error { return w.checkCountAbove(before + 10) })
	w.requireNoLostWrites("n1")
	require.Equal(t, ca, s.clusterCA("n1"))
	t.Log(s.run("n1", "muster", "snapshot", "list"))
}

func (s *testSite) checkSQLite(name string) error {
	_, err := os.Stat(filepath.Join(s.NodeDir(name), "var-lib-rancher/k3s/server/db/state.db"))
	return err
}
