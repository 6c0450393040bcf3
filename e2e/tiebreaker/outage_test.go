package tiebreaker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
	"github.com/muster-edge/muster/p2p/witness"
)

func TestLongTwoNodeEtcd_SurvivesLossOfEitherMachine(t *testing.T) {
	s := newSite(t)
	w := s.startWorkload()
	for _, o := range []outage{powerCut, stopped} {
		for _, leader := range []bool{true, false} {
			t.Logf("%s: writes resumed after %s", o, o.measure(w, leader))
		}
	}
	t.Log(w.verify())
}

// An overloaded machine stalls, and later resumes with stale state. First each machine is frozen until the other
// accepts writes alone. Then both are frozen repeatedly, for up to 12 seconds.
func TestLongTwoNodeEtcd_LosesNoWritesWhenMachinesStall(t *testing.T) {
	s := newSite(t)
	w := s.startWorkload()
	for _, leader := range []bool{true, false} {
		t.Logf("%s: writes resumed after %s", frozen, frozen.measure(w, leader))
	}
	var load sync.WaitGroup
	for i, m := range s.machines {
		load.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 0))
			for range 10 {
				frozen.inject(m)
				time.Sleep(time.Duration(rng.Int64N(int64(12 * time.Second))))
				frozen.repair(m)
				time.Sleep(time.Duration(rng.Int64N(int64(3 * time.Second))))
			}
		})
	}
	load.Wait()
	w.waitForWrite(time.Now())
	w.waitForRedundancy()
	w.requireSameHash()
	t.Log(w.verify())
}

// BenchmarkEitherMachineLost cuts the power N times and the link N times. Every other outage hits the etcd leader.
func BenchmarkEitherMachineLost(b *testing.B) {
	s := newSite(b)
	w := s.startWorkload()
	took := map[string][]time.Duration{}
	for i := range b.N {
		for _, o := range []outage{powerCut, []outage{cablePulled, partitioned}[i/2%2]} {
			what := string(o)
			if o != partitioned {
				what += []string{" on the etcd leader", " on the etcd follower"}[i%2]
			}
			took[what] = append(took[what], o.measure(w, i%2 == 0))
			b.Logf("%d: %s: %s", i, what, took[what][len(took[what])-1])
		}
	}
	body := &strings.Builder{}
	body.WriteString(reportHeader)
	var all []time.Duration
	for _, what := range slices.Sorted(maps.Keys(took)) {
		all = append(all, took[what]...)
		fmt.Fprintf(body, "| %s | %d | %.1f s | %.1f s |\n", what, len(took[what]),
			benchdoc.Quantile(took[what], 0.5).Seconds(), benchdoc.Quantile(took[what], 1).Seconds())
	}
	slowest, verdict := benchdoc.Quantile(all, 1), "PASS"
	if slowest >= maxDowntime {
		verdict = "FAIL"
		b.Errorf("writes resumed after %s", slowest)
	}
	fmt.Fprintf(body, "\n- %s: PASS\n- writes always resume within %s; the slowest took %.1f s: %s\n",
		w.verify(), maxDowntime, slowest.Seconds(), verdict)
	b.Log("\n" + body.String())
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, "Two", body.String(), fmt.Sprintf("make -C e2e/bench etcd N=%d", b.N)))
	}
}

// maxDowntime is the longest allowed interruption of writes.
const maxDowntime = 15 * time.Second

const reportHeader = `## Two-node etcd failover

etcd 3.6 with K3s's timeouts runs on two nodes, each in its own network namespace, with a witness. Six clients write
continuously, three through each node, and two read. The time runs from the failure until a write that started after it is
acknowledged. After recovery, both nodes must hold the same data.

| failure | runs | median | slowest |
| --- | --- | --- | --- |
`

// outage is a kind of failure of one machine.
type outage string

const (
	powerCut    outage = "power cut"
	cablePulled outage = "cable pulled"
	stopped     outage = "etcd stopped"
	frozen      outage = "frozen"
	partitioned outage = "link failure between the nodes" // each still reaches the witness
)

func (o outage) inject(m *machine) {
	switch o {
	case powerCut:
		m.cutPower()
	case stopped:
		m.stopEtcd()
	case frozen:
		m.signal(syscall.SIGSTOP)
	case cablePulled:
		m.setLink("down")
	case partitioned:
		m.setIsolated("on")
	}
}

func (o outage) repair(m *machine) {
	switch o {
	case powerCut:
		m.powerOn()
	case stopped:
		m.startEtcd()
	case frozen:
		m.signal(syscall.SIGCONT)
	case cablePulled:
		m.setLink("up")
	case partitioned:
		m.setIsolated("off")
	}
}

// measure injects the outage on the etcd leader or the follower, repairs it, and waits for recovery. It returns how
// long writes were interrupted.
func (o outage) measure(w *workload, leader bool) time.Duration {
	w.Helper()
	var m *machine
	eventually(w.TB, time.Minute, "a leader", func() (err error) { m, err = w.findMachine(leader); return err })
	event := time.Now()
	o.inject(m)
	w.waitForWrite(time.Now())
	took := time.Since(event)
	o.repair(m)
	w.waitForRedundancy()
	w.requireSameHash()
	return took
}

// findMachine returns the etcd leader, or the follower if leader is false.
func (s *site) findMachine(leader bool) (*machine, error) {
	for i, m := range s.machines {
		leads, err := newClient(s.TB, m).isLeader()
		if err != nil {
			return nil, err
		}
		if leads && leader {
			return m, nil
		}
		if leads {
			return s.machines[1-i], nil
		}
	}
	return nil, errors.New("none leads yet")
}

// waitForRedundancy waits until both machines respond and are in sync.
func (s *site) waitForRedundancy() {
	s.Helper()
	c := witness.NewClient(s.witness, s.credentials[0])
	defer c.Close()
	eventually(s.TB, 2*time.Minute, "both masters are in sync", func() error {
		for _, m := range s.machines {
			if _, err := newClient(s.TB, m).revision(); err != nil {
				return err
			}
		}
		a, err := c.Do(context.Background(), witness.Request{Op: witness.OpPreVote, Log: witness.LogEtcd})
		if err == nil && a.InSync != a.Masters {
			err = fmt.Errorf("only %s is in sync", a.InSync[0])
		}
		return err
	})
}
