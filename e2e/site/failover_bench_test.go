package site

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/e2e/internal/benchdoc"
	"github.com/muster-edge/muster/lab"
)

const (
	webNodePort    = 30080
	singleNodePort = 30081
	// keepalivedIP is link-local, so that Muster does not advertise it as an address of its holder.
	keepalivedIP = "169.254.255.200"
)

// The things whose downtime is measured.
const (
	ofVIP        = "virtual IP"
	ofKeepalived = "keepalived"
	ofWrites     = "API writes"
	ofService    = "Service by name"
	ofSingle     = "single replica"
)

var measured = []string{ofVIP, ofKeepalived, ofWrites, ofService, ofSingle}

// cutSeries is a kind of power cut, and the section of the benchmarks page that reports it.
type cutSeries struct {
	section, title string
	// leads means that the victim leads etcd, the controller manager and the scheduler. Otherwise it leads none.
	leads bool
	// targets are for the medians.
	targets map[string]time.Duration
}

var (
	followerTargets = map[string]time.Duration{
		ofVIP: 3 * time.Second, ofService: 7 * time.Second, ofSingle: 16 * time.Second,
	}
	leaderTargets = map[string]time.Duration{
		ofVIP: 3 * time.Second, ofService: 12 * time.Second, ofSingle: 30 * time.Second,
	}
)

// BenchmarkFailoverThreeMasters cuts the power of a follower N times, and then that of the leader.
func BenchmarkFailoverThreeMasters(b *testing.B) {
	s := startFailoverSite(b, threeMastersAndWorker)
	b.Run("Follower", func(b *testing.B) {
		s.measure(b, cutSeries{"FailoverFollower", "Three masters: a follower is lost", false, followerTargets})
	})
	b.Run("Leader", func(b *testing.B) {
		s.measure(b, cutSeries{"FailoverLeader", "Three masters: the leader is lost", true, leaderTargets})
	})
}

// BenchmarkFailoverTwoMasters cuts the power of the leader N times. After each cut, the other master is the leader.
func BenchmarkFailoverTwoMasters(b *testing.B) {
	s := startFailoverSite(b, twoMastersAndWorker)
	s.measure(b, cutSeries{"FailoverTwoMasters", "Two masters and a witness: the leader is lost", true, leaderTargets})
}

// failoverSite is a site whose masters lose power. Its worker is the client, which is the harder case, because a worker
// may depend on the victim's API server.
type failoverSite struct {
	*testSite
	masterNames []string
	hostnames   map[string]string
	worker      lab.NodeStatus
	// clientPod is the address of a pod on the worker, and lan the network namespace of the switch.
	clientPod, lan string
}

func startFailoverSite(b *testing.B, shape siteShape) *failoverSite {
	config := newConfig(b)
	config.KubeVIP = map[string]any{"eip": labVIP}
	config.PrivateAPI = true // as in a fleet
	formed := shape.start(b, config, b.TempDir(), withRealPods)
	s := &failoverSite{testSite: formed.testSite, masterNames: formed.masters(), hostnames: map[string]string{}}
	rows := s.rows()
	for name, row := range rows {
		s.hostnames[name] = row.Hostname
	}
	s.worker = rows[s.others(s.masterNames...)[0]]
	require.NoError(b, s.apply(serverManifest("web", 2, webNodePort)+serverManifest("single", 1, singleNodePort)))
	s.waitPodConnectivity()
	pods, err := s.podAddresses()
	require.NoError(b, err)
	s.clientPod = pods[s.worker.Hostname]

	s.lan, err = s.SwitchNetNS()
	require.NoError(b, err)
	require.NoError(b, lab.InNetNS(s.lan, func() error {
		routes, err := netlink.RouteGet(net.ParseIP(labVIP))
		if err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{
			LinkIndex: routes[0].LinkIndex, Scope: netlink.SCOPE_LINK, Dst: netlink.NewIPNet(net.ParseIP(keepalivedIP)),
		})
	}))
	return s
}

