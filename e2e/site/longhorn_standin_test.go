package site

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"

	"github.com/muster-edge/muster/internal/process"
)

const (
	longhornPods    = "/api/v1/namespaces/longhorn-system/pods"
	longhornBudgets = "/apis/policy/v1/namespaces/longhorn-system/poddisruptionbudgets"
	longhornVolumes = "/apis/longhorn.io/v1beta2/namespaces/longhorn-system/volumes"

	// longhornVolumeLabel names the volume that a pod in the default namespace uses. Simulated pods mount nothing.
	longhornVolumeLabel = "longhorn-volume"
	// longhornDetachTime is how long a volume stays attached after its pod is gone.
	longhornDetachTime = 5 * time.Second
)

const longhornManifest = `
apiVersion: v1
kind: Namespace
metadata: {name: longhorn-system}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: volumes.longhorn.io}
spec:
  group: longhorn.io
  scope: Namespaced
  names: {kind: Volume, plural: volumes, singular: volume}
  versions:
  - name: v1beta2
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
`

// longhorn imitates what Longhorn does during a drain, with its default policy block-if-contains-last-replica. The rules
// are those of syncInstanceManagerPDB, canDeleteInstanceManagerPDB and handlePod in longhorn-manager's
// controller/instance_manager_controller.go:
//
//   - Each node has an instance manager pod, which runs the engines of the volumes that are attached there, and one
//     replica of every volume. It is not recreated on a cordoned node.
//   - That pod has its own budget. The budget is deleted once the node is cordoned, no volume is attached to it, and a
//     budget protects a healthy replica on another node.
//   - A replica fails with its pod or its node, and is rebuilt once a pod is ready again. Attached volumes are degraded
//     until then. The robustness of a detached volume is unknown.
type longhorn struct {
	site        *testSite
	rebuildTime time.Duration
	nodes       map[string]*longhornNode // by hostname
	volumes     map[string]*longhornVolume

	mu     sync.Mutex
	report longhornReport
}

type longhornNode struct {
	labName string
	boots   int
	// readySince is zero while the instance manager does not run.
	readySince                   time.Time
	isHealthy, isNew, isCordoned bool
}

type longhornVolume struct {
	node   string // "" if it is detached
	usedAt time.Time
}

// longhornReport is what the stand-in has seen.
type longhornReport struct {
	// LostEngines lists the volumes whose instance manager or node went away while they were attached.
	LostEngines []string
	// DegradedReboots lists the nodes that rebooted before another node's replica was rebuilt.
	DegradedReboots []string
	// DegradedDrains lists the nodes that were cordoned before then. Only a gate prevents that.
	DegradedDrains []string
	Reboots        int
	// IsHealthy means that every volume is attached and has all its replicas.
	IsHealthy bool
}

// startLonghorn runs the stand-in until the test ends. The site must boot from images.
func (s *testSite) startLonghorn(rebuildTime time.Duration, volumes ...string) *longhorn {
	s.t.Helper()
	require.NoError(s.t, s.apply(longhornManifest))
	l := &longhorn{site: s, rebuildTime: rebuildTime, nodes: map[string]*longhornNode{}, volumes: map[string]*longhornVolume{}}
	for name, row := range s.rows() {
		l.nodes[row.Hostname] = &longhornNode{labName: name, boots: len(s.bootedSlots(name)), isNew: true}
	}
	for _, name := range volumes {
		l.volumes[name] = &longhornVolume{}
	}
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() {
		for ctx := s.t.Context(); process.Sleep(ctx, time.Second) == nil; {
			l.observeReboots()
			if err := l.reconcile(ctx); err != nil && ctx.Err() == nil {
				s.t.Logf("Longhorn: %v", err) // expected while the API server reboots
			}
		}
	})
	return l
}

func (l *longhorn) currentReport() longhornReport {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.report
}

func (l *longhorn) record(change func(*longhornReport)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.report)
}

func (l *longhorn) waitHealthy() {
	l.site.t.Helper()
	l.site.eventually(readyTimeout, "Longhorn's volumes are healthy", func() error {
		if report := l.currentReport(); !report.IsHealthy {
			return fmt.Errorf("the stand-in reports %+v", report)
		}
		return nil
	})
}

