package site

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/lab"
)

// nodeTable is the value of the key "nodes".
type nodeTable map[string]map[string]any

// serial returns a machine's serial number, which survives a wipe.
func (s *testSite) serial(name string) string {
	s.t.Helper()
	return strings.TrimSpace(s.run(name, "printenv", "MUSTER_HARDWARE_ID"))
}

// waitNamed waits until a machine is ready with this name, which its kernel has too, and is a master or not.
func (s *testSite) waitNamed(machine, name string, isMaster bool) {
	s.t.Helper()
	s.waitRows(replaceTimeout, machine+" is "+name, func(row lab.NodeStatus) bool {
		return row.Hostname == name && row.Ready && row.Role.IsMaster() == isMaster
	}, machine)
	s.waitOutput(shortTimeout, name+"\n", machine, "hostname")
}

// reinstallAndRemove reinstalls a machine, and runs the command that `muster why` then prints on a master.
func (s *testSite) reinstallAndRemove(machine, master string, flags ...string) {
	s.t.Helper()
	s.reinstall(machine)
	s.waitReady(readyTimeout, machine)
	command := s.waitCondition(shortTimeout, master, condition.NodeReinstalled).Commands[0].Line
	s.t.Log(s.waitWhy(shortTimeout, master, command))
	s.t.Log(s.run(master, append(strings.Fields(command+" --yes"), flags...)...))
}

func TestLongNodeTable_DescribesSixMachines(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.Masters = true, 2
	s := startSite(t, 6, config, withoutK3sBinary)
	small, big, table := s.names()[:3], s.names()[3:], nodeTable{}
	for _, name := range big {
		table["big-"+name] = map[string]any{"serial": s.serial(name), "role": "master"}
	}
	mac := strings.TrimSpace(s.run("n1", "cat", "/sys/class/net/eth0/address"))
	table["panel"] = map[string]any{"mac": mac}
	config.Extra = map[string]any{"nodes": table}
	require.NoError(t, s.Wipe(t.Context(), s.names()...))

	t.Log("all get one file, and the small machines boot first")
	for _, group := range [][]string{small, big} {
		for _, name := range group {
			require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
			require.NoError(t, s.Start(t.Context(), name))
		}
		s.waitReady(formTimeout, group...)
		require.Equal(t, "panel", s.rows()["n1"].Hostname)
	}
	for _, name := range big {
		s.waitNamed(name, "big-"+name, true)
	}
	listed := s.run("n4", "muster", "nodes", "-o", "wide")
	require.Contains(t, listed, s.serial("n2"))
	require.Contains(t, listed, mac)

	t.Log("one edit renames three nodes, but not outside the window")
	before := s.assignments()
	delete(table, "panel")
	for _, name := range small {
		table["small-"+name] = map[string]any{"id": before[name].ID}
	}
	opens := time.Now().UTC().Add(6 * time.Hour)
	config.Extra["upgrade.window"] = opens.Format("15:04-") + opens.Add(time.Hour).Format("15:04") + " UTC"
	out, err := s.applyConfig("n4", config.yaml(t))
	require.Error(t, err, out)
	require.Contains(t, out, "deferred: the change of the name or role")
	require.Equal(t, api.ConfigurationDeferred, s.configStatus("n4").State)
	hold(t, 10*time.Second)
	require.Equal(t, before, s.assignments())
	out, err = s.applyConfig("n4", config.yaml(t), "--now")
	require.NoError(t, err, out)
	for _, name := range small {
		require.Equal(t, assignment{before[name].ID, "small-" + name, "worker", before[name].Address}, s.assignments()[name])
	}

	t.Log("one command completes the reinstallation of a master")
	s.reinstallAndRemove("n6", "n4")
	s.waitNamed("n6", "big-n6", true)
	s.eventually(shortTimeout, "nothing is left to do", func() error { return s.checkNoConditions(s.names()...) })
}

// recorderManifest is a DaemonSet, which no drain moves. Its pods record their starts and SIGTERMs in recorderLog.
const (
	recorderLog      = "/var/log/recorder.log"
	recorderManifest = `{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: recorder}, spec: {
  selector: {matchLabels: {app: recorder}}, template: {metadata: {labels: {app: recorder}}, spec: {
    volumes: [{name: log, hostPath: {path: /var/log}}], tolerations: [{operator: Exists}],
    containers: [{name: c, image: "muster.test/pod:1", args: [record, ` + recorderLog + `],
      securityContext: {runAsUser: 0}, volumeMounts: [{name: log, mountPath: /var/log}]}]}}}}`
)

