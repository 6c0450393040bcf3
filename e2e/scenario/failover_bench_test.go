package scenario

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/e2e/section"
)

const (
	webNodePort    = 30080
	singleNodePort = 30081
	// steadyRequests is how many consecutive requests must succeed before a probe counts as recovered. It is large
	// enough that a dead endpoint among two is not missed by chance.
	steadyRequests = 50
	// kubernetesFailoverTimeout bounds a failover without Muster's help: the node's grace period, the default toleration
	// of five minutes, and the start of a pod.
	kubernetesFailoverTimeout = 10 * time.Minute
)

// downtime is the time from a power cut to the start of the last failed request, for each probe.
type downtime struct {
	vip, byName, single time.Duration
}

// downtimeTargets are the targets for the median over all power cuts.
var downtimeTargets = downtime{vip: 25 * time.Second, byName: 25 * time.Second, single: time.Minute}

func BenchmarkFailoverTwoMasters(b *testing.B) {
	s := formSite(b, twoMasters(true), withRealPods)
	added, err := s.Add(b.Context(), 1)
	require.NoError(b, err)
	require.NoError(b, s.Configure(b.Context(), added[0], s.config.yaml(b)))
	require.NoError(b, s.Restart(b.Context(), added...))
	benchmarkFailover(b, s.testSite, "Two masters, a witness and a worker")
}

func BenchmarkFailoverThreeMasters(b *testing.B) {
	config := newConfig(b)
	config.Masters, config.MinimumNodes = 2, 4
	benchmarkFailover(b, startSite(b, 4, config, withRealPods), "Three masters and a worker")
}

// benchmarkFailover cuts the power of a worker, a master and the leader N times each, and then that of the leader with
// failover turned off.
func benchmarkFailover(b *testing.B, s *testSite, title string) {
	s.waitReady(readyTimeout)
	s.setVIP()
	s.waitPodConnectivity()
	require.NoError(b, s.apply(serverManifest("web", 2, webNodePort)+serverManifest("single", 1, singleNodePort)))
	worker := s.others(s.masters()...)[0]

	var ofWorker, ofMaster, ofLeader []downtime
	for b.Loop() {
		follower := s.others(worker, s.gatherLeadership())[0]
		ofWorker = append(ofWorker, s.measureDowntime("worker", worker))
		ofMaster = append(ofMaster, s.measureDowntime("master", follower))
		ofLeader = append(ofLeader, s.measureDowntime("leader", s.gatherLeadership()))
	}
	s.setConfig(s.masters()[0], "p2p.failover_after", "off")
	off := s.measureDowntime("leader, failover off", s.gatherLeadership())

	all := slices.Concat(ofWorker, ofMaster, ofLeader)
	median := downtimeQuantile(all, 0.5)
	body := fmt.Sprintf("### %s\n\nOn %s. Each cell is the median, with the slowest cut in parentheses.\n\n", title, describeK3s()) +
		"| power cut | cuts | virtual IP | Service by name | single replica |\n| --- | --- | --- | --- | --- |\n" +
		downtimeRow("worker", ofWorker) + downtimeRow("master", ofMaster) + downtimeRow("leader", ofLeader) +
		downtimeRow("**all**", all) + downtimeRow("leader, with `failover_after=off`", []downtime{off}) +
		fmt.Sprintf("| target for the median of all | | %s | %s | %s |\n", formatTarget(median.vip, downtimeTargets.vip),
			formatTarget(median.byName, downtimeTargets.byName), formatTarget(median.single, downtimeTargets.single))
	fmt.Print("\n" + body)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		name := strings.TrimPrefix(b.Name(), "Benchmark")
		command := fmt.Sprintf("make -C e2e/bench failover BENCH=%s N=%d", strings.TrimPrefix(name, "Failover"), b.N)
		require.NoError(b, section.Write(path, name, body, command))
	}
}

// setVIP sets the virtual IP, and waits until every master has restarted K3s to add it to its certificate.
func (s *testSite) setVIP() {
	s.t.Helper()
	s.setConfig(s.masters()[0], "kubevip.eip", labVIP)
	for _, name := range s.masters() {
		s.eventually(readyTimeout, name+" has a certificate for the virtual IP", func() error {
			_, err := s.Exec(s.t.Context(), name, "curl", "--silent", "--show-error", "--connect-to", "::127.0.0.1:",
				"--cacert", "/var/lib/rancher/k3s/agent/server-ca.crt", "https://"+labVIP+":6443/ping")
			return err
		})
	}
	s.waitHealthy()
}

func downtimeQuantile(all []downtime, q float64) downtime {
	var vip, byName, single []time.Duration
	for _, o := range all {
		vip, byName, single = append(vip, o.vip), append(byName, o.byName), append(single, o.single)
	}
	return downtime{section.Quantile(vip, q), section.Quantile(byName, q), section.Quantile(single, q)}
}

