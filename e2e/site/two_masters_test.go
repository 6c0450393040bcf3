package site

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
)

// A two-master site loses first one master, then the other. Writes to Kubernetes continue.
func TestLongTwoMasters_SurviveLossOfEither(t *testing.T) {
	t.Parallel()
	s := formSite(t, twoMasters, withRealPods)
	w := s.startWriter("n1", "n2")
	for _, lost := range []string{"n2", "n1"} {
		t.Logf("without %s nothing was written for %.1f s", lost, w.cutPower(lost).Seconds())
	}
	t.Logf("cut off from each other nothing was written for %.1f s", w.cutLink("n1").Seconds())
	w.requireNoLostWrites("n1", "n2")
}

// cutPower powers off a master until writes resume, and returns the length of the pause.
func (w *writer) cutPower(lost string) time.Duration {
	s, ctx := w.s, w.s.t.Context()
	return w.measurePause("writes go on without "+lost,
		func() error { return s.Kill(ctx, lost) }, func() error { return s.Start(ctx, lost) })
}

// cutLink partitions one master from the others, while all still reach the witness.
func (w *writer) cutLink(lost string) time.Duration {
	s, ctx := w.s, w.s.t.Context()
	others := slices.DeleteFunc(s.names(), func(name string) bool { return name == lost })
	return w.measurePause("some of them go on",
		func() error { return s.Partition(ctx, []string{lost}, others) }, func() error { return s.Heal(ctx) })
}

// measurePause injects a fault and returns how long writes paused. It then repairs the fault and waits until all
// masters are in sync.
func (w *writer) measurePause(desc string, inject, repair func() error) time.Duration {
	s := w.s
	w.takeLongestGap() // discard gaps from before the fault
	before := w.count()
	require.NoError(s.t, inject())
	s.eventually(shortTimeout, desc, func() error { return w.checkCountAbove(before + 20) })
	elapsed := w.takeLongestGap()
	require.NoError(s.t, repair())
	s.waitReady(readyTimeout)
	s.eventually(shortTimeout, "all have everything again", func() error { return s.checkNoConditions(s.names()...) })
	return elapsed
}

// A site grows from two masters to three and back, under continuous writes.
func TestLongTwoMasters_ScaleToThreeAndBack(t *testing.T) {
	t.Parallel()
	s := formSite(t, twoMastersAndWorker, withK3sServers(3))
	two := s.masters()
	require.Len(t, two, 2)
	w := s.startWriter(two...)
	for _, want := range []int{3, 2} {
		s.setMasters(two[0], want, s.witness)
		s.waitMasters(two[0], want)
		t.Logf("nothing was written for %.1f s at most while the site came to %d masters", w.takeLongestGap().Seconds(), want)
	}
	w.requireNoLostWrites(s.masters()...)
}

// One of three masters dies and is removed before its spare arrives. The other two use a plain majority, and say that
// neither may fail. K3s still restarts on them, as it must to renew its certificates. The spare then joins, and at last
// the site shrinks to one master.
func TestLongThreeMasters_DropToTwoAndBack(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMasters)
	lost, assignments := s.byRole()["master/ha"][0], s.assignments()
	two := s.others(lost)
	w := s.startWriter(two...)
	require.NoError(t, s.Wipe(t.Context(), lost))
	s.eventually(replaceTimeout, lost+" is removed", func() error {
		_, err := s.Exec(t.Context(), two[0], "muster", "node", "remove", assignments[lost].ID, "--yes")
		return err
	})

	s.waitEtcdMembers(shortTimeout, two...)
	for _, name := range two {
		s.waitFaultTolerance(name, func(t api.FaultTolerance) bool { return t.Masters == 2 && noneMayFail(t) })
		require.Empty(t, s.tiebreaker(name))
	}
	t.Log(s.waitWhy(shortTimeout, two[0], "Fault tolerance: none", "p2p.masters"))

	s.config.K3s = map[string]any{"args": []string{"--tls-san=green.edge.test"}}
	for _, name := range two {
		require.NoError(t, s.Configure(t.Context(), name, s.config.yaml(t)))
		s.restartAgent(name)
	}
	s.waitK3sArg("green", two...)
	s.waitReady(readyTimeout, two...)
	before := w.count()
	s.eventually(shortTimeout, "writes go on", func() error { return w.checkCountAbove(before + 10) })

	require.NoError(t, s.Configure(t.Context(), lost, s.config.yaml(t)))
	require.NoError(t, s.Start(t.Context(), lost))
	s.waitMasters(two[0], 3)
	s.waitEtcdMembers(shortTimeout, s.names()...)
	w.requireNoLostWrites(s.names()...)

	s.setMasters(two[0], 1, nil)
	s.waitMasters(two[0], 1)
	s.waitEtcdMembers(shortTimeout, s.masters()...)
	require.Empty(t, s.tiebreaker(two[0]), "the site never had a tiebreaker")
	w.requireNoLostWrites(s.masters()...)
}

