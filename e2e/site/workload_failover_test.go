package site

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// deployOn creates a workload with one pod that prefers a node, even a lost one. toleration is YAML, or empty.
func (s *testSite) deployOn(hostname, kind, name, toleration string) {
	s.t.Helper()
	require.NoError(s.t, s.apply(fmt.Sprintf(`
apiVersion: apps/v1
kind: %[2]s
metadata: {name: %[3]s}
spec:
  selector: {matchLabels: {workload: %[3]s}}
  template:
    metadata: {labels: {workload: %[3]s}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [%[4]s]
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, preference: {matchFields: [{key: metadata.name, operator: In, values: [%[1]s]}]}}
      containers: [{name: main, image: "muster.test/pod:1", args: [serve], env: [{name: WORKLOAD, value: %[3]s}]}]
`, hostname, kind, name, toleration)))
}

// workloadPod is the pod of a workload from deployOn.
type workloadPod struct {
	UID, Node string
	Ready     bool
}

// workloadPods returns the pods that are not terminating, by workload.
func (s *testSite) workloadPods() (map[string]workloadPod, error) {
	list, err := s.pods("default", "workload")
	pods := map[string]workloadPod{}
	for _, p := range list {
		if p.DeletionTimestamp == nil {
			pods[p.Labels["workload"]] = workloadPod{string(p.UID), p.Spec.NodeName, isPodReady(p)}
		}
	}
	return pods, err
}

// waitWorkloads waits until the workloads' pods satisfy ok, and returns them.
func (s *testSite) waitWorkloads(desc string, ok func(map[string]workloadPod) bool) (pods map[string]workloadPod) {
	s.t.Helper()
	s.eventually(readyTimeout, desc, func() (err error) {
		if pods, err = s.workloadPods(); err == nil && !ok(pods) {
			err = fmt.Errorf("the pods are %+v", pods)
		}
		return err
	})
	return pods
}

// nodesRunning returns the nodes that have a process of the workload, whatever Kubernetes believes.
func (s *testSite) nodesRunning(workload string) []string {
	s.t.Helper()
	return slices.DeleteFunc(s.names(), func(name string) bool {
		return s.run(name, "sh", "-c", "grep -lsxz WORKLOAD="+workload+" /proc/[0-9]*/environ; true") == ""
	})
}

func (s *testSite) waitUntainted(hostname string) {
	s.t.Helper()
	s.eventually(readyTimeout, hostname+" has no taints", func() error {
		var node corev1.Node
		err := s.kubeGet("/api/v1/nodes/"+hostname, &node)
		if err == nil && len(node.Spec.Taints) > 0 {
			err = fmt.Errorf("it has %v", node.Spec.Taints)
		}
		return err
	})
}

// failoverEventsAfter returns a node's failover events since t.
func (s *testSite) failoverEventsAfter(name string, t time.Time) (events []api.Event) {
	s.t.Helper()
	require.NoError(s.t, s.runJSON(name, &events, "muster", "logs", "events", "-o", "json"))
	return slices.DeleteFunc(events, func(e api.Event) bool { return e.Kind != "failover" || e.Time.Before(t) })
}

// failoverEvents returns the messages of a node's failover events.
func (s *testSite) failoverEvents(name string) (messages []string) {
	s.t.Helper()
	for _, e := range s.failoverEventsAfter(name, time.Time{}) {
		messages = append(messages, e.Message)
	}
	return messages
}

// A worker loses power. Its stateless pod moves without an operator. Its StatefulSet's pod stays until an admin confirms
// that the node is off.
func TestWorkloadFailover_MovesPodsOffLostWorker(t *testing.T) {
	t.Parallel()
	s := startSite(t, 2, newConfig(t))
	s.waitReady(readyTimeout)
	master, worker, assignments := s.masters()[0], s.byRole()["worker"][0], s.assignments()
	masterHost, workerHost := assignments[master].Hostname, assignments[worker].Hostname
	readyOn := func(hostname string, workloads ...string) func(map[string]workloadPod) bool {
		return func(pods map[string]workloadPod) bool {
			isElsewhere := func(name string) bool { return !pods[name].Ready || pods[name].Node != hostname }
			return !slices.ContainsFunc(workloads, isElsewhere)
		}
	}
	s.waitUntainted(workerHost)
	s.deployOn(workerHost, "Deployment", "web", "")
	s.deployOn(workerHost, "StatefulSet", "db", "")
	initial := s.waitWorkloads("both pods run on the worker", readyOn(workerHost, "web", "db"))
	outOfService := []string{"muster", "node", "out-of-service", workerHost, "--yes"}
	s.requireExit(api.ExitRefused, master, outOfService...)

	s.cutPower(worker)
	s.waitCondition(readyTimeout, master, condition.StatefulPodsStranded, "default/db-0", "out-of-service "+workerHost)
	moved := s.waitWorkloads("web runs on the master", readyOn(masterHost, "web"))
	require.Equal(t, initial["db"].UID, moved["db"].UID, "Kubernetes's own timeout would have evicted both pods")
	require.NotEmpty(t, s.failoverEvents(master))

	s.run(master, outOfService...)
	s.waitWorkloads("db runs on the master", readyOn(masterHost, "db"))
	require.NoError(t, s.Start(t.Context(), worker))
	s.waitUntainted(workerHost)
	s.waitNoCondition(shortTimeout, master, condition.NodeOutOfService)
}

