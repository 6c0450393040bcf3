package site

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/e2e/fixtures/shop"
	"github.com/muster-edge/muster/internal/process"
)

const (
	instanceSelector = "cnpg.io/podRole=instance"

	// The failover of these leaders delays that of the database.
	operatorLease    = "cnpg-system/leases/db9c8771.cnpg.io"
	controllersLease = "kube-system/leases/kube-controller-manager"
)

// operatorIdleTimeout is how long the operator keeps an idle connection to an instance. If it has one to a lost
// primary, the failover waits for its request to time out. In a stable cluster it has none.
const operatorIdleTimeout = 25 * time.Second

// The faults share a site, because it takes minutes to start.
func TestReleasePostgres_SurvivesFaultsOnThreeMachines(t *testing.T) {
	site := startPostgres(t, threeMasters)
	site.replacePrimary()
	site.rebootAllWhileReplicaLags()
	site.switchOverTo(site.holderOf(controllersLease))
	site.partitionPrimary()

	s := site.startPowerCuts()
	t.Log("Muster's failover is off")
	s.setFailoverAfter("off")
	s.cutPrimary(operatorIdleTimeout)
	s.setFailoverAfter("2.5s")
	s.switchOverTo(s.holderOf(operatorLease))
	s.cutPrimary(0)

	s.cut("the site", s.names()...)
	s.cut("the primary and a replica", s.others(s.replica())...)
	s.cut("a replica", s.replica())
	s.cut("the site", s.names()...)
	s.waitHealthy()
}

func TestReleasePostgres_SurvivesFaultsOnTwoMachines(t *testing.T) {
	s := startPostgres(t, twoMasters).startPowerCuts()
	s.cut("the site", s.names()...)
	s.cutPrimary(operatorIdleTimeout)
	s.waitHealthy()
	s.cut("the site", s.names()...)
	s.cutReplicaAndThenPrimary()
	s.waitHealthy()
	s.waitReplicated()
	s.replacePrimary()
}

// postgresSite runs the example's database, with one instance on each node.
type postgresSite struct {
	*mastersSite
	client *postgresClient
}

// useLocalPostgres makes a copy of the example, which has no till, use the output of e2e/fixtures/postgres/build.
func useLocalPostgres(t testing.TB, dir string) {
	t.Helper()
	require.NoError(t, shop.UseLocalBuilds(dir, shop.Builds{Postgres: runBuildScript(t, "../fixtures/postgres/build")}))
}

// installPostgres installs only the operator and the database.
func installPostgres(t testing.TB, shape siteShape, witnessDir string) *mastersSite {
	t.Helper()
	dir, config := t.TempDir(), newConfig(t)
	require.NoError(t, os.CopyFS(dir, os.DirFS(shopExample)))
	require.NoError(t, process.Run(t.Context(), "sed", "-i", "/name: ingress/,$d", dir+"/bundle.yaml"))
	config.K3s = map[string]any{"pod_security": "baseline"}
	useLocalPostgres(t, dir)
	bundle := packBundle(t, dir, "v1", nil)
	values := map[string]any{"db": map[string]any{"instances": shape.nodes}}
	config.Extra = map[string]any{"applications": map[string]any{"values": values}}
	site := shape.start(t, config, witnessDir, withAddons(t), withHelm(t), withDir(dir))
	t.Log(site.run("n1", "muster", "rollout", "start", "--wait", bundle))
	pods, err := site.pods("shop", instanceSelector)
	require.NoError(t, err)
	require.Len(t, slices.DeleteFunc(pods, func(p corev1.Pod) bool { return !isPodReady(p) }), shape.nodes,
		"the trial has passed before every instance was ready")
	return site
}

func startPostgres(t *testing.T, shape siteShape) *postgresSite {
	t.Helper()
	site := installPostgres(t, shape, t.TempDir())
	s := &postgresSite{site, site.startPostgresClient()}
	s.waitRecovered()
	return s
}

