package scenario

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/lab"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles/rollout"
)

// A two-master site loses first one master, then the other. Writes to Kubernetes continue.
func TestLongTwoMasters_SurviveLossOfEither(t *testing.T) {
	t.Parallel()
	s := formSite(t, twoMasters(true), withRealPods)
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
	s := formSite(t, siteShape{nodes: 3, masters: 2}, withK3sServers(3))
	two := s.masters()
	require.Len(t, two, 2)
	w := s.startWriter(two...)
	for _, want := range []int{3, 2} {
		s.setConfig(two[0], "p2p.masters", want)
		s.waitMasters(two[0], want)
		t.Logf("nothing was written for %.1f s at most while the site came to %d masters", w.takeLongestGap().Seconds(), want)
	}
	w.requireNoLostWrites(s.masters()...)
}

// One of three masters dies and is removed before its spare arrives. The other two get a tiebreaker, although nobody
// configured two masters, and survive the loss of the one that does not store it. The spare then takes its place.
func TestLongThreeMasters_DropToTwoAndBack(t *testing.T) {
	t.Parallel()
	s := formSite(t, threeMasters)
	lost, assignments := s.byRole()["master/ha"][0], s.assignments()
	two := s.others(lost)
	w := s.startWriter(two...)
	require.NoError(t, s.Wipe(t.Context(), lost))
	s.eventually(replaceTimeout, lost+" is removed", func() error {
		_, err := s.Exec(t.Context(), two[0], "muster", "node", "remove", assignments[lost].ID, "--yes")
		return err
	})

	var expendable string
	hasTiebreaker := func(tolerance api.FaultTolerance) bool {
		expendable = tolerance.Expendable
		return tolerance.Masters == 2 && expendable != ""
	}
	s.waitFaultTolerance(two[0], hasTiebreaker)
	if assignments[two[0]].Hostname == expendable {
		slices.Reverse(two)
	}
	storeNode, other := two[0], two[1]
	s.waitFaultTolerance(storeNode, hasTiebreaker)
	s.waitEtcdSize(shortTimeout, storeNode, 3)
	s.cutPower(other)
	before := w.count()
	s.eventually(shortTimeout, "writes go on without "+other, func() error { return w.checkCountAbove(before + 10) })
	require.NoError(t, s.Start(t.Context(), other))
	s.waitReady(readyTimeout, two...)
	s.waitFaultTolerance(storeNode, hasTiebreaker)

	require.NoError(t, s.Start(t.Context(), lost))
	s.waitMasters(storeNode, 3)
	s.waitEtcdMembers(shortTimeout, s.names()...)
	w.requireNoLostWrites(s.names()...)
}

// An owner who does not trust the tiebreaker etcd member can opt out. One command shrinks the site to one master, which
// needs neither the other machine nor the tiebreaker.
func TestLongTwoMasters_ScaleToOneRemovesTiebreaker(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters(true))
	s.waitEtcdSize(shortTimeout, "n1", 3)
	w := s.startWriter("n1", "n2")
	s.setConfig("n1", "p2p.masters", 1)
	s.eventually(readyTimeout, "there is one master, and no third vote", func() error {
		tiebreaker := s.tiebreaker("n1")
		if now := len(s.masters()); now != 1 || strings.Contains(tiebreaker, "stored") {
			return fmt.Errorf("there are %d, and %s", now, tiebreaker)
		}
		return s.checkNoConditions("n1", "n2")
	})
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
	for _, hasWitness := range []bool{true, false} {
		t.Run(fmt.Sprintf("witness %v", hasWitness), func(t *testing.T) {
			t.Parallel()
			s := startFormed(t, twoMasters(hasWitness), withImage(buildImage(t, "v1", nil)))
			next := buildImage(t, "v2", nil)
			w := s.startWriter("n1", "n2")
			s.startRollout("n1", next)
			_, versions := s.waitRollout("n1", rollout.PhaseDone)
			require.Equal(t, map[string]string{"n1": "v2", "n2": "v2"}, versions)
			t.Logf("nothing was written for %.1f s at most", w.takeLongestGap().Seconds())
			w.requireNoLostWrites("n1", "n2")
		})
	}
}

