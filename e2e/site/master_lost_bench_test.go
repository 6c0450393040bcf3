package site

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
)

// masterLoss is one kind of failure and its measurements.
type masterLoss struct {
	name   string
	writer *writer
	// leader makes the lost master etcd's leader. Otherwise it is a follower.
	leader bool
	inject func(w *writer, lost string) time.Duration

	pauses []time.Duration
	exits  int // of K3s on the other masters
}

// measure fails a master that does not hold the controller manager's lease. That is the worst case: K3s exits when it
// cannot renew a lease in time (k3s#2615), so the surviving master that holds the lease must get through the etcd
// outage.
func (l *masterLoss) measure() {
	s := l.writer.s
	holder := s.leaseHolder("kube-controller-manager")
	lost := s.others(holder)[0]
	if l.leader {
		s.moveEtcdLeader(lost)
	} else {
		s.moveEtcdLeader(holder)
	}
	before := map[string]int{}
	for _, name := range s.others(lost) {
		before[name] = s.k3sPID(name)
	}
	pause := l.inject(l.writer, lost)
	l.pauses = append(l.pauses, pause)
	for name, pid := range before {
		if s.k3sPID(name) != pid {
			l.exits++
		}
	}
	s.t.Logf("%s: no writes for %.1f s, %d exits of K3s in %d cuts", l.name, pause.Seconds(), l.exits, len(l.pauses))
}

// BenchmarkMasterLost measures N failures of each kind: a master's power cut in a two-master site and in a three-master
// site, and a cut link between two masters.
func BenchmarkMasterLost(b *testing.B) {
	config := newConfig(b)
	config.Masters = 2
	three := startSite(b, 3, config, withRealPods)
	three.waitReady(readyTimeout)
	two := formSite(b, twoMasters, withRealPods)
	ofTwo, ofThree := two.startWriter(two.names()...), three.startWriter(three.names()...)
	losses := []*masterLoss{
		{name: "power cut: etcd leader, two masters", writer: ofTwo, leader: true, inject: (*writer).cutPower},
		{name: "power cut: etcd follower, two masters", writer: ofTwo, inject: (*writer).cutPower},
		{name: "link failure between two masters", writer: ofTwo, inject: (*writer).cutLink},
		{name: "power cut: etcd leader, three masters", writer: ofThree, leader: true, inject: (*writer).cutPower},
		{name: "power cut: etcd follower, three masters", writer: ofThree, inject: (*writer).cutPower},
	}
	for b.Loop() {
		for _, loss := range losses {
			loss.measure()
		}
	}
	writesOfTwo, readsOfTwo := ofTwo.requireNoLostWrites(two.names()...)
	writesOfThree, readsOfThree := ofThree.requireNoLostWrites(three.names()...)
	body := &strings.Builder{}
	fmt.Fprintf(body, masterLostSectionHeader, describeK3s())
	resumes, survives := "PASS", "PASS"
	for _, loss := range losses {
		slowest := benchdoc.Quantile(loss.pauses, 1)
		fmt.Fprintf(body, "| %s | %d | %.1f s | %.1f s | %d |\n", loss.name, len(loss.pauses),
			benchdoc.Quantile(loss.pauses, 0.5).Seconds(), slowest.Seconds(), loss.exits)
		if slowest >= 15*time.Second {
			resumes = "FAIL"
		}
		if loss.exits > 0 {
			survives = "FAIL"
		}
	}
	fmt.Fprintf(body, "\n- no lost writes (%d and %d acknowledged) and no stale reads (%d and %d checked): PASS\n"+
		"- writes always resume within 15 s: %s\n- K3s never exits on another master: %s\n",
		writesOfTwo, writesOfThree, readsOfTwo, readsOfThree, resumes, survives)
	b.Log("\n" + body.String())
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, benchdoc.Write(path, "MasterLost", body.String(), fmt.Sprintf("make -C e2e/bench masters N=%d", b.N)))
	}
}

const masterLostSectionHeader = `## Control plane failover with two and three masters

On %s, with both sites running in the lab at the same time. A client creates ConfigMaps sequentially through each
master's API server, and immediately reads every fifth one through another master. A surviving master holds the controller manager's lease.

| failure | runs | median | slowest | K3s exits on other masters |
| --- | --- | --- | --- | --- |
`

// leaseHolder returns the master that holds a lease in kube-system. It waits for a renewal, because the lease may
// still name a process that has exited.
func (s *testSite) leaseHolder(lease string) (holder string) {
	masters := map[string]string{}
	for _, name := range s.masters() {
		masters[strings.TrimSpace(s.run(name, "hostname"))] = name
	}
	first := ""
	s.eventually(shortTimeout, "a master renews the lease "+lease, func() error {
		record, err := s.kubectl("--namespace", "kube-system", "get", "lease", lease, "--output",
			"jsonpath={.spec.holderIdentity} {.spec.renewTime}")
		if err != nil {
			return err
		}
		if first == "" {
			first = record
		}
		hostname, _, _ := strings.Cut(record, "_") // the identity is HOSTNAME_UUID
		if holder = masters[hostname]; holder == "" || record == first {
			return fmt.Errorf("the lease is %q", record)
		}
		return nil
	})
	return holder
}

// moveEtcdLeader makes a master's etcd member the leader.
func (s *testSite) moveEtcdLeader(master string) {
	s.eventually(shortTimeout, master+" leads etcd", func() error {
		out, err := s.postEtcd(master, "maintenance/status", "{}")
		if err != nil {
			return err
		}
		var status struct {
			Header struct {
				Member string `json:"member_id"`
			}
			Leader string
		}
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			return err
		}
		if status.Leader == status.Header.Member {
			return nil
		}
		for _, other := range s.others(master) { // all but the leader refuse
			_, _ = s.postEtcd(other, "maintenance/transfer-leadership", fmt.Sprintf(`{"targetID":%q}`, status.Header.Member))
		}
		return fmt.Errorf("member %s leads", status.Leader)
	})
}
