package site

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/vip"
)

func (s *testSite) waitPoweredOff(names ...string) {
	s.t.Helper()
	s.waitRows(readyTimeout, "the machines are off", func(row lab.NodeStatus) bool { return row.PID == 0 }, names...)
}

// Without Kubernetes, a replacement takes seconds.
func TestLongShutdown_SuspendsReplacementUntilNextBoot(t *testing.T) {
	t.Parallel()
	config := fourNodeHAConfig(t)
	config.NoK3s = true
	config.ReplaceAfter = 5 * time.Second
	s := startSite(t, 4, config, withoutK3sBinary)
	waitRedundant := func() {
		s.waitReady(formTimeout)
		for _, name := range s.names() {
			s.waitOutput(formTimeout, "1 of 3 masters may fail", name, "muster", "status")
		}
	}
	waitRedundant()
	master, other, spare := s.masters()[0], s.masters()[1], s.byRole()["worker"][0]
	isMaster := func(row lab.NodeStatus) bool { return row.Role.IsMaster() }
	s.requireExit(api.ExitRefused, spare, "muster", "site", "shutdown", "--yes")

	t.Log(s.run(master, "muster", "node", "shutdown"))
	require.Contains(t, s.requireExit(api.ExitUsage, other, "muster", "node", "shutdown"), "quorum")
	s.waitPoweredOff(master)
	for _, name := range s.others(master) {
		s.waitCondition(shortTimeout, name, condition.NodeShutDown, "muster node replace")
	}
	hold(t, 3*config.ReplaceAfter)
	t.Log(s.why(other))
	require.False(t, isMaster(s.rows()[spare]))

	require.NoError(t, s.Start(t.Context(), master))
	waitRedundant()
	require.False(t, isMaster(s.rows()[spare]), "the master was replaced as it returned")
	s.run(master, "systemctl", "poweroff")
	s.waitPoweredOff(master)
	s.waitRows(replaceTimeout, "a plain poweroff leads to a replacement", isMaster, spare)
	require.NoError(t, s.Start(t.Context(), master))
	waitRedundant()

	hostname := s.rows()[spare].Hostname
	s.run(spare, "muster", "node", "shutdown")
	s.waitCondition(shortTimeout, other, condition.NodeShutDown)
	s.run(other, "muster", "node", "replace", hostname, "--yes")
	s.waitRows(replaceTimeout, "the command overrides the shutdown", isMaster, master)

	// The others remember a master's own shutdown, although they have restarted.
	require.NoError(t, s.Start(t.Context(), spare))
	waitRedundant()
	s.run(master, "muster", "node", "shutdown")
	s.waitPoweredOff(master)
	s.requireExit(api.ExitFailed, other, "muster", "site", "shutdown", "--yes") // it names the master as unreachable
	s.waitPoweredOff()
	require.NoError(t, s.Start(t.Context(), s.others(master)...))
	s.waitReady(formTimeout, s.others(master)...)
	s.waitCondition(shortTimeout, other, condition.NodeShutDown)
	hold(t, 3*config.ReplaceAfter)
	require.False(t, isMaster(s.rows()[spare]))

	// A master that does not return from the site's shutdown is replaced.
	require.NoError(t, s.Start(t.Context(), master))
	waitRedundant()
	s.run(other, "muster", "site", "shutdown", "--yes")
	s.waitPoweredOff()
	require.NoError(t, s.Start(t.Context(), s.others(master)...))
	s.waitRows(replaceTimeout, "the spare replaces the master", isMaster, spare)

	// One master and one worker are left, without quorum.
	require.NoError(t, s.Start(t.Context(), master))
	waitRedundant()
	require.NoError(t, s.Kill(t.Context(), s.others(other, master)...))
	t.Log(s.requireExit(api.ExitFailed, other, "muster", "site", "shutdown", "--yes", "--timeout", "10s"))
	s.waitPoweredOff(other, master)
}