// measure runs a series of power cuts, and reports it.
func (s *failoverSite) measure(b *testing.B, series cutSeries) {
	parent := s.t
	s.t = b
	defer func() { s.t = parent }()

	all := map[string][]time.Duration{}
	for b.Loop() {
		for what, downtime := range s.cutAndRestart(s.prepareVictim(series.leads), series.leads) {
			all[what] = append(all[what], downtime)
		}
	}
	body := fmt.Sprintf("### %s\n\nOn %s.\n\n", series.title, describeK3s()) +
		"| downtime of | cuts | median | slowest | target |\n| --- | --- | --- | --- | --- |\n"
	for _, what := range measured {
		median, verdict := benchdoc.Quantile(all[what], 0.5), ""
		if target, has := series.targets[what]; has {
			isAhead := what != ofVIP || median < benchdoc.Quantile(all[ofKeepalived], 0.5)
			verdict = formatTarget(target, len(all[what]) > 0 && median <= target && isAhead)
		}
		body += fmt.Sprintf("| %s | %d | %.1f s | %.1f s | %s |\n",
			what, len(all[what]), median.Seconds(), benchdoc.Quantile(all[what], 1).Seconds(), verdict)
	}
	fmt.Print("\n" + body)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		name := strings.TrimPrefix(b.Name(), "BenchmarkFailover")
		command := fmt.Sprintf("make -C e2e/bench failover BENCH=%s N=%d", name, b.N)
		require.NoError(b, benchdoc.Write(path, series.section, body, command))
	}
}

func formatTarget(target time.Duration, isMet bool) string {
	verdict := "FAIL"
	if isMet {
		verdict = "PASS"
	}
	return fmt.Sprintf("%.0f s: %s", target.Seconds(), verdict)
}

func (s *failoverSite) otherMasters(name string) []string { return s.others(name, s.worker.Name) }

// prepareVictim chooses a master, gives it a replica of each workload and keepalived's address, and waits until the
// site is whole. A follower always has the virtual IP, and the leader usually. Most of this overlaps with the boot of
// the previous victim.
func (s *failoverSite) prepareVictim(leads bool) string {
	s.t.Helper()
	leader := s.gatherLeases()
	victim := s.addressHolder(labVIP, s.masterNames)
	if (victim == leader) != leads {
		victim = s.displaceVIP(victim)
	}
	if leads {
		victim = leader
	}
	for _, name := range s.masterNames {
		s.startKeepalived(name, name == victim)
	}
	s.placeReplicas(s.hostnames[victim])
	s.waitWhole()
	s.waitWorkerKnowsMasters()
	s.moveEtcdLeader(leader)
	s.addressHolder(keepalivedIP, []string{victim})
	return victim
}

// waitWhole waits until every node is ready.
func (s *failoverSite) waitWhole() {
	s.t.Helper()
	s.eventuallyFast(readyTimeout, "all nodes are ready", func() error {
		for name, row := range s.rows() {
			if !row.Ready {
				return fmt.Errorf("%s: %s", name, row.Reason)
			}
		}
		return nil
	})
}

// waitWorkerKnowsMasters waits until the worker's load balancer lists the previous victim again. Before that, a cut would
// be a second failure for the worker.
func (s *failoverSite) waitWorkerKnowsMasters() {
	s.t.Helper()
	rows := s.rows()
	for _, name := range s.masterNames {
		s.eventuallyFast(shortTimeout, "the worker knows "+name, func() error {
			var state struct{ ServerAddresses []string }
			err := s.runJSON(s.worker.Name, &state, "cat", "/var/lib/rancher/k3s/agent/etc/k3s-agent-load-balancer.json")
			if err == nil && !slices.Contains(state.ServerAddresses, rows[name].Address+":6443") {
				err = fmt.Errorf("it knows %v", state.ServerAddresses)
			}
			return err
		})
	}
}

// displaceVIP kills the agent of the virtual IP's holder until another master has the address, and returns that master.
func (s *failoverSite) displaceVIP(holder string) string {
	s.t.Helper()
	s.waitWhole()
	s.killAgent(holder)
	next := s.addressHolder(labVIP, s.otherMasters(holder))
	require.NoError(s.t, s.Start(s.t.Context(), holder))
	return next
}

