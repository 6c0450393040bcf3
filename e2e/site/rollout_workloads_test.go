package site

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

// The sites in this file have no bundle. Their workloads come from kubectl, and nothing tells Muster about them,
// except for one declared request.

const (
	tillImage    = "muster.test/till:1"
	tillNodePort = 30600
	k3sImagesDir = "/var/lib/rancher/k3s/agent/images"
	// verdictTimeout bounds a rollout, in which each node may wait for workloads twice.
	verdictTimeout = 20 * time.Minute
)

// tillWorkload is a workload of e2e/fixtures/minishop in the default namespace. Its pods crash on a node whose OS version or
// cloud-config contains its defect.
type tillWorkload struct {
	kind, name string
	replicas   int // for a DaemonSet, the number of nodes
	// podSpec and container are additional fields, in YAML's flow style.
	podSpec, container string
	image              string // default: tillImage
	alwaysCrashes      bool
	// defectFrom is a ConfigMap whose key DEFECT replaces the workload's own defect.
	defectFrom string
}

func (w tillWorkload) String() string { return w.kind + " default/" + w.name }

func (w tillWorkload) defect() string { return "breaks-" + w.name }

func (w tillWorkload) manifest() string {
	replicas, image, command := fmt.Sprint("replicas: ", w.replicas), tillImage, "front"
	if w.kind == "DaemonSet" {
		replicas = ""
	}
	if w.image != "" {
		image = w.image
	}
	if w.alwaysCrashes {
		command = "unknown"
	}
	defect := "value: " + w.defect()
	if w.defectFrom != "" {
		defect = "valueFrom: {configMapKeyRef: {key: DEFECT, name: " + w.defectFrom + "}}"
	}
	return fmt.Sprintf(`
apiVersion: apps/v1
kind: %[1]s
metadata: {name: %[2]s}
spec:
  %[3]s
  selector: {matchLabels: {app: %[2]s}}
  template:
    metadata: {labels: {app: %[2]s}}
    spec:
      %[4]s
      volumes:
      - {name: os, hostPath: {path: /%[8]s}}
      - {name: config, hostPath: {path: /oem}}
      containers:
      - name: till
        %[5]s
        image: %[6]s
        args: [%[7]s]
        env: [{name: DEFECT, %[9]s}]
        volumeMounts: [{name: os, mountPath: /node/os}, {name: config, mountPath: /node/config}]
        readinessProbe: {httpGet: {path: /, port: 8600}, periodSeconds: 2, timeoutSeconds: 5}
`, w.kind, w.name, replicas, w.podSpec, w.container, image, command, upgrade.ImageDir, defect)
}