// waitRecovered waits until every node has a ready instance and writes, and then verifies the rows.
func (s *postgresSite) waitRecovered() {
	s.t.Helper()
	s.waitReady(replaceTimeout)
	s.waitPrimary()
	s.client.waitWriting(s.names()...)
	s.client.requireConsistent()
}

// waitPrimary waits until the operator finds the database healthy, and returns the primary's node.
func (s *postgresSite) waitPrimary() string {
	s.t.Helper()
	var cluster struct {
		Status struct {
			Phase, CurrentPrimary, TargetPrimary string
			ReadyInstances                       int
		}
	}
	s.eventually(readyTimeout, "the database is healthy", func() error {
		if err := s.kubeGet("/apis/postgresql.cnpg.io/v1/namespaces/shop/clusters/db", &cluster); err != nil {
			return err
		}
		status := cluster.Status
		isSettled := status.Phase == "Cluster in healthy state" && status.CurrentPrimary == status.TargetPrimary
		if !isSettled || status.ReadyInstances != len(s.names()) {
			return fmt.Errorf("the status is %+v", status)
		}
		return nil
	})
	return s.nodeOfPod("shop", cluster.Status.CurrentPrimary)
}

func (s *postgresSite) nodeOfPod(namespace, name string) string {
	s.t.Helper()
	var pod corev1.Pod
	require.NoError(s.t, s.kubeGet("/api/v1/namespaces/"+namespace+"/pods/"+name, &pod))
	return s.nodeNamed(pod.Spec.NodeName)
}

func (s *postgresSite) nodeNamed(hostname string) string {
	s.t.Helper()
	for name, row := range s.rows() {
		if row.Hostname == hostname {
			return name
		}
	}
	require.FailNow(s.t, "no node has the hostname "+hostname)
	return ""
}

// instanceOn returns the name of a node's instance, which is also that of its pod and its claim.
func (s *postgresSite) instanceOn(node string) string {
	s.t.Helper()
	hostname := s.rows()[node].Hostname
	pods, err := s.pods("shop", instanceSelector)
	require.NoError(s.t, err)
	i := slices.IndexFunc(pods, func(p corev1.Pod) bool { return p.Spec.NodeName == hostname })
	require.GreaterOrEqual(s.t, i, 0, "%s has no instance", node)
	return pods[i].Name
}

// holderOf returns the node that holds a leader lease.
func (s *postgresSite) holderOf(lease string) string {
	s.t.Helper()
	var object struct {
		Spec struct{ HolderIdentity string }
	}
	require.NoError(s.t, s.kubeGet("/apis/coordination.k8s.io/v1/namespaces/"+lease, &object))
	hostname, _, _ := strings.Cut(object.Spec.HolderIdentity, "_")
	if lease == operatorLease {
		return s.nodeOfPod("cnpg-system", hostname)
	}
	return s.nodeNamed(hostname)
}

// switchOverTo does what `kubectl cnpg promote` does.
func (s *postgresSite) switchOverTo(node string) {
	s.t.Helper()
	patch := fmt.Sprintf(`{"status": {"targetPrimary": %q, "phase": "Switchover in progress"}}`, s.instanceOn(node))
	_, err := s.kubectl("patch", "cluster/db", "--namespace=shop", "--subresource=status", "--type=merge", "-p", patch)
	require.NoError(s.t, err)
	s.waitRecovered()
}

// losePrimary injects a fault, waits until all other nodes write again, and returns the former primary's node.
func (s *postgresSite) losePrimary(fault string, inject func(node string) error) (lost string) {
	s.t.Helper()
	lost = s.waitPrimary()
	s.t.Logf("%s: %s of %s; %s leads the operator, and %s the controllers", time.Now().Format(time.TimeOnly), fault, lost,
		s.holderOf(operatorLease), s.holderOf(controllersLease))
	start := time.Now()
	require.NoError(s.t, inject(lost))
	s.client.waitWriting(s.others(lost)...)
	var pause time.Duration
	for _, name := range s.others(lost) {
		pause = max(pause, s.client.longestPause(start, name))
	}
	s.logPause(fault, pause)
	s.client.requireConsistent()
	return lost
}