// startKeepalived runs keepalived on a node with its default timers and priority. The owner takes the address at once.
func (s *failoverSite) startKeepalived(name string, isOwner bool) {
	s.t.Helper()
	priority := 100
	if isOwner {
		priority = 255
	}
	config := fmt.Sprintf("vrrp_instance bench {\ninterface eth0\nvirtual_router_id 1\npriority %d\n"+
		"virtual_ipaddress {\n%s scope link\n}\n}\n", priority, keepalivedIP)
	const script = `printf %s "$0" >/run/keepalived.conf && /usr/sbin/keepalived --vrrp -f /run/keepalived.conf`
	s.run(name, "sh", "-c", script, config)
}

func (s *failoverSite) stopKeepalived(name string) {
	s.t.Helper()
	s.run(name, "sh", "-c", `kill "$(cat /run/keepalived.pid)" && while [ -e /run/keepalived.pid ]; do sleep 0.1; done`)
}

// cutAndRestart cuts the power of a master, and returns the downtime of everything that it held. It powers the master
// on again as soon as all have recovered.
func (s *failoverSite) cutAndRestart(victim string, leads bool) map[string]time.Duration {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	singleURL := fmt.Sprintf("http://%s:%d/", s.worker.Underlay, singleNodePort)
	samplers := map[string]*sampler{
		ofKeepalived: s.startSampler(ctx, checkAddress(s.lan, keepalivedIP)),
		ofService:    s.startSampler(ctx, checkURL(s.worker.NetNS, "http://"+s.clientPod+":8080/reach?name=web")),
		ofSingle:     s.startSampler(ctx, checkURL(s.lan, singleURL)),
	}
	if s.addressHolder(labVIP, s.masterNames) == victim {
		samplers[ofVIP] = s.startSampler(ctx, checkAddress(s.lan, labVIP))
	}
	isCoordinator := s.coordinator() == victim
	survivors := s.otherMasters(victim)
	writes := s.watchMasters(survivors)
	for what, p := range samplers {
		s.eventuallyFast(shortTimeout, what+" works before the power cut", p.checkSteady)
	}

	// The cable goes first. Otherwise the node's kernel would close its connections while the lab kills its processes.
	killed := time.Now()
	require.NoError(s.t, s.Link(ctx, victim, lab.LinkChange{Down: new(true)}))
	s.cutPower(victim)
	require.NoError(s.t, s.Link(ctx, victim, lab.LinkChange{Down: new(false)}))
	if leads && len(survivors) > 1 {
		// The next victim should again have both the address and the leases, which expire much later.
		policy := fmt.Sprintf(leasePolicy, s.kernelHostname(s.addressHolder(labVIP, survivors)))
		s.eventually(shortTimeout, "the leases are reserved", func() error { return s.apply(policy) })
		defer s.deleteLeasePolicy()
	}
	outages := map[string]sampledOutage{}
	s.eventuallyFast(readyTimeout, "everything recovers", func() (err error) {
		for what, p := range samplers {
			if outages[what], err = p.outageAfter(killed); err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
		}
		return nil
	})
	stop()
	writes.stop() // they have resumed, because the single replica has moved
	require.NoError(s.t, s.Start(s.t.Context(), victim))

	cut := outages[ofKeepalived].start // more exact than the time at which the lab was asked
	downtimes := map[string]time.Duration{ofWrites: writes.longestGap()}
	line := fmt.Sprintf("%s %s (leader %t, coordinator %t)", cut.Format(time.TimeOnly), victim, leads, isCoordinator)
	for _, what := range measured {
		if o, isMeasured := outages[what]; isMeasured {
			downtimes[what] = o.end.Sub(cut)
			line += fmt.Sprintf("; %s %.2f s", what, downtimes[what].Seconds())
			if o.relapse != nil {
				line += fmt.Sprintf(" (failed again later: %v)", o.relapse)
			}
		}
	}
	line += fmt.Sprintf("; %s %.2f s", ofWrites, downtimes[ofWrites].Seconds())
	fmt.Println(line) // the log of a benchmark is truncated, and printed only at its end
	for _, name := range survivors {
		for _, e := range s.failoverEventsAfter(name, cut) {
			fmt.Printf("  %.1f s: %s\n", e.Time.Sub(cut).Seconds(), e.Message)
		}
		s.stopKeepalived(name)
	}
	return downtimes
}