// The switch of a site with one master and one worker reboots. To the master, that looks like the loss of the worker,
// except for its own link.
func TestLongWorkloadFailover_OutlastsSwitchReboot(t *testing.T) {
	t.Parallel()
	s := startSite(t, 2, newConfig(t))
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	workerHost := s.assignments()[worker].Hostname
	s.waitUntainted(workerHost)
	s.deployOn(workerHost, "Deployment", "web", "")
	isReady := func(pods map[string]workloadPod) bool { return pods["web"].Ready && pods["web"].Node == workerHost }
	initial := s.waitWorkloads("web runs on the worker", isReady)

	for _, name := range s.names() {
		require.NoError(t, s.Link(t.Context(), name, lab.LinkChange{Down: new(true)}))
	}
	hold(t, 30*time.Second)
	for _, name := range s.names() {
		s.waitCondition(shortTimeout, name, condition.LinkDown, "eth0")
		why := s.why(name)
		t.Log(why)
		require.NotContains(t, why, "site recover")
		require.NotContains(t, why, "NodeUnreachable")
		require.NotRegexp(t, `(?m)^\S.*Unreachable`, why, "an unreachable API server is only a consequence")
	}
	require.NoError(t, s.Link(t.Context(), master, lab.LinkChange{Down: new(false)}))
	hold(t, 15*time.Second)
	require.NoError(t, s.Link(t.Context(), worker, lab.LinkChange{Down: new(false)}))
	s.waitHealthy()
	require.Empty(t, s.failoverEvents(master))
	require.Equal(t, initial, s.waitWorkloads("web runs on the worker", isReady))
}