func downtimeRow(name string, all []downtime) string {
	median, slowest := downtimeQuantile(all, 0.5), downtimeQuantile(all, 1)
	return fmt.Sprintf("| %s | %d | %.0f s (%.0f) | %.0f s (%.0f) | %.0f s (%.0f) |\n", name, len(all),
		median.vip.Seconds(), slowest.vip.Seconds(), median.byName.Seconds(), slowest.byName.Seconds(),
		median.single.Seconds(), slowest.single.Seconds())
}

func formatTarget(got, target time.Duration) string {
	verdict := "PASS"
	if got > target {
		verdict = "FAIL"
	}
	return fmt.Sprintf("%.0f s: %s", target.Seconds(), verdict)
}

// measureDowntime cuts the power of a node that runs one replica of each workload and of CoreDNS. It powers the node on
// again when every probe has recovered.
func (s *testSite) measureDowntime(kind, victim string) downtime {
	s.t.Helper()
	rows := s.rows()
	s.placeReplica("kube-system", "k8s-app=kube-dns", 2, rows[victim].Hostname)
	s.placeReplica("default", "app=web", 2, rows[victim].Hostname)
	s.placeReplica("default", "app=single", 1, rows[victim].Hostname)
	s.waitPodConnectivity()
	clients, err := s.podAddresses()
	require.NoError(s.t, err)
	// A worker is the harder case, because it may depend on the victim's API server.
	survivors := s.others(victim)
	client := rows[survivors[max(0, slices.IndexFunc(survivors, func(name string) bool { return !rows[name].Role.IsMaster() }))]]

	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	vip := s.probeFromLAN(ctx, labVIP, webNodePort, "/")
	byName := s.startProbe(ctx, client.NetNS, "http://"+clients[client.Hostname]+":8080/reach?name=web")
	single := s.probeFromLAN(ctx, client.Underlay, singleNodePort, "/")
	steady := func() error {
		return errors.Join(vip.checkStreak(steadyRequests), byName.checkStreak(steadyRequests),
			single.checkStreak(steadyRequests))
	}
	s.eventually(shortTimeout, "the probes succeed before the power cut", steady)

	cut := time.Now()
	require.NoError(s.t, s.Kill(ctx, victim))
	s.eventually(kubernetesFailoverTimeout, "the probes recover", func() error {
		if single.lastFailureAfter(cut) == 0 {
			return errors.New("the single replica has not failed yet")
		}
		return steady()
	})
	o := downtime{vip.lastFailureAfter(cut), byName.lastFailureAfter(cut), single.lastFailureAfter(cut)}
	stop()
	// The log of a benchmark is truncated, and printed only at its end.
	fmt.Printf("%s %s (%s): virtual IP %s; Service by name %s; single replica %s\n", cut.Format(time.TimeOnly), kind, victim,
		vip.describeFailures(cut), byName.describeFailures(cut), single.describeFailures(cut))

	require.NoError(s.t, s.Start(s.t.Context(), victim))
	s.waitHealthy()
	return o
}

// lastFailureAfter returns how long after t the last failed request started, or zero if none did.
func (p *requestProbe) lastFailureAfter(t time.Time) time.Duration {
	_, failures := p.results()
	if len(failures) == 0 {
		return 0
	}
	return max(0, failures[len(failures)-1].Start.Sub(t))
}

// describeFailures lists the periods with failed requests, in seconds after t. A relapse includes its last error.
func (p *requestProbe) describeFailures(t time.Time) string {
	const minGap = 5 * time.Second
	_, failures := p.results()
	var periods []string
	first := 0
	for i, f := range failures {
		if i+1 < len(failures) && failures[i+1].Start.Sub(f.Start) < minGap {
			continue
		}
		periods = append(periods, fmt.Sprintf("%.1f to %.1f s", failures[first].Start.Sub(t).Seconds(), f.Start.Sub(t).Seconds()))
		if first > 0 {
			periods[len(periods)-1] += fmt.Sprintf(" (%v)", f.Err)
		}
		first = i + 1
	}
	return strings.Join(periods, ", ")
}

// waitHealthy waits until all nodes are ready and report no conditions.
func (s *testSite) waitHealthy() {
	s.t.Helper()
	s.waitReady(readyTimeout)
	s.eventually(readyTimeout, "no node reports a condition", func() error { return s.checkNoConditions(s.names()...) })
}

// placeReplica moves one of the count pods that a selector matches to a node, unless one is there already.
func (s *testSite) placeReplica(namespace, selector string, count int, hostname string) {
	s.t.Helper()
	isPlaced := func(p replica) bool { return p.Node == hostname }
	pods := s.waitReplicas(namespace, selector, count)
	if slices.ContainsFunc(pods, isPlaced) {
		return
	}
	others := "--selector=kubernetes.io/hostname!=" + hostname
	s.waitKubectl("cordon", others)
	s.waitKubectl("--namespace", namespace, "delete", "pod", "--ignore-not-found", "--grace-period=1", pods[0].Name)
	pods = s.waitReplicas(namespace, selector, count)
	s.waitKubectl("uncordon", others)
	require.True(s.t, slices.ContainsFunc(pods, isPlaced), "no pod is on %s: %+v", hostname, pods)
}