// Two masters get new K3s arguments simultaneously and apply them one at a time, under continuous writes.
func TestLongK3sArgs_RestartTwoMastersOneAtATime(t *testing.T) {
	t.Parallel()
	for _, hasWitness := range []bool{true, false} {
		t.Run(fmt.Sprintf("witness %v", hasWitness), func(t *testing.T) {
			t.Parallel()
			s := startFormed(t, twoMasters(hasWitness))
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
		})
	}
}

// Without a witness, one master hosts the tiebreaker, and the site survives the loss of the other. If the host is lost
// permanently, one command on the other recovers the site.
func TestLongTwoMasters_FailOverWithoutWitness(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters(false))
	storeNode, other := "n1", "n2"
	if out := s.tiebreaker("n1"); !strings.Contains(out, s.assignments()["n1"].ID) {
		storeNode, other = other, storeNode
	}
	w := s.startWriter("n1", "n2")
	before := w.count()
	require.NoError(t, s.Kill(t.Context(), other))
	s.eventually(shortTimeout, "writes go on without "+other, func() error { return w.checkCountAbove(before + 10) })
	t.Logf("nothing was written for %.1f s", w.takeLongestGap().Seconds())
	require.NoError(t, s.Start(t.Context(), other))
	s.waitReady(readyTimeout)
	s.eventually(shortTimeout, "both have everything again", func() error { return s.checkNoConditions("n1", "n2") })

	require.NoError(t, s.Kill(t.Context(), storeNode))
	s.waitWhy(shortTimeout, other, "`muster site recover`")
	before = w.count()
	s.run(other, "muster", "site", "recover", "--yes")
	s.eventually(readyTimeout, "writes go on without "+storeNode, func() error { return w.checkCountAbove(before + 10) })
	require.NoError(t, s.Wipe(t.Context(), storeNode))
	require.NoError(t, s.Start(t.Context(), storeNode))
	w.requireNoLostWrites(other)
}

// startWitness runs a witness that all nodes can reach, and returns its spec.
func (s *testSite) startWitness() string {
	t := s.t
	t.Helper()
	server := openWitness(t, t.TempDir(), strings.TrimSpace(s.run("n1", "muster", "token", "show")))
	spec, _ := s.serveWitness(server, witnessPort)
	return spec
}

// testWitness is a witness in the test's process.
type testWitness struct {
	*relay.Server
	// spec names the switch, which has another address in every lab.
	spec witness.Spec
}

// openWitness opens a witness for the site of a token. All have the same key, and each directory is an incarnation.
func openWitness(t testing.TB, dir, token string) testWitness {
	installation := relaytest.Installation(t, fmt.Sprint("switch.lab:", witnessPort), token)
	server, err := relay.Open(relay.Options{Installation: installation, Dir: dir, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	spec, err := installation.Spec()
	require.NoError(t, err)
	return testWitness{server, spec}
}

// serveWitness serves a witness on a port of the switch until stop is called, and returns its spec.
func (s *testSite) serveWitness(server testWitness, port int) (spec string, stop func()) {
	t := s.t
	t.Helper()
	listener, err := s.ListenSwitch(t.Context(), fmt.Sprintf(":%d", port))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		if err := server.Serve(ctx, listener); err != nil {
			t.Errorf("the witness: %v", err)
		}
	})
	stop = func() { cancel(); done.Wait() }
	t.Cleanup(stop)
	server.spec.Address = listener.Addr().String()
	return server.spec.String(), stop
}

func (s *testSite) checkTiebreakerActive() error {
	if out := s.tiebreaker("n1"); !strings.Contains(out, "etcd_member") {
		return errors.New(out)
	}
	return s.checkNoConditions("n1", "n2")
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