// An owner who does not trust the tiebreaker etcd member can opt out. One command shrinks the site to one master, which
// needs neither the other machine nor the tiebreaker.
func TestLongTwoMasters_ScaleToOneRemovesTiebreaker(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters)
	s.waitEtcdSize(shortTimeout, "n1", 3)
	w := s.startWriter("n1", "n2")
	s.setMasters("n1", 1, nil)
	s.waitMasters("n1", 1)
	s.witness.stop()
	remaining := s.masters()[0]
	s.waitEtcdMembers(shortTimeout, remaining)
	t.Logf("nothing was written for %.1f s at most", w.takeLongestGap().Seconds())
	require.NoError(t, s.Kill(t.Context(), s.others(remaining)[0]))
	before := w.count()
	s.eventually(shortTimeout, remaining+" writes alone", func() error { return w.checkCountAbove(before + 10) })
	w.requireNoLostWrites(remaining)
}

// Two masters upgrade one at a time, under continuous writes.
func TestLongRollout_UpgradesTwoMastersWithoutLostWrites(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters, withImage(buildImage(t, "v1", nil)))
	next := buildImage(t, "v2", nil)
	w := s.startWriter("n1", "n2")
	s.startRollout("n1", next)
	_, versions := s.waitRollout("n1", rollout.PhaseDone)
	require.Equal(t, map[string]string{"n1": "v2", "n2": "v2"}, versions)
	t.Logf("nothing was written for %.1f s at most", w.takeLongestGap().Seconds())
	w.requireNoLostWrites("n1", "n2")
}

// Two masters get new K3s arguments simultaneously and apply them one at a time, under continuous writes.
func TestLongK3sArgs_RestartTwoMastersOneAtATime(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters)
	w, watch := s.startWriter("n1", "n2"), s.watchMasters(s.names())
	s.applyArgs("--tls-san=green.edge.test")
	s.waitAllK3sArg("green")
	s.eventually(shortTimeout, "both have everything again", s.checkTiebreakerActive)
	before := w.count()
	s.eventually(shortTimeout, "writes go on", func() error { return w.checkCountAbove(before + 10) })
	watch.stop()
	require.Empty(t, watch.concurrentOutages)
	t.Logf("nothing was written for %.1f s at most", w.takeLongestGap().Seconds())
	w.requireNoLostWrites("n1", "n2")
}

func (s *testSite) checkTiebreakerActive() error {
	return errors.Join(s.checkTiebreaker("n1"), s.checkNoConditions("n1", "n2"))
}

// writer creates ConfigMaps through the masters' API servers and records the acknowledged writes.
type writer struct {
	s *testSite

	mu         sync.Mutex
	acked      []string
	reads      int      // successful reads through another master
	staleReads []string // acknowledged writes that such a read missed
	lastWrite  time.Time
	gap        time.Duration // longest pause since takeLongestGap
}

