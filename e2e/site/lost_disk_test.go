package site

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

// In a two-master site without Kubernetes, one master returns with a new disk. Then the other commits alone and is lost
// with those commits. The site recovers from the survivor, and the lost master steps down when it returns.
func TestTwoMasters_LedgerSurvivesLossOfEitherDisk(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	s := startTwoMasters(t, 2, config)
	s.waitReady(formTimeout)
	first := s.waitTiebreaker("n1", "n2")
	s.eventually(shortTimeout, "n2 has no conditions", func() error { return s.checkNoConditions("n2") })
	s.waitWhy(shortTimeout, "n2", "Fault tolerance: either master")

	former := s.rows()["n2"].Hostname
	require.NoError(t, s.Wipe(t.Context(), "n2"))
	s.waitFaultTolerance("n1", func(t api.FaultTolerance) bool { return t == api.FaultTolerance{Masters: 2, Online: 1} })
	s.eventually(shortTimeout, former+" is removed", func() error {
		_, err := s.Exec(t.Context(), "n1", "muster", "node", "remove", former, "--yes")
		return err
	})
	s.waitCondition(shortTimeout, "n1", condition.MasterSlotsOpen)
	s.waitWhy(shortTimeout, "n1", "site is degraded")
	require.NoError(t, s.Start(t.Context(), "n2"))
	require.NotEqual(t, first.Masters, s.waitTiebreaker("n1", "n2").Masters)

	require.NoError(t, s.Kill(t.Context(), "n2"))
	s.eventually(shortTimeout, "n1 decides alone", func() error {
		_, err := s.Exec(t.Context(), "n1", "muster", "site", "dns", "set", "alone", "192.0.2.1")
		return err
	})
	require.NoError(t, s.Kill(t.Context(), "n1"))
	require.NoError(t, s.Start(t.Context(), "n2"))
	s.waitCondition(shortTimeout, "n2", condition.QuorumLostWithWitness)
	s.run("n2", "muster", "site", "recover", "--yes")
	require.NoError(t, s.Start(t.Context(), "n1"))
	s.waitFaultTolerance("n2", eitherMayFail)
	s.waitReady(shortTimeout)
	for _, name := range s.names() {
		alone, err := s.ledger(name, "dns/")
		require.NoError(t, err)
		require.Empty(t, alone, "what n1 decided alone is lost, also on %s", name)
	}
}

func eitherMayFail(t api.FaultTolerance) bool { return t.Witness != "" }
func noneMayFail(t api.FaultTolerance) bool   { return t.Masters > 0 && t.Failures == 0 }

// waitFaultTolerance waits until a node reports a fault tolerance that matches.
func (s *testSite) waitFaultTolerance(name string, matches func(api.FaultTolerance) bool) {
	s.t.Helper()
	s.eventually(readyTimeout, name+" reports the expected fault tolerance", func() error {
		status, err := s.status(name)
		if err == nil && !matches(status.FaultTolerance) {
			err = errors.New(status.FaultTolerance.String())
		}
		return err
	})
}

// One of two masters was off for months when the other's disk dies. Recovery reports the age of the survivor's data
// before continuing with it. The lost master wipes when it returns.
func TestLongTwoMasters_RecoverFromStaleMaster(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters)
	w := s.startWriter("n1", "n2")
	s.createConfigMap("both")
	s.eventually(shortTimeout, "n2 has noted that it has everything", func() error { return s.setLastInSync("n2", time.Now()) })
	require.NoError(t, s.Kill(t.Context(), "n2"))
	before := w.count()
	s.eventually(shortTimeout, "n1 writes alone", func() error { return w.checkCountAbove(before + 20) })
	s.waitFaultTolerance("n1", noneMayFail)
	s.createConfigMap("alone")
	months := time.Now().AddDate(0, -3, 0)
	require.NoError(t, s.setLastInSync("n2", months))
	require.NoError(t, s.Kill(t.Context(), "n1"))
	require.NoError(t, s.Start(t.Context(), "n2"))

	s.waitCondition(readyTimeout, "n2", condition.EtcdBehindOfflineMaster)
	out := s.run("n2", "muster", "site", "recover", "--dry-run")
	require.Contains(t, out, "which was last in sync at "+months.Local().Format(time.DateTime))
	before = w.count()
	s.run("n2", "muster", "site", "recover", "--yes")
	s.eventually(readyTimeout, "writes go on without n1", func() error { return w.checkCountAbove(before + 10) })

	require.NoError(t, s.Start(t.Context(), "n1"))
	s.waitFaultTolerance("n2", eitherMayFail)
	s.waitReady(readyTimeout)
	require.True(t, s.hasLogged("n1", "Kubernetes data wiped"))
	known, err := s.configMaps("both", "alone")
	require.NoError(t, err)
	require.Equal(t, []string{"both"}, known)
}

// One of two masters rejoins with a new disk. The other, which has the only full copy, loses power mid-join. Writes
// stop until it returns; then the new master catches up and either may fail.
func TestLongTwoMasters_WipedMasterRejoinsSurvivor(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters)
	w := s.startWriter("n1", "n2")
	former := s.rows()["n2"].Hostname
	require.NoError(t, s.Wipe(t.Context(), "n2"))
	s.waitFaultTolerance("n1", noneMayFail)
	s.eventually(shortTimeout, former+" is removed", func() error {
		_, err := s.Exec(t.Context(), "n1", "muster", "node", "remove", former, "--yes")
		return err
	})
	require.NoError(t, s.Start(t.Context(), "n2"))
	memberDir := filepath.Join(s.NodeDir("n2"), "var-lib-rancher/k3s/server/db/etcd/member")
	s.eventually(readyTimeout, "the new disk has a part of the datastore", func() error {
		_, err := os.Stat(memberDir)
		return err
	})
	require.NoError(t, s.Kill(t.Context(), "n1"))
	why := ""
	s.eventually(shortTimeout, "n2 says what it waits for", func() error {
		if s.checkNoConditions("n2") == nil {
			return errors.New("it has no conditions")
		}
		why = s.why("n2")
		return nil
	})
	t.Log(why)
	before := w.count()
	hold(t, 10*time.Second)
	require.Equal(t, before, w.count(), "somebody wrote without the only one who has everything")

	require.NoError(t, s.Start(t.Context(), "n1"))
	s.waitFaultTolerance("n1", eitherMayFail)
	s.waitReady(readyTimeout)
	for _, lost := range []string{"n1", "n2"} {
		t.Logf("without %s nothing was written for %.1f s", lost, w.cutPower(lost).Seconds())
	}
	w.requireNoLostWrites("n1", "n2")
}

// setLastInSync rewrites when a master's etcd was last in sync, to simulate a long absence.
func (s *testSite) setLastInSync(name string, at time.Time) error {
	path := s.stateFile(name, "etcd.json")
	text, err := os.ReadFile(path)
	record := map[string]any{}
	if err == nil {
		err = json.Unmarshal(text, &record)
	}
	if err == nil && record["last_in_sync"] == nil {
		err = errors.New("it has not")
	}
	if err != nil {
		return err
	}
	record["last_in_sync"] = at
	return durable.WriteJSON(path, record)
}
