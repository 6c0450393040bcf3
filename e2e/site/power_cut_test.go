package site

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s/upstream"
)

// powerCutSite writes to PostgreSQL and etcd on every node.
type powerCutSite struct {
	*postgresSite
	etcd *writer
}

func (s *postgresSite) startPowerCuts() powerCutSite {
	s.t.Helper()
	require.NoError(s.t, s.CheckDataDisks())
	return powerCutSite{s, s.startWriter(s.names()...)}
}

func (s powerCutSite) replica() string { return s.others(s.waitPrimary())[0] }

// cut cuts the power of some nodes, and verifies every acknowledged write after their return. A single node stays off
// until the others write without it.
func (s powerCutSite) cut(what string, nodes ...string) {
	s.t.Helper()
	s.waitReplicated()
	start := s.powerOff(what, nodes...)
	if len(nodes) == 1 {
		s.client.waitWriting(s.others(nodes...)...)
	}
	s.powerOn()
	s.verify(what, start)
}

// cutPrimary cuts the primary's power after a quiet period. It verifies the rows both before and after the node's
// return.
func (s powerCutSite) cutPrimary(after time.Duration) {
	s.t.Helper()
	s.waitReplicated()
	hold(s.t, after)
	var start time.Time
	s.losePrimary("power cut", func(node string) error {
		start = s.powerOff("the primary", node)
		return nil
	})
	s.powerOn()
	s.verify("the primary", start)
}

// waitReplicated waits until commits need a replica. With two instances, they do not just after a failure.
func (s powerCutSite) waitReplicated() {
	s.t.Helper()
	s.eventually(readyTimeout, "replication is synchronous", func() error {
		if s.client.query("SELECT length(current_setting('synchronous_standby_names'))")[0] == 0 {
			return errors.New("the primary has no synchronous standby")
		}
		return nil
	})
	s.client.waitWriting(s.names()...)
}

func (s powerCutSite) powerOff(what string, nodes ...string) time.Time {
	s.t.Helper()
	before := s.etcd.count()
	s.eventually(shortTimeout, "etcd is written", func() error { return s.etcd.checkCountAbove(before) })
	hold(s.t, rand.N(time.Second))
	start := time.Now()
	s.t.Logf("%s: cutting %s %v", start.Format(time.TimeOnly), what, nodes)
	require.NoError(s.t, s.Kill(s.t.Context(), nodes...))
	return start
}

func (s powerCutSite) powerOn() {
	s.t.Helper()
	require.NoError(s.t, s.Start(s.t.Context()))
	s.waitReady(readyTimeout)
	s.client.waitWriting(s.names()...) // until then, the database's status may be from before the cut
}

func (s powerCutSite) verify(what string, start time.Time) {
	s.t.Helper()
	s.waitRecovered()
	s.etcd.requireNoLostWrites(s.names()...)
	s.logPause(what, s.client.longestPause(start, s.names()...))
}

// cutReplicaAndThenPrimary is the case of docs/guides/storage.md in which rows that have only one copy may be lost.
func (s powerCutSite) cutReplicaAndThenPrimary() {
	s.t.Helper()
	s.waitReplicated()
	primary := s.waitPrimary()
	start := s.powerOff("the replica", s.replica())
	s.client.waitWriting(primary)
	s.powerOff("the primary, which has the only copy", primary)
	end := time.Now()
	s.powerOn()
	s.waitPrimary()
	total, lost := s.client.forgetLost(start, end)
	s.t.Logf("%d of the %d rows with one copy are lost", lost, total)
	s.verify("both in turn", start)
}

// forgetLost counts the rows that were acknowledged in a period, and stops expecting those that are lost.
func (c *postgresClient) forgetLost(from, to time.Time) (total, lost int) {
	stored := c.query("SELECT id FROM sales")
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.commits)
	c.commits = slices.DeleteFunc(c.commits, func(done commit) bool {
		if done.at.Before(from) || done.at.After(to) {
			return false
		}
		total++
		return !slices.Contains(stored, done.row)
	})
	return total, before - len(c.commits)
}