func (s *testSite) startWriter(nodes ...string) *writer {
	w := &writer{s: s, lastWrite: time.Now()}
	ctx, cancel := context.WithCancel(s.t.Context())
	var done sync.WaitGroup
	rows := s.rows()
	for i, node := range nodes {
		next := rows[nodes[(i+1)%len(nodes)]].Address
		done.Go(func() { w.write(ctx, node, next) })
	}
	s.t.Cleanup(func() { cancel(); done.Wait() })
	return w
}

// writeLoop runs on a master, and prints the writes that its API server acknowledged. Every fifth write is immediately
// read back through another master's API server, which prints read/NAME if it is visible and old/NAME if not.
const writeLoop = `cd /var/lib/rancher/k3s/server/tls || exit 1
maps=api/v1/namespaces/default/configmaps n=0
ask() { curl -s -m 3 --cacert server-ca.crt --cert client-admin.crt --key client-admin.key "$@"; }
look() { case $(ask "https://$1:6443/$maps/$2") in *'"uid"'*) echo "read/$2" ;; *NotFound*) echo "old/$2" ;; esac; }
while name=write-$(date +%s%N)-$(hostname); do
  if ask -f -o /dev/null -H 'Content-Type: application/json' -d '{"metadata":{"name":"'$name'"}}' https://127.0.0.1:6443/$maps; then
    echo $name
    n=$((n + 1))
    [ $((n % 5)) != 0 ] || look "$0" $name &
  fi
  sleep 0.2
done`

// write writes through one master's API server and reads through another's.
func (w *writer) write(ctx context.Context, node, other string) {
	for ctx.Err() == nil {
		_ = w.s.Run(ctx, node, lab.Command{Args: []string{"/bin/sh", "-c", writeLoop, other}, Stdout: w, Stderr: io.Discard})
		select { // the node is off
		case <-ctx.Done():
		case <-time.After(pollInterval):
		}
	}
}

// Write records the output of writeLoop.
func (w *writer) Write(lines []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	for line := range strings.FieldsSeq(string(lines)) {
		switch desc, name, _ := strings.Cut(line, "/"); desc {
		case "read":
			w.reads++
		case "old":
			w.staleReads = append(w.staleReads, name)
		default:
			w.acked = append(w.acked, line)
			w.gap, w.lastWrite = max(w.gap, now.Sub(w.lastWrite)), now
		}
	}
	return len(lines), nil
}

func (w *writer) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acked)
}

// snapshot returns a record of the writes acknowledged so far, which no longer grows.
func (w *writer) snapshot() *writer {
	w.mu.Lock()
	defer w.mu.Unlock()
	return &writer{s: w.s, acked: slices.Clone(w.acked)}
}

func (w *writer) checkCountAbove(n int) error {
	if now := w.count(); now <= n {
		return fmt.Errorf("%d writes were acknowledged, %d before", now, n)
	}
	return nil
}

// takeLongestGap returns the longest pause between acknowledged writes since the previous call.
func (w *writer) takeLongestGap() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	gap := w.gap
	w.gap = 0
	return gap
}

// requireNoLostWrites asserts that each node has every acknowledged write, and returns the numbers of writes and reads.
func (w *writer) requireNoLostWrites(nodes ...string) (writes, reads int) {
	t := w.s.t
	t.Helper()
	w.mu.Lock()
	acked, stale := strings.Join(w.acked, " "), w.staleReads
	writes, reads = len(w.acked), w.reads
	w.mu.Unlock()
	require.Empty(t, stale, "another master did not have them when they were acknowledged")
	t.Logf("%d reads through another master found what was written", reads)
	for _, node := range nodes {
		stored := " " + w.s.run(node, "kubectl", "--kubeconfig", "/etc/rancher/k3s/k3s.yaml", "get", "configmaps", "-o",
			"jsonpath={.items[*].metadata.name}") + " "
		lost := 0
		for name := range strings.FieldsSeq(acked) {
			if !strings.Contains(stored, " "+name+" ") {
				lost++
			}
		}
		require.Zero(t, lost, "%s lacks some of %d acknowledged writes", node, writes)
		t.Logf("%s has all of %d acknowledged writes", node, writes)
	}
	return writes, reads
}
