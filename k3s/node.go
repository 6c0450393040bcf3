package k3s

import (
	"context"
	"errors"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// CordonAnnotation marks a Node that Muster cordoned for a drain. Muster never removes a cordon without it.
const CordonAnnotation = "muster/cordoned"

// RolloutCheckAnnotation exempts a workload from a rollout's checks, and from spreading, if its value is "false". On a
// Namespace, it exempts all of its workloads and declared requests from the checks.
const RolloutCheckAnnotation = "muster/rollout-check"

// IsExempt reports whether an object with these annotations has opted out with [RolloutCheckAnnotation].
func IsExempt(annotations map[string]string) bool {
	return annotations[RolloutCheckAnnotation] == "false"
}

// nodeResyncInterval is the time between full reads of the Node. A watch alone misses changes after a snapshot restore,
// which moves resource versions backwards.
const nodeResyncInterval = 5 * time.Minute

// node is the local Node object, without its quantities (see [kubeapi.Decode]).
type node struct {
	metav1.ObjectMeta `json:"metadata"`
	Spec              corev1.NodeSpec
	Status            struct {
		Conditions []corev1.NodeCondition
		NodeInfo   corev1.NodeSystemInfo
	}

	fetchedAt time.Time // time of the last full read
}

// readNode returns the current Node. The object is 4 kB and changes every five minutes, so if it is known, readNode
// first uses a short watch to check for changes.
func readNode(ctx context.Context, c *kubeapi.Client, name string, known node) (node, error) {
	if version := known.ResourceVersion; version != "" && time.Since(known.fetchedAt) < nodeResyncInterval {
		changes := url.Values{
			"watch": {"true"}, "timeoutSeconds": {"1"}, // 0 means no timeout
			"fieldSelector": {"metadata.name=" + name}, "resourceVersion": {version},
		}
		events, err := c.Get(ctx, "/api/v1/nodes?"+changes.Encode())
		var statusErr *kubeapi.StatusError // the API server keeps only a few minutes of history
		if err != nil && !errors.As(err, &statusErr) {
			return node{}, err
		}
		if err == nil && len(events) == 0 {
			return known, nil
		}
	}
	now := node{fetchedAt: time.Now()}
	if err := c.GetJSON(ctx, "/api/v1/nodes/"+url.PathEscape(name), &now); err != nil {
		return node{}, err
	}
	return now, nil
}

// bootID returns the kernel's ID of the current boot.
func bootID() (string, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id)), err
}

// checkReady returns the reason why the Node is not Ready. It ignores a status from before the current boot, which
// remains for most of a minute after a reboot.
func (n node) checkReady(name, boot string) condition.Condition {
	if id := n.Status.NodeInfo.BootID; id != "" && id != boot {
		return condition.KubeNodeNotReported.New("name", name)
	}
	for _, c := range n.Status.Conditions {
		switch {
		case c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue:
			return condition.Condition{}
		case c.Type == corev1.NodeReady:
			return condition.TypeKubernetesNotReady.Pending("Node {name} is not Ready: {reason}.",
				"name", name, "reason", strings.TrimSuffix(firstLine(c.Message), "."))
		}
	}
	return condition.KubeNodeNotReported.New("name", name)
}

// networkNotReady begins the message of the Ready condition if the kubelet has no other complaint. Several are listed in
// brackets (ReadyCondition in Kubernetes's pkg/kubelet/nodestatus). The condition's reason is the same for all of them.
const networkNotReady = "container runtime network not ready"

// lacksOnlyCNI reports whether the kubelet has said during this boot that only a CNI keeps the Node from being Ready.
func (n node) lacksOnlyCNI(boot string) bool {
	return n.Status.NodeInfo.BootID == boot && slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && strings.HasPrefix(c.Message, networkNotReady)
	})
}

// checkPressure detects a Node that lacks memory, disk space or process IDs for pods.
func (n node) checkPressure(name string) condition.Condition {
	for _, c := range n.Status.Conditions {
		if strings.HasSuffix(string(c.Type), "Pressure") && c.Status == corev1.ConditionTrue {
			return condition.KubeNodePressure.New("name", name, "reason", firstLine(c.Message))
		}
	}
	return condition.Condition{}
}

func (n node) hasDiskPressure() bool {
	return slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeDiskPressure && c.Status == corev1.ConditionTrue
	})
}

// Taints that Kubernetes sets. Users' taints have other names and are intentional.
const (
	taintUninitialized = "node.cloudprovider.kubernetes.io/uninitialized"
	taintPrefix        = "node.kubernetes.io/"
)

// checkTaints detects a Node on which no pods are scheduled.
func (n node) checkTaints(name string) condition.Condition {
	for _, taint := range n.Spec.Taints {
		switch _, ours := n.Annotations[CordonAnnotation]; {
		case taint.Key == corev1.TaintNodeUnschedulable && ours:
		case taint.Key == corev1.TaintNodeUnschedulable:
			return condition.KubeNodeCordoned.New("name", name)
		case taint.Key == taintUninitialized:
			return condition.KubeNodeUninitialized.New("name", name, "taint", taintUninitialized)
		case strings.HasPrefix(taint.Key, taintPrefix):
			return condition.KubeNodeTainted.New("name", name, "taint", firstLine(taint.Key))
		}
	}
	return condition.Condition{}
}