// syncDisks keeps the next power cut from losing what has been written so far.
func (s *testSite) syncDisks() {
	s.t.Helper()
	for _, name := range s.names() {
		_, err := s.SyncDisk(s.t.Context(), name)
		require.NoError(s.t, err)
	}
}

func TestLongImages_SurvivePowerCutAndDamage(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 1
	s := startSite(t, 1, config, withRealPods)
	require.NoError(t, s.CheckDataDisks())
	onHost := func(path string) string {
		return filepath.Join(s.NodeDir("n1"), strings.Replace(path, "/var/lib/", "var-lib-", 1))
	}
	waitForPod := func() { s.waitOutput(readyTimeout, "coredns", "n1", "ps", "-e") }
	waitForPod()
	require.NoError(t, s.Restart(t.Context()))
	waitForPod()
	require.NoDirExists(t, onHost(upstream.ContainerdDir+repair.Suffix), "a power cut needs no repair")

	const checkpoint = "/var/lib/kubelet/cpu_manager_state"
	s.cutPower("n1")
	require.NoError(t, os.Truncate(onHost(upstream.ContainerdMetadata), 12<<10))
	require.NoError(t, os.WriteFile(onHost(checkpoint), nil, 0o600))
	require.NoError(t, s.Start(t.Context()))
	waitForPod()
	require.DirExists(t, onHost(upstream.ContainerdDir+repair.Suffix))

	t.Log("K3s restarts with damaged state while its pods run")
	pod := strings.TrimSpace(s.run("n1", "pgrep", "-o", "coredns"))
	s.run("n1", "sh", "-ec", `rm "$0"; echo >"$0"; echo >"$1"; kill -KILL $(cat /run/k3s.service.pid)`,
		upstream.ContainerdMetadata, checkpoint)
	s.eventually(readyTimeout, "the old pod is gone", func() error {
		_, err := s.Exec(t.Context(), "n1", "test", "!", "-e", "/proc/"+pod)
		return err
	})
	waitForPod()
	s.waitReady(readyTimeout)
	t.Log(s.why("n1"))
}

// BenchmarkIdleWrites measures what the disks of an idle site write with the PostgreSQL example. The site must stay
// healthy meanwhile.
func BenchmarkIdleWrites(b *testing.B) {
	const (
		settleTime = time.Minute
		round      = 10 * time.Minute
		// writebackInterval is Linux's default, which the host may have raised.
		writebackInterval = 30 * time.Second
	)
	for _, shape := range []siteShape{{nodes: 1, masters: 1}, threeMasters} {
		b.Run(fmt.Sprintf("machines=%d", shape.nodes), func(b *testing.B) {
			s := installPostgres(b, shape, b.TempDir())
			writtenPerMachine := func() (mean float64) {
				for _, name := range s.names() {
					bytes, err := s.SyncDisk(b.Context(), name)
					require.NoError(b, err)
					mean += float64(bytes) / float64(shape.nodes)
				}
				return mean
			}
			hold(b, settleTime)
			before := writtenPerMachine()
			start := time.Now()
			for b.Loop() {
				for range round / writebackInterval {
					s.assertStaysHealthy(writebackInterval)
					perDay := (writtenPerMachine() - before) / 1e9 * 24 / time.Since(start).Hours()
					b.Logf("%.1f GB per day after %s", perDay, time.Since(start).Round(time.Second))
					b.ReportMetric(perDay, "GB/day")
				}
			}
		})
	}
}

// assertStaysHealthy samples the site's verdict once a second.
func (s *testSite) assertStaysHealthy(duration time.Duration) {
	s.t.Helper()
	for start := time.Now(); time.Since(start) < duration; hold(s.t, time.Second) {
		status, err := s.status("n1")
		require.NoError(s.t, err)
		assert.Equal(s.t, api.SiteHealthy, status.Health.Verdict(), "%+v", status.Health.Checks)
	}
}