func (l *longhorn) logf(format string, args ...any) {
	l.site.t.Logf("%s Longhorn: %s", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

func (l *longhorn) observeReboots() {
	for hostname, n := range l.nodes {
		boots := len(l.site.bootedSlots(n.labName))
		if boots <= n.boots {
			continue
		}
		n.boots = boots
		l.logf("%s has rebooted", hostname)
		l.loseInstanceManager(hostname)
		l.record(func(r *longhornReport) {
			r.Reboots++
			if l.isDegradedBeside(hostname) {
				r.DegradedReboots = append(r.DegradedReboots, hostname)
			}
		})
	}
}

// isDegradedBeside reports whether the replicas on any other node have yet to be rebuilt.
func (l *longhorn) isDegradedBeside(hostname string) bool {
	for other, n := range l.nodes {
		if other != hostname && !n.isHealthy {
			return true
		}
	}
	return false
}

func (l *longhorn) loseInstanceManager(hostname string) {
	l.nodes[hostname].readySince = time.Time{}
	l.nodes[hostname].isHealthy = false
	l.nodes[hostname].isNew = false
	for _, name := range l.attachedTo(hostname) {
		l.record(func(r *longhornReport) { r.LostEngines = append(r.LostEngines, name+" on "+hostname) })
	}
}

func (l *longhorn) attachedTo(hostname string) (volumes []string) {
	for name, v := range l.volumes {
		if v.node == hostname {
			volumes = append(volumes, name)
		}
	}
	return volumes
}

func (l *longhorn) reconcile(ctx context.Context) error {
	master, err := l.site.APIServerNode(ctx)
	if err != nil {
		return err
	}
	transport, err := l.site.apiTransport(master)
	if err != nil {
		return err
	}
	defer transport.CloseIdleConnections()
	c := longhornClient{&http.Client{Transport: transport, Timeout: kubeTimeout}}
	var nodes corev1.NodeList
	var managers, users corev1.PodList
	var budgets policyv1.PodDisruptionBudgetList
	for path, list := range map[string]any{
		"/api/v1/nodes": &nodes, longhornPods: &managers, longhornBudgets: &budgets,
		"/api/v1/namespaces/default/pods?labelSelector=" + longhornVolumeLabel: &users,
	} {
		if err := c.do(ctx, http.MethodGet, path, "", list); err != nil {
			return err
		}
	}
	l.updateReplicas(managers.Items)
	l.updateAttachments(users.Items)
	errs := l.publishVolumes(ctx, c)
	for _, node := range nodes.Items {
		errs = errors.Join(errs, l.syncInstanceManager(ctx, c, node, managers.Items, budgets.Items))
	}
	return errs
}

func (l *longhorn) updateReplicas(managers []corev1.Pod) {
	for hostname, n := range l.nodes {
		i := slices.IndexFunc(managers, func(p corev1.Pod) bool { return p.Spec.NodeName == hostname })
		switch isGone := i < 0 || managers[i].DeletionTimestamp != nil; {
		case isGone && !n.readySince.IsZero():
			l.logf("the instance manager on %s is gone", hostname)
			l.loseInstanceManager(hostname)
		case isGone, !isPodReady(managers[i]), n.isHealthy:
		case n.readySince.IsZero():
			n.readySince = time.Now()
		case n.isNew || time.Since(n.readySince) >= l.rebuildTime:
			l.logf("the replicas on %s are healthy", hostname)
			n.isHealthy = true
		}
	}
}

func (l *longhorn) updateAttachments(users []corev1.Pod) {
	for name, v := range l.volumes {
		for _, p := range users {
			n := l.nodes[p.Spec.NodeName]
			if p.Labels[longhornVolumeLabel] != name || n == nil {
				continue
			}
			if v.node == "" && !n.readySince.IsZero() {
				v.node = p.Spec.NodeName
				l.logf("%s is attached to %s", name, v.node)
			}
			if v.node == p.Spec.NodeName {
				v.usedAt = time.Now()
			}
		}
		if v.node != "" && time.Since(v.usedAt) >= longhornDetachTime {
			l.logf("%s is detached from %s", name, v.node)
			v.node = ""
		}
	}
}

func (l *longhorn) publishVolumes(ctx context.Context, c longhornClient) (errs error) {
	robustness := "healthy"
	if l.isDegradedBeside("") {
		robustness = "degraded"
	}
	for name, v := range l.volumes {
		status := fmt.Sprintf("{state: attached, robustness: %s, currentNodeID: %s}", robustness, v.node)
		if v.node == "" {
			status = "{state: detached, robustness: unknown}"
		}
		errs = errors.Join(errs, c.apply(ctx, longhornVolumes+"/"+name,
			fmt.Sprintf("apiVersion: longhorn.io/v1beta2\nkind: Volume\nmetadata: {name: %s}\nstatus: %s", name, status)))
	}
	isHealthy := errs == nil && robustness == "healthy" && len(l.attachedTo("")) == 0
	l.record(func(r *longhornReport) { r.IsHealthy = isHealthy })
	return errs
}

func (l *longhorn) syncInstanceManager(
	ctx context.Context, c longhornClient, node corev1.Node, managers []corev1.Pod, budgets []policyv1.PodDisruptionBudget,
) error {
	name := "instance-manager-" + node.Name
	hasBudget := func(hostname string) bool {
		return slices.ContainsFunc(budgets, func(b policyv1.PodDisruptionBudget) bool { return b.Name == "instance-manager-"+hostname })
	}
	hasOtherReplica := false
	for hostname, n := range l.nodes {
		isProtected := n.isHealthy && hasBudget(hostname)
		hasOtherReplica = hasOtherReplica || (hostname != node.Name && isProtected)
	}
	canDeleteBudget := hasBudget(node.Name) && len(l.attachedTo(node.Name)) == 0 && hasOtherReplica
	if n := l.nodes[node.Name]; n.isCordoned != node.Spec.Unschedulable {
		n.isCordoned = node.Spec.Unschedulable
		l.logf("%s is cordoned: %t", node.Name, n.isCordoned)
		if n.isCordoned && l.isDegradedBeside(node.Name) {
			l.record(func(r *longhornReport) { r.DegradedDrains = append(r.DegradedDrains, node.Name) })
		}
	}
	switch {
	case node.Spec.Unschedulable && canDeleteBudget:
		l.logf("the budget on %s is deleted", node.Name)
		return c.do(ctx, http.MethodDelete, longhornBudgets+"/"+name, "", new(any))
	case node.Spec.Unschedulable:
	case !slices.ContainsFunc(managers, func(p corev1.Pod) bool { return p.Name == name }):
		// The garbage collector leaves the pod alone, because it does not know its owner's kind.
		return c.apply(ctx, longhornPods+"/"+name, fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata:
  name: %[1]s
  labels: {longhorn.io/node: %[2]s}
  ownerReferences: [{apiVersion: longhorn.io/v1beta2, kind: InstanceManager, name: %[1]s, uid: %[1]s, controller: true}]
spec: {nodeName: %[2]s, containers: [{name: manager, image: "muster.test/pod:1", args: [serve]}]}`, name, node.Name))
	case !hasBudget(node.Name) && !l.nodes[node.Name].readySince.IsZero():
		return c.apply(ctx, longhornBudgets+"/"+name, fmt.Sprintf(`
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: %s}
spec: {minAvailable: 1, selector: {matchLabels: {longhorn.io/node: %s}}}`, name, node.Name))
	}
	return nil
}

// longhornClient calls one master's API server.
type longhornClient struct{ *http.Client }

func (c longhornClient) apply(ctx context.Context, path, manifest string) error {
	return c.do(ctx, http.MethodPatch, path+"?fieldManager=longhorn&force=true", manifest, new(any))
}

func (c longhornClient) do(ctx context.Context, method, path, body string, into any) error {
	request, err := http.NewRequestWithContext(ctx, method, localAPIServer+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/apply-patch+yaml")
	}
	response, err := c.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		text, _ := io.ReadAll(response.Body) // the status is enough without it
		return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, text)
	}
	return json.NewDecoder(response.Body).Decode(into)
}