// buildTill writes the till's image to a file.
func buildTill(t testing.TB, file, name string) {
	t.Helper()
	out, err := exec.Command("../fixtures/minishop/build", file, name).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// workloadSite is a site with one master, a virtual IP and the till's image on every node. It starts on OS image v1.
type workloadSite struct {
	*testSite
	config cloudConfig
	master string
}

func startWorkloadSite(t *testing.T, nodes int) workloadSite {
	t.Helper()
	config := newConfig(t)
	config.MinimumNodes = nodes
	config.KubeVIP = map[string]any{"eip": labVIP}
	archive := filepath.Join(t.TempDir(), "till.tar")
	buildTill(t, archive, tillImage)
	s := startSite(t, nodes, config, withRealPods, withImage(buildImage(t, "v1", nil)), func(o *siteOptions) {
		o.Binds[k3sImagesDir+"/till.tar"] = archive
	})
	s.waitReady(readyTimeout)
	for _, node := range s.assignments() {
		s.waitUntainted(node.Hostname)
	}
	return workloadSite{s, config, s.masters()[0]}
}

// deploy applies a workload, and waits until all its pods are ready.
func (s workloadSite) deploy(w tillWorkload) []replica {
	s.t.Helper()
	require.NoError(s.t, s.apply(w.manifest()))
	return s.waitWorkload(w)
}

func (s workloadSite) waitWorkload(w tillWorkload) []replica {
	s.t.Helper()
	return s.waitReplicas("default", "app="+w.name, w.replicas)
}

// watchClient puts a workload behind the virtual IP, and starts a client on the LAN. finish waits until the workload
// serves, and logs what the client has seen.
func (s workloadSite) watchClient(w tillWorkload) (finish func(change string)) {
	s.t.Helper()
	require.NoError(s.t, s.apply(fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: till},
  spec: {type: NodePort, selector: {app: %s}, ports: [{port: 8600, nodePort: %d}]}}`, w.name, tillNodePort)))
	ctx, stop := context.WithCancel(s.t.Context())
	probe := s.probeFromLAN(ctx, labVIP, tillNodePort, "/")
	waitServing := func() {
		s.t.Helper()
		s.eventually(readyTimeout, w.String()+" serves", func() error { return probe.checkStreak(20) })
	}
	waitServing()
	start := time.Now()
	return func(change string) {
		s.t.Helper()
		defer stop()
		s.waitWorkload(w)
		waitServing()
		s.t.Logf("%s: took %s; the longest outage of %s was %s", change, time.Since(start).Round(time.Second), w,
			probe.longestOutage().Round(100*time.Millisecond))
	}
}

// waitVerdict waits until the rollout of a version is done or halted. It logs each reason for which it waits.
func (s workloadSite) waitVerdict(version string) (now api.Rollout) {
	s.t.Helper()
	var last string
	s.eventually(verdictTimeout, "the rollout of "+version+" ends", func() (err error) {
		if now, err = s.rollout(s.master); err != nil {
			return err
		}
		gist := fmt.Sprint(now.State, codes(now.Conditions))
		for _, m := range now.Machines {
			gist += fmt.Sprintf("; %s %s %s %v", m.Role, m.ImageVersion, m.Step, codes(m.Conditions))
		}
		if gist != last {
			s.t.Logf("%s %s", time.Now().Format(time.TimeOnly), gist)
			last = gist
		}
		if now.Target.Version != version || !now.IsFinished() {
			return fmt.Errorf("it is %+v", now)
		}
		return nil
	})
	return now
}

func codes(reports condition.Reports) (all []condition.Code) {
	for _, r := range reports {
		all = append(all, r.Code)
	}
	return all
}

// requireReason requires a condition whose message names the workload.
func (s workloadSite) requireReason(reports condition.Reports, code condition.Code, w tillWorkload) {
	s.t.Helper()
	report, ok := reports.Find(code)
	require.True(s.t, ok, "%s is not in %v", code, reports)
	require.Contains(s.t, report.Message, w.String())
	s.t.Logf("%s %s", time.Now().Format(time.TimeOnly), report)
}

// waitOnEveryNode waits until a shell command succeeds on all nodes.
func (s workloadSite) waitOnEveryNode(script string) {
	s.t.Helper()
	s.eventually(verdictTimeout, "on every node: "+script, func() error {
		for _, name := range s.names() {
			if _, err := s.Exec(s.t.Context(), name, "sh", "-c", script); err != nil {
				return err
			}
		}
		return nil
	})
}

// waitOS waits until every node runs a version. It asks the nodes' file systems, not Muster.
func (s workloadSite) waitOS(version string) {
	s.t.Helper()
	s.waitOnEveryNode(fmt.Sprintf(`grep -q 'image_version="%s"' /%s/grub.cfg`, version, upgrade.ImageDir))
}

// requireImageStopped rolls out an image that breaks a workload. Without a further command, the rollout must halt, all
// nodes must return to the previous version, and the workload must serve again.
func (s workloadSite) requireImageStopped(w tillWorkload, previous string) {
	s.t.Helper()
	version := w.defect()
	image := buildImage(s.t, version, nil)
	finish := s.watchClient(w)
	s.startRollout(s.master, image)
	verdict := s.waitVerdict(version)
	require.Equal(s.t, rollout.PhaseHalted, verdict.State)
	s.requireReason(verdict.Conditions, condition.WorkloadBroken, w)
	s.waitOS(previous)
	finish("an image that breaks " + w.String())

	s.waitReady(readyTimeout)
	s.waitOS(previous)
	require.Equal(s.t, rollout.PhaseHalted, s.waitVerdict(version).State)
	if staysOnItsNode := w.kind != "Deployment"; staysOnItsNode {
		s.waitRolloutReason(condition.RollbackCuredWorkload)
	}
	text, _ := s.Exec(s.t.Context(), s.master, "muster", "rollout", "status") // its exit code says halted
	require.Contains(s.t, text, w.String())
	s.t.Log(text)
}

// waitRolloutReason waits until the status of the rollout, or of one of its nodes, has a condition with this code.
func (s workloadSite) waitRolloutReason(code condition.Code) (now api.Rollout) {
	s.t.Helper()
	s.eventually(verdictTimeout, "the rollout reports "+string(code), func() (err error) {
		if now, err = s.rollout(s.master); err != nil {
			return err
		}
		all := now.Conditions
		for _, m := range now.Machines {
			all = slices.Concat(all, m.Conditions)
		}
		report, isFound := all.Find(code)
		if !isFound {
			return fmt.Errorf("it is %+v", now)
		}
		s.t.Logf("%s %s", time.Now().Format(time.TimeOnly), report)
		return nil
	})
	return now
}

// requireImageAccepted waits until a rollout that has begun is done.
func (s workloadSite) requireImageAccepted(version string) {
	s.t.Helper()
	verdict := s.waitVerdict(version)
	require.Equal(s.t, rollout.PhaseDone, verdict.State, verdict.Conditions)
	s.waitOS(version)
}

// A sole node has no unchanged node to compare with, and no other place for the pod.
func TestLongWorkloads_OneNodeRollsBackImageAndConfig(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 1)
	db := tillWorkload{kind: "StatefulSet", name: "db", replicas: 1}
	db.podSpec = "nodeSelector: {kubernetes.io/hostname: " + s.assignments()[s.master].Hostname + "}"
	s.deployDeclared()
	s.deploy(db)
	s.requireImageStopped(db, "v1")
	s.requireFailedRequestsStopImage("v1")
	s.run(s.master, "muster", "rollout", "undo") // the file below keeps the release, which has failed

	// A new boot stage needs a reboot. The lab does not run it, so the pod looks for the defect in the cloud-config.
	bad := s.config
	bad.Extra = map[string]any{"stages": map[string]any{"boot": []any{
		map[string]any{"commands": []string{"echo " + db.defect()}},
	}}}
	finish := s.watchClient(db)
	out, err := s.applyConfig(s.master, bad.yaml(t))
	require.Error(t, err, "the reboot ends the command: %s", out)
	s.waitOnEveryNode("grep -q " + db.defect() + " /oem/*.yaml")
	s.requireConfigHalted(db)
	s.waitOnEveryNode("! grep -q " + db.defect() + " /oem/*.yaml")
	finish("a configuration that breaks " + db.String())
	s.requireConfigHalted(db)
}

func (s workloadSite) requireConfigHalted(w tillWorkload) {
	s.t.Helper()
	var status api.Configuration
	s.eventually(verdictTimeout, "the configuration's rollout ends", func() (err error) {
		if status, err = lab.Call(s.t.Context(), s.Lab, s.master, api.GetConfig, nil); err != nil {
			return err
		}
		if status.State != api.ConfigurationHalted && status.State != api.ConfigurationDone {
			return fmt.Errorf("it is %+v", status)
		}
		return nil
	})
	require.Equal(s.t, api.ConfigurationHalted, status.State)
	s.requireReason(status.Conditions, condition.WorkloadBroken, w)
}

// The canary is drained, so it passes its soak without a pod of the Deployment. The defect shows only when the master's
// pods move there.
func TestLongWorkloads_TwoNodesTellBadImageFromGood(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 2)
	web := tillWorkload{kind: "Deployment", name: "web", replicas: 2}
	s.deploy(web)
	s.requireImageStopped(web, "v1")
	s.run(s.master, "muster", "rollout", "undo") // the site is degraded while it has a release that has failed

	t.Log("a good image, in a cluster that is too full to absorb a node, beside a workload that has never worked")
	crasher := tillWorkload{kind: "Deployment", name: "crasher", replicas: 1, alwaysCrashes: true}
	require.NoError(t, s.apply(crasher.manifest()))
	ballast := tillWorkload{kind: "Deployment", name: "ballast", replicas: 2}
	ballast.container = fmt.Sprintf("resources: {requests: {memory: %d}}", s.allocatableMemory()*6/10)
	s.deploy(ballast)
	s.waitListedWhileHealthy(crasher)
	finish := s.watchClient(web)
	s.startRollout(s.master, buildImage(t, "v2", nil))
	s.requireImageAccepted("v2")
	finish("a good image in a full cluster")
	s.waitWorkload(ballast)
	s.waitListedWhileHealthy(crasher)
}

// allocatableMemory returns the bytes that pods can request on a node. All nodes have the same.
func (s workloadSite) allocatableMemory() int64 {
	s.t.Helper()
	var nodes corev1.NodeList
	require.NoError(s.t, s.kubeGet("/api/v1/nodes", &nodes))
	return nodes.Items[0].Status.Allocatable.Memory().Value()
}

// waitListedWhileHealthy waits until `muster why` names a workload, and the site is healthy nevertheless.
func (s workloadSite) waitListedWhileHealthy(w tillWorkload) {
	s.t.Helper()
	s.eventually(readyTimeout, "the site is healthy, and lists "+w.String(), func() error {
		status, err := s.status(s.master)
		if err != nil {
			return err
		}
		why := s.why(s.master)
		if status.Health.Verdict() != api.SiteHealthy || !strings.Contains(why, "default/"+w.name) {
			return errors.New(why)
		}
		s.t.Log(why)
		return nil
	})
}

// rareImage builds the till's image under another name, and returns a function that gives it to one node. The lab has no
// registry, so the other nodes cannot pull it.
func (s workloadSite) rareImage(name string) (importOn func(node string)) {
	s.t.Helper()
	archive := filepath.Join(s.t.TempDir(), "rare.tar")
	buildTill(s.t, archive, name)
	image, err := os.ReadFile(archive)
	require.NoError(s.t, err)
	return func(node string) {
		s.runWithStdin(node, string(image), "sh", "-c", "cd "+k3sImagesDir+" && cat >../rare.tar && mv ../rare.tar .")
	}
}

// deployOnMaster is like deploy, for a site of two nodes. The pods could run on the worker too.
func (s workloadSite) deployOnMaster(w tillWorkload) {
	s.t.Helper()
	worker := s.assignments()[s.byRole()["worker"][0]].Hostname
	_, err := s.kubectl("cordon", worker)
	require.NoError(s.t, err)
	s.deploy(w)
	_, err = s.kubectl("uncordon", worker)
	require.NoError(s.t, err)
}

// The drain moves a sole replica to the canary, which cannot pull its image. That is no evidence against the OS image, but
// the rollout must not end with the application down.
func TestLongWorkloads_RolloutWaitsForReplicaThatCannotPull(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 2)
	web := tillWorkload{kind: "Deployment", name: "web", replicas: 1, image: "muster.test/rare:1"}
	importImage := s.rareImage(web.image)
	importImage(s.master)
	s.deployOnMaster(web)
	finish := s.watchClient(web)

	s.startRollout(s.master, buildImage(t, "v2", nil))
	require.False(t, s.waitRolloutReason(condition.WorkloadLacksImage).IsFinished())
	s.waitUntainted(s.assignments()[s.master].Hostname)
	require.Len(t, s.bootedSlots(s.master), 1)
	s.followRemedy(condition.WorkloadLacksImage)
	finish("a sole replica that cannot pull, until its remedy")

	importImage(s.byRole()["worker"][0])
	s.run(s.master, "muster", "rollout", "resume")
	s.requireImageAccepted("v2")
	s.waitWorkload(web)
}

// A ConfigMap was broken before the rollout, which only a new pod notices.
func TestLongWorkloads_FaultThatOutlastsRollbackQuarantinesNothing(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 2)
	setDefect := func(defect string) {
		require.NoError(t, s.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {DEFECT: "+defect+"}}"))
	}
	setDefect("in-no-image")
	web := tillWorkload{kind: "Deployment", name: "web", replicas: 1, defectFrom: "settings"}
	s.deployOnMaster(web)
	setDefect("image_version") // every image has this text

	s.startRollout(s.master, buildImage(t, "v2", nil))
	verdict := s.waitRolloutReason(condition.RollbackInconclusive)
	require.Equal(t, rollout.PhaseHalted, verdict.State)
	s.requireReason(verdict.Conditions, condition.WorkloadBroken, web)
	s.waitOS("v1")

	setDefect("in-no-image")
	_, err := s.kubectl("delete", "pods", "--selector", "app=web")
	require.NoError(t, err)
	s.waitWorkload(web)
	s.run(s.master, "muster", "rollout", "resume")
	s.requireImageAccepted("v2")
}

// The new pods are ready, and only the declared request shows their defect.
func TestLongWorkloads_DrainKeepsLastReplicaUntilRequestPasses(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 2)
	s.deployDeclared()
	s.startRollout(s.master, buildImage(t, "fails-requests", nil))
	master := s.assignments()[s.master].Hostname
	hasMoved := false
	s.eventually(verdictTimeout, "the rollout halts", func() error {
		pods, err := s.replicas("default", "app=web")
		if err != nil {
			return err
		}
		onMaster := 0
		for _, p := range pods {
			if p.Node == master && p.Ready {
				onMaster++
			}
		}
		require.False(t, hasMoved && onMaster == 0, "the last good replica is gone: %v", pods)
		hasMoved = hasMoved || onMaster == 2
		now, err := s.rollout(s.master)
		if err == nil && now.State != rollout.PhaseHalted {
			err = fmt.Errorf("it is %+v", now)
		}
		return err
	})
	require.True(t, hasMoved)
	s.waitOS("v1")
	s.waitRequestsPass()
}

// Each node has one of two replicas, but the worker cannot get the image. That is not the OS image's fault, but the
// master's reboot would stop the workload.
func TestLongWorkloads_RolloutSparesLastReadyPod(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 2)
	web := tillWorkload{kind: "Deployment", name: "web", replicas: 2, image: "muster.test/rare:1"}
	web.podSpec = `affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution:
        [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}]}}`
	importImage := s.rareImage(web.image)
	importImage(s.master)
	require.NoError(t, s.apply(web.manifest()))
	finish := s.watchClient(web)

	s.startRollout(s.master, buildImage(t, "v2", nil))
	hasBegun := func(m api.RolloutMachine) bool { return m.Role.IsMaster() && m.Step != rollout.Waiting }
	s.eventually(verdictTimeout, "only the last ready pod holds the master back", func() error {
		now := s.waitRolloutReason(condition.LastReadyPod)
		require.False(t, slices.ContainsFunc(now.Machines, hasBegun), now)
		if !slices.ContainsFunc(now.Machines, func(m api.RolloutMachine) bool { return m.Step == rollout.Done }) {
			return fmt.Errorf("it is %+v", now)
		}
		return nil
	})
	require.Len(t, s.bootedSlots(s.master), 1)
	pods, err := s.replicas("default", "app=web")
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(pods, func(p replica) bool { return p.Ready }), pods)

	importImage(s.byRole()["worker"][0])
	_, err = s.kubectl("delete", "pods", "--selector", "app=web", "--field-selector", "status.phase=Pending")
	require.NoError(t, err)
	s.waitWorkload(web)
	s.requireImageAccepted("v2")
	finish("a good image beside a workload that cannot pull")
}

func TestLongWorkloads_FourNodesTellBadImageFromOwnersChanges(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 4)
	web := tillWorkload{kind: "Deployment", name: "web", replicas: 2}
	scaled := tillWorkload{kind: "Deployment", name: "scaled", replicas: 2}
	scanner := tillWorkload{kind: "DaemonSet", name: "scanner", replicas: 4}
	for _, w := range []tillWorkload{web, scaled, scanner} {
		s.deploy(w)
	}

	t.Log("a good image, beside an autoscaler and a deploy whose new pods crash")
	finish := s.watchClient(web)
	stopScaling := s.autoscale(scaled)
	s.startRollout(s.master, buildImage(t, "v2", nil))
	// The canary is empty when it returns, so the deploy's new pod is likely to start there.
	s.eventually(readyTimeout, "the canary is back", func() error {
		now, err := s.rollout(s.master)
		if err == nil && !slices.ContainsFunc(now.Machines, func(m api.RolloutMachine) bool { return m.ImageVersion == "v2" }) {
			err = fmt.Errorf("it is %+v", now)
		}
		return err
	})
	for _, node := range s.assignments() {
		s.waitUntainted(node.Hostname)
	}
	stuck := web
	stuck.alwaysCrashes = true
	require.NoError(t, s.apply(stuck.manifest()))
	s.requireImageAccepted("v2")
	stopScaling()
	s.deploy(web)
	finish("a good image beside a deploy and an autoscaler")

	boots := func() (total int) {
		for _, name := range s.names() {
			total += len(s.bootedSlots(name))
		}
		return total
	}
	before := boots()
	s.requireImageStopped(scanner, "v2")
	require.Equal(t, before+2, boots(), "only the canary boots the image, and then the previous one")
}

// autoscale changes a workload's replicas through the scale subresource, as a HorizontalPodAutoscaler does. The fake K3s
// has no metrics for a real one.
func (s workloadSite) autoscale(w tillWorkload) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var scaling sync.WaitGroup
	s.t.Cleanup(scaling.Wait)
	scaling.Go(func() {
		const syncPeriod = 15 * time.Second // the autoscaler's default
		counts := []int{4, 3, 1, 2}
		for i := 0; process.Sleep(ctx, syncPeriod) == nil; i++ {
			// It fails while the master reboots.
			_, _ = s.kubectl("scale", w.kind+"/"+w.name, fmt.Sprint("--replicas=", counts[i%len(counts)]))
		}
	})
	return func() {
		cancel()
		scaling.Wait()
	}
}