// One worker loses 10 % of its packets for ten minutes, and keeps its pod. Meanwhile the other one has faults that must
// evict nothing, is partitioned, and is finally powered off.
func TestLongWorkloadFailover_MovesOnlyWhatIsSafe(t *testing.T) {
	t.Parallel()
	ctx, config := t.Context(), newConfig(t)
	config.MinimumNodes = 3
	s := startSite(t, 3, config, withRealPods)
	s.waitReady(readyTimeout)
	master, workers, assignments := s.masters()[0], s.byRole()["worker"], s.assignments()
	lossy, victim := workers[0], workers[1]
	lossyHost, victimHost := assignments[lossy].Hostname, assignments[victim].Hostname
	s.waitUntainted(lossyHost)
	s.waitUntainted(victimHost)

	const toleration = "{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: %d}"
	s.deployOn(lossyHost, "Deployment", "bystander", "")
	s.deployOn(victimHost, "Deployment", "web", "")
	s.deployOn(victimHost, "Deployment", "patient", fmt.Sprintf(toleration, 3600))
	s.deployOn(victimHost, "StatefulSet", "db", "")
	// Kubernetes deletes this pod during the partition, as it would delete db's after five minutes.
	s.deployOn(victimHost, "StatefulSet", "hasty", fmt.Sprintf(toleration, 5))
	allReady := func(pods map[string]workloadPod) bool {
		isUnready := func(p workloadPod) bool { return !p.Ready }
		return len(pods) == 5 && !slices.ContainsFunc(slices.Collect(maps.Values(pods)), isUnready)
	}
	initial := s.waitWorkloads("all pods are Ready", allReady)
	for name, p := range initial {
		require.Equal(t, name == "bystander", p.Node == lossyHost, "%+v", initial)
		require.Equal(t, name != "bystander", p.Node == victimHost, "%+v", initial)
	}
	loss := lab.LinkChange{Loss: new(10.0)}
	require.NoError(t, s.Link(ctx, lossy, loss))
	lossBegan := time.Now()
	outOfService := []string{"muster", "node", "out-of-service", victimHost, "--yes"}
	s.requireExit(api.ExitRefused, master, outOfService...)

	t.Log("the node is frozen, then its agent is stopped, and then its kubelet's port is blocked too")
	require.NoError(t, s.Signal(ctx, victim, unix.SIGSTOP))
	hold(t, 3*time.Second)
	require.NoError(t, s.Signal(ctx, victim, unix.SIGCONT))
	hold(t, 15*time.Second)
	s.killAgent(victim)
	s.waitSeenDead(master, victim)
	hold(t, 2*time.Minute)
	t.Log(s.requireExit(api.ExitRefused, master, outOfService...))
	blockKubelet := []string{"INPUT", "-p", "tcp", "--dport", "10250", "-j", "DROP"}
	s.run(victim, append([]string{"iptables", "-I"}, blockKubelet...)...)
	hold(t, 45*time.Second)
	t.Log(s.requireExit(api.ExitRefused, master, outOfService...))
	s.run(victim, append([]string{"iptables", "-D"}, blockKubelet...)...)
	require.NoError(t, s.Start(ctx, victim))
	s.waitReady(readyTimeout)
	require.Empty(t, s.failoverEvents(master))
	require.Equal(t, initial, s.waitWorkloads("all pods are Ready", allReady))

	t.Log("the node is partitioned")
	require.NoError(t, s.Partition(ctx, []string{victim}, s.others(victim)))
	cut := time.Now()
	s.waitWorkloads("db is not Ready", func(pods map[string]workloadPod) bool { return !pods["db"].Ready })
	t.Logf("its pods are not Ready after %s", time.Since(cut).Round(time.Second))
	s.waitWorkloads("web runs elsewhere", func(pods map[string]workloadPod) bool {
		return pods["web"].Ready && pods["web"].Node != victimHost
	})
	t.Logf("its stateless pod runs elsewhere after %s", time.Since(cut).Round(time.Second))
	s.waitCondition(shortTimeout, master, condition.StatefulPodsStranded, "default/db-0", "out-of-service "+victimHost)
	s.waitCondition(readyTimeout, lossy, condition.StatefulPodsStranded, "out-of-service "+victimHost)
	t.Log(s.why(master))
	s.waitWorkloads("hasty is terminating", func(pods map[string]workloadPod) bool { return pods["hasty"].UID == "" })
	for range 12 { // Kubernetes's pod garbage collector runs every 20 seconds
		require.Equal(t, []string{victim}, s.nodesRunning("db"))
		require.Equal(t, []string{victim}, s.nodesRunning("hasty"))
		hold(t, 5*time.Second)
	}
	require.NoError(t, s.Heal(ctx))
	require.NoError(t, s.Link(ctx, lossy, loss)) // Heal has ended it too
	s.waitUntainted(victimHost)
	healed := s.waitWorkloads("all pods are Ready again", allReady)
	require.Equal(t, initial["db"], healed["db"])
	require.Equal(t, initial["patient"], healed["patient"])
	s.waitNoCondition(shortTimeout, master, condition.StatefulPodsStranded)

	t.Log("the node is powered off")
	require.NoError(t, s.Kill(ctx, victim))
	s.waitCondition(shortTimeout, master, condition.StatefulPodsStranded, "default/db-0")
	out := s.run(master, outOfService...)
	t.Log(out)
	require.Contains(t, out, "default/db-0")
	s.waitWorkloads("db runs elsewhere", func(pods map[string]workloadPod) bool {
		return pods["db"].Ready && pods["db"].Node != victimHost
	})
	s.waitCondition(shortTimeout, master, condition.NodeOutOfService, victimHost)
	require.NoError(t, s.Start(ctx, victim))
	s.waitUntainted(victimHost)
	s.waitNoCondition(shortTimeout, master, condition.NodeOutOfService)
	require.Len(t, s.nodesRunning("db"), 1)

	hold(t, 10*time.Minute-time.Since(lossBegan))
	require.Equal(t, initial["bystander"], s.waitWorkloads("all pods are Ready", allReady)["bystander"])
	events := s.failoverEvents(master)
	t.Log(strings.Join(events, "\n"))
	for _, message := range events {
		require.NotContains(t, message, lossyHost)
	}
}