// waitKubectl retries kubectl until it succeeds.
func (s *testSite) waitKubectl(args ...string) {
	s.t.Helper()
	s.eventually(shortTimeout, fmt.Sprint("kubectl ", args), func() error {
		_, err := s.kubectl(args...)
		return err
	})
}

// leasePolicy lets only one host hold the leases of the controller manager and the scheduler.
const leasePolicy = `apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: leader}
spec:
  matchConstraints:
    resourceRules:
    - apiGroups: [coordination.k8s.io]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [leases]
      resourceNames: [kube-controller-manager, kube-scheduler]
  validations: [{expression: "object.spec.holderIdentity.startsWith('%s_')"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: leader}
spec: {policyName: leader, validationActions: [Deny]}
`

// gatherLeadership makes the holder of the virtual IP the coordinator, etcd's leader, and the leader of the controller
// manager and the scheduler. It returns that master.
func (s *testSite) gatherLeadership() string {
	s.t.Helper()
	for {
		leader := s.vipHolder()
		s.moveLeases(leader)
		// Restarting the coordinator's agent elects another master at random.
		for current := s.coordinator(); current != leader; current = s.coordinator() {
			id := s.rows()[current].ID
			require.NoError(s.t, s.KillAgent(s.t.Context(), current, unix.SIGKILL))
			s.eventually(shortTimeout, "another coordinator", func() error { return s.checkCoordinatorIsNot(leader, id) })
			require.NoError(s.t, s.Start(s.t.Context(), current))
			s.waitHealthy()
		}
		s.moveEtcdLeader(leader)
		if s.vipHolder() == leader {
			return leader
		}
	}
}

// checkCoordinatorIsNot checks that a node knows a coordinator other than the node with this ID.
func (s *testSite) checkCoordinatorIsNot(via, id string) error {
	status, err := s.status(via)
	if err == nil && (status.Coordinator == "" || status.Coordinator == id) {
		err = fmt.Errorf("the coordinator is %q", status.CoordinatorHostname)
	}
	return err
}

// moveLeases makes a master the leader of the controller manager and the scheduler. Their previous leaders fail to
// renew the leases, exit and are restarted.
func (s *testSite) moveLeases(master string) {
	s.t.Helper()
	check := func() error {
		if s.leaseHolder("kube-controller-manager") != master || s.leaseHolder("kube-scheduler") != master {
			return errors.New("another master holds a lease")
		}
		return nil
	}
	if check() == nil {
		return
	}
	require.NoError(s.t, s.apply(fmt.Sprintf(leasePolicy, strings.TrimSpace(s.run(master, "hostname")))))
	s.eventually(readyTimeout, master+" holds the leases", check)
	s.waitKubectl("delete", "--ignore-not-found", "validatingadmissionpolicybinding/leader", "validatingadmissionpolicy/leader")
	s.waitHealthy()
}

// vipHolder returns the master that has the virtual IP.
func (s *testSite) vipHolder() (holder string) {
	s.t.Helper()
	s.eventually(shortTimeout, "a master has the virtual IP", func() error {
		for _, holder = range s.masters() {
			if strings.Contains(s.run(holder, "ip", "-4", "-oneline", "address"), " "+labVIP+"/") {
				return nil
			}
		}
		return errors.New("no master has it")
	})
	return holder
}

// BenchmarkFailoverIdle measures an idle site with a virtual IP for N minutes. To compare two versions, run it with each
// as MUSTER_BIN at the same time.
func BenchmarkFailoverIdle(b *testing.B) {
	const window = time.Minute
	config := newConfig(b)
	config.Masters, config.MinimumNodes, config.KubeVIP = 2, 4, map[string]any{"eip": labVIP}
	s := startSite(b, 4, config, withRealPods)
	s.waitHealthy()
	time.Sleep(window) // the add-ons start
	roles := map[string]string{}
	for _, name := range s.names() {
		roles[name] = "worker"
		if slices.Contains(s.masters(), name) {
			roles[name] = "master"
		}
	}
	roles[s.coordinator()] += ", coordinator"
	roles[s.vipHolder()] += ", virtual IP"
	traffic := func() map[string]int {
		bytes := map[string]int{}
		for name := range roles {
			bytes[name] = s.portBytes(name)
		}
		return bytes
	}

	start, cpuBefore, trafficBefore := time.Now(), s.cpuTimes(""), traffic()
	for b.Loop() {
		time.Sleep(window)
	}
	elapsed, cpuAfter, trafficAfter := time.Since(start).Seconds(), s.cpuTimes(""), traffic()
	for _, name := range s.names() {
		fmt.Printf("%s (%s): agent CPU %.2f %%, traffic with K3s's %.1f kB/s\n", name, roles[name],
			100*(cpuAfter[name]-cpuBefore[name]).Seconds()/elapsed, float64(trafficAfter[name]-trafficBefore[name])/1000/elapsed)
	}
}