func (s *postgresSite) logPause(fault string, pause time.Duration) {
	s.t.Helper()
	load, err := os.ReadFile("/proc/loadavg")
	require.NoError(s.t, err)
	s.t.Logf("%s: writes paused for %s (load average %s)", fault, pause, strings.Fields(string(load))[0])
}

func (s *postgresSite) kill(node string) error { return s.Kill(s.t.Context(), node) }

func (s *postgresSite) setFailoverAfter(value string) {
	s.t.Helper()
	s.setConfig("n1", "p2p.failover_after", value)
	s.waitConfigApplied("n1", s.names()...)
}

// partitionPrimary leaves the primary running, with the clients on its node.
func (s *postgresSite) partitionPrimary() {
	s.t.Helper()
	ctx := s.t.Context()
	hold(s.t, operatorIdleTimeout)
	s.losePrimary("partition", func(node string) error { return s.Partition(ctx, []string{node}, s.others(node)) })
	require.NoError(s.t, s.Heal(ctx))
	s.waitRecovered()
}

// replacePrimary gives up the primary's machine and its volume, and adds an empty machine.
func (s *postgresSite) replacePrimary() {
	s.t.Helper()
	ctx, primary := s.t.Context(), s.waitPrimary()
	hostname, claim := s.rows()[primary].Hostname, "shop/"+s.instanceOn(primary)
	hold(s.t, operatorIdleTimeout)
	lost := s.losePrimary("permanent loss", s.kill)
	survivor, start := s.others(lost)[0], time.Now()
	s.t.Log(s.run(survivor, "muster", "node", "remove", hostname, "--yes", "--lose-volumes", claim))
	require.NoError(s.t, s.Wipe(ctx, lost))
	require.NoError(s.t, s.Start(ctx, lost))
	s.waitRecovered()
	s.logPause(fmt.Sprintf("replacement in %s", time.Since(start).Round(time.Second)),
		s.client.longestPause(start, survivor))
	s.waitHealthy()
}

// rebootAllWhileReplicaLags reboots every node, beginning with the primary's, while one replica lacks recent rows.
func (s *postgresSite) rebootAllWhileReplicaLags() {
	s.t.Helper()
	primary := s.waitPrimary()
	before, lagging := s.rows(), s.others(primary)[0]
	stopReplication := []string{"FORWARD", "-p", "tcp", "--sport", "5432", "-j", "DROP"}
	s.run(lagging, append([]string{"iptables", "-I"}, stopReplication...)...)
	s.client.query("CREATE TABLE IF NOT EXISTS backlog AS SELECT generate_series(1, 500000)")

	const bootMarker = "/run/not-rebooted"
	for _, name := range s.names() {
		s.run(name, "touch", bootMarker)
	}
	start := time.Now()
	s.run(primary, "muster", "node", "reboot")
	s.eventually(readyTimeout, "the primary's node is cordoned", func() error {
		var node corev1.Node
		err := s.kubeGet("/api/v1/nodes/"+before[primary].Hostname, &node)
		if err == nil && !node.Spec.Unschedulable {
			err = fmt.Errorf("%s is schedulable", node.Name)
		}
		return err
	})
	for _, name := range s.others(primary) {
		s.run(name, "muster", "node", "reboot")
	}
	hold(s.t, outageDuration)
	s.run(lagging, append([]string{"iptables", "-D"}, stopReplication...)...)
	for _, name := range s.names() {
		s.eventually(3*readyTimeout, name+" has rebooted", func() error {
			_, err := s.Exec(s.t.Context(), name, "test", "!", "-e", bootMarker)
			return err
		})
	}
	s.waitRecovered()
	s.logPause(fmt.Sprintf("rolling reboot in %s", time.Since(start).Round(time.Second)),
		s.client.longestPause(start, s.names()...))
}