// Planned stops of two masters are no worse than a power cut.
func TestLongShutdown_LeavesOneOfTwoMastersWithQuorum(t *testing.T) {
	t.Parallel()
	s := startLedgerPair(t, 2, 0)

	// The coordinator powers off seconds after the other master, has something to commit meanwhile, and does not return.
	slow := s.coordinator()
	fast := s.others(slow)[0]
	s.run(slow, "sed", "-i", "s/shut_down TERM 1 /shut_down TERM 15 /", "/usr/local/sbin/systemctl")
	s.run(fast, "muster", "site", "shutdown", "--yes")
	s.waitPoweredOff(fast)
	require.Error(t, s.tryCommit(slow, "late"), "it has excluded the other master")
	s.waitPoweredOff(slow)
	require.NoError(t, s.Start(t.Context(), fast))
	s.waitCommit(fast, "alone")
	s.waitVIPHolder(fast, fast)
	require.NoError(t, s.Start(t.Context(), slow))
	s.waitTiebreaker(fast, slow)

	// Without the witness, a shutdown asks first and a reboot waits.
	s.witness.stop()
	for _, name := range s.names() {
		s.waitFaultTolerance(name, noneMayFail)
	}
	s.waitFailedChecks(fast, api.CheckRedundancy)
	require.Contains(t, s.requireExit(api.ExitUsage, fast, "muster", "node", "shutdown"), "quorum")
	agent := s.rows()[fast].AgentPID
	s.run(fast, "muster", "node", "reboot")
	s.waitCondition(shortTimeout, fast, condition.RestartAwaitsRedundancy)
	s.witness.start()
	hasRebooted := func(row lab.NodeStatus) bool { return row.AgentPID != 0 && row.AgentPID != agent }
	s.waitRows(readyTimeout, "the reboot goes ahead", hasRebooted, fast)
	s.eventually(shortTimeout, "the reboot is complete", func() error { return s.checkNoConditions(s.names()...) })
	s.waitTiebreaker(fast, slow)

	// The holder of the address hands it over before its applications stop.
	hold(t, 3*vip.LeaseDuration) // a master that has just started cannot take it
	holder := s.addressHolder(labVIP, s.names())
	other := s.others(holder)[0]
	s.run(holder, "sed", "-i", `/^"poweroff "/s/shut_down.*;;/;;/`, "/usr/local/sbin/systemctl") // so that it can be inspected
	s.run(holder, "muster", "node", "shutdown")
	require.NotContains(t, s.run(holder, "ip", "address"), labVIP)
	s.waitVIPHolder(other, other)
	require.Equal(t, other, s.coordinator())

	// The site's shutdown does not wait for the witness.
	s.witness.stop()
	s.run(other, "muster", "site", "shutdown", "--yes")
	s.waitPoweredOff(other)
}

// The site has two masters and a witness.
func TestReleaseShutdown_PostgresReturnsOnAnotherSubnet(t *testing.T) {
	witnessDir, saved := t.TempDir(), t.TempDir()
	before := &postgresSite{mastersSite: installPostgres(t, twoMasters, witnessDir)}
	before.client = before.startPostgresClient()
	before.client.waitWriting(before.names()...)
	identities := func(s *postgresSite) string {
		out, err := s.kubectl("get", "pods", "--namespace=shop", "--selector="+instanceSelector, "-o", "jsonpath={.items[*].metadata.uid}")
		require.NoError(t, err)
		return out
	}
	pods, address, start := identities(before), before.rows()["n1"].Underlay, time.Now()

	t.Log(before.run("n1", "muster", "site", "shutdown", "--yes", "--timeout", "90s"))
	before.waitPoweredOff("n1", "n2")
	t.Logf("the machines were off after %s", time.Since(start).Round(time.Second))
	before.witness.stop()
	require.NoError(t, before.Save(t.Context(), saved))
	before.releaseCPU()
	controlFiles, err := filepath.Glob(saved + "/nodes/*/var-lib-rancher/k3s/storage/*/pgdata/global/pg_control")
	require.NoError(t, err)
	var states []byte
	for _, path := range controlFiles {
		control, err := os.ReadFile(path)
		require.NoError(t, err)
		states = append(states, control[16]) // ControlFileData.state in src/include/catalog/pg_control.h
	}
	require.ElementsMatch(t, []byte{1, 2}, states, "DB_SHUTDOWNED and DB_SHUTDOWNED_IN_RECOVERY")

	require.NoError(t, exec.Command("cp", "--archive", witnessDir, saved+"/witness").Run()) // the original stays locked
	moved := func(o *siteOptions) { o.Saved = saved }
	after := &postgresSite{mastersSite: twoMasters.start(t, before.config, saved+"/witness", withAddons(t), withHelm(t), moved)}
	require.NotEqual(t, address, after.rows()["n1"].Underlay)
	for _, name := range after.names() {
		var log string
		after.eventually(readyTimeout, "PostgreSQL starts on "+name, func() error {
			log, err = after.kubectl("logs", "--namespace=shop", "--since-time="+start.Format(time.RFC3339), after.instanceOn(name))
			if !strings.Contains(log, "database system is ready") {
				return errors.Join(err, errors.New("it is not ready"))
			}
			return nil
		})
		require.Contains(t, log, "database system was shut down")
		require.NotRegexp(t, "was interrupted|not properly shut down", log)
	}
	after.waitPrimary()
	after.waitHealthy()
	require.Equal(t, pods, identities(after), "no pod was evicted")

	// One node's shutdown drains it, and its next boot undoes that.
	replica := after.others(after.waitPrimary())[0]
	t.Log(after.run(replica, "muster", "node", "shutdown"))
	after.waitPoweredOff(replica)
	after.waitCondition(shortTimeout, after.others(replica)[0], condition.NodeShutDown)
	require.NoError(t, after.Start(t.Context(), replica))
	after.waitReady(readyTimeout)
	after.waitPrimary()
	after.waitHealthy()
}