// A site grows from one master to three, goes to two and back, moves a role and renames a master.
func TestReleaseRoleChanges_DropNoRequests(t *testing.T) {
	const (
		nodePort = 30080
		volume   = "/var/lib/rancher/k3s/storage/pvc-1_default_data"
		snapshot = upstream.EtcdSnapshotsDir + "/on-demand"
	)
	config := newConfig(t)
	config.MinimumNodes = 4
	config.KubeVIP = map[string]any{"eip": labVIP}
	s := startSite(t, 4, config, withRealPods, withK3sServers(3))
	s.waitReady(readyTimeout)
	rows, via, table := s.rows(), s.masters()[0], nodeTable{}
	apply := func() string {
		config.Extra = map[string]any{"nodes": table}
		start := time.Now()
		out, err := s.applyConfig(via, config.yaml(t))
		require.NoError(t, err, out)
		t.Logf("%s\nfrom %s to %s", out, start.Format(time.TimeOnly), time.Now().Format(time.TimeOnly))
		return out
	}
	resize := func(masters int, witness string) {
		t.Logf("the site gets %d masters", masters)
		config.Masters, config.Witness = masters-1, witness
		apply()
		require.Len(t, s.masters(), masters, "the change is done")
		for name, row := range s.rows() {
			require.NotEqual(t, api.PhaseInstalling, row.Phase, "the change is done, but %s has not rejoined", name)
		}
		s.waitMasters(via, masters)
	}
	// The replicas start on the nodes that will change.
	s.run(via, "k3s", "kubectl", "cordon", rows[via].Hostname)
	require.NoError(t, s.apply(serverManifest("web", 2, nodePort)))
	s.waitReplicas("default", "app=web", 2)
	s.run(via, "k3s", "kubectl", "uncordon", rows[via].Hostname)
	require.NoError(t, s.apply(recorderManifest))
	s.waitReplicas("default", "app=recorder", 4)
	for _, name := range s.names() {
		s.run(name, "mkdir", "-p", volume)
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	probe := s.probeFromLAN(ctx, labVIP, nodePort, "/")
	s.eventually(shortTimeout, "the Service responds", func() error { return probe.checkStreak(20) })
	start := time.Now()

	resize(3, "")
	firstMasters := s.masters()
	for _, name := range firstMasters {
		s.run(name, "install", "-D", "/dev/null", snapshot)
	}
	resize(2, s.startOtherWitness().spec)
	resize(3, "")

	worker, old := s.byRole()["worker"][0], s.coordinator()
	renamed := s.others(worker, old)[0]
	via = s.others(worker, old)[1]
	waitMetadata := func(want string) {
		s.waitOutput(shortTimeout, want, via, "k3s", "kubectl", "get", "node", rows[worker].Hostname, "-o",
			"jsonpath=<{.metadata.labels.gpu} {.spec.taints[*].key}>")
	}
	require.NoError(t, s.apply(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: data}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], local: {path: /data}, nodeAffinity: {required: {nodeSelectorTerms: [
  {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [`+rows[renamed].Hostname+`]}]}]}}}}`))

	t.Log("a worker gets a label and a taint, and a volume prevents a rename")
	pid := s.k3sPID(worker)
	table[rows[worker].Hostname] = map[string]any{"labels": map[string]string{"gpu": "true"}, "taints": []string{"gpu=true:NoSchedule"}}
	table["nuc"] = map[string]any{"serial": s.serial(renamed), "role": "master"}
	require.Contains(t, apply(), "the local volume data")
	waitMetadata("<true gpu>")
	s.waitCondition(shortTimeout, worker, condition.RenameBlockedByStorage)
	delete(table, rows[worker].Hostname)
	apply()
	waitMetadata("< >")
	require.Equal(t, pid, s.k3sPID(worker), "K3s kept running")

	t.Log("the coordinator's role moves to the worker")
	table[rows[old].Hostname] = map[string]any{"role": "worker"}
	apply()
	require.ElementsMatch(t, s.others(old), s.masters())

	t.Log("a master is renamed")
	s.run(via, "k3s", "kubectl", "delete", "persistentvolume", "data")
	s.waitNamed(renamed, "nuc", true)
	s.waitKubeReady(readyTimeout)
	s.waitEtcdMembers(shortTimeout, via, renamed, worker)
	require.Equal(t, rows[renamed].Address, s.rows()[renamed].Address)
	s.eventually(readyTimeout, "nothing is left to do", func() error { return s.checkNoConditions(renamed) })
	stop()
	requests, failures := probe.results()
	t.Logf("%d requests in %s", requests, time.Since(start).Round(time.Second))
	for _, f := range failures {
		assert.True(t, f.Start.Before(start), "a request failed at %s: %v", f.Start.Format("15:04:05.000"), f.Err)
	}
	s.waitReplicas("default", "app=recorder", 4)
	for _, name := range s.names() {
		s.run(name, "test", "-d", volume)
		assert.Regexp(t, `^(start\nstop\n)*start\n$`, s.run(name, "cat", recorderLog), "a pod on %s got no SIGTERM", name)
	}
	for _, name := range firstMasters {
		s.run(name, "test", "-f", snapshot)
	}

	t.Log("that master is reinstalled")
	s.reinstallAndRemove(renamed, via)
	s.waitNamed(renamed, "nuc", true)
	s.waitKubeReady(readyTimeout)
	s.waitEtcdMembers(shortTimeout, via, renamed, worker)
}