// waitHealthy waits until all nodes are ready and report no conditions.
func (s *testSite) waitHealthy() {
	s.t.Helper()
	s.waitReady(readyTimeout)
	s.eventually(readyTimeout, "no node reports a condition", func() error { return s.checkNoConditions(s.names()...) })
}

// placeReplicas moves one pod each of CoreDNS and of both workloads to a node, unless one is there already.
func (s *failoverSite) placeReplicas(hostname string) {
	s.t.Helper()
	workloads := []struct {
		namespace, selector string
		count               int
	}{{"kube-system", "k8s-app=kube-dns", 2}, {"default", "app=web", 2}, {"default", "app=single", 1}}
	isPlaced := func(p corev1.Pod) bool { return p.Spec.NodeName == hostname }
	var displaced []corev1.Pod
	for _, w := range workloads {
		if pods := s.waitReadyPods(w.namespace, w.selector, w.count); !slices.ContainsFunc(pods, isPlaced) {
			displaced = append(displaced, pods[0])
		}
	}
	if len(displaced) == 0 {
		return
	}
	others := "--selector=kubernetes.io/hostname!=" + hostname
	s.waitKubectl("cordon", others)
	for _, p := range displaced {
		s.waitKubectl("--namespace", p.Namespace, "delete", "pod", "--ignore-not-found", "--wait=false", p.Name)
	}
	for _, w := range workloads {
		pods := s.waitReadyPods(w.namespace, w.selector, w.count)
		require.True(s.t, slices.ContainsFunc(pods, isPlaced), "no pod with %s is on %s", w.selector, hostname)
	}
	s.waitKubectl("uncordon", others)
}

// waitReadyPods waits until count pods with a label are ready, and returns them. Unlike waitReplicas, it does not wait
// for evicted pods, which remain until their node has booted.
func (s *failoverSite) waitReadyPods(namespace, selector string, count int) (pods []corev1.Pod) {
	s.t.Helper()
	s.eventually(readyTimeout, "the pods with "+selector+" are ready", func() (err error) {
		pods, err = s.pods(namespace, selector)
		pods = slices.DeleteFunc(pods, func(p corev1.Pod) bool { return !isPodReady(p) })
		if err == nil && len(pods) != count {
			err = fmt.Errorf("%d of %d are", len(pods), count)
		}
		return err
	})
	return pods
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

func (s *failoverSite) deleteLeasePolicy() {
	s.t.Helper()
	s.waitKubectl("delete", "--ignore-not-found", "--wait=false",
		"validatingadmissionpolicybinding/leader", "validatingadmissionpolicy/leader")
}

// kernelHostname returns the name by which a master's components identify themselves in their leases.
func (s *failoverSite) kernelHostname(master string) string {
	return strings.TrimSpace(s.run(master, "hostname"))
}

// gatherLeases returns the leader of the controller manager, and makes it the leader of the scheduler too. That is
// rarely necessary, and slow: the previous leader must fail to renew its lease, exit and restart.
func (s *failoverSite) gatherLeases() (leader string) {
	s.t.Helper()
	leader = s.leaseHolder("kube-controller-manager")
	check := func() error {
		if s.leaseHolder("kube-scheduler") != leader {
			return errors.New("another master leads the scheduler")
		}
		return nil
	}
	if check() != nil {
		s.waitWhole()
		require.NoError(s.t, s.apply(fmt.Sprintf(leasePolicy, s.kernelHostname(leader))))
		s.eventually(readyTimeout, leader+" holds both leases", check)
		s.deleteLeasePolicy()
		s.waitHealthy()
	}
	return leader
}

// addressHolder waits until exactly one of the nodes has an address on an interface, and returns that node.
func (s *testSite) addressHolder(address string, names []string) string {
	s.t.Helper()
	var holders []string
	s.eventually(shortTimeout, "one node has "+address, func() error {
		holders = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			return !strings.Contains(s.run(name, "ip", "-4", "-oneline", "address"), " "+address+"/")
		})
		if len(holders) != 1 {
			return fmt.Errorf("it is on %v", holders)
		}
		return nil
	})
	return holders[0]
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
	roles[s.addressHolder(labVIP, s.masters())] += ", virtual IP"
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
