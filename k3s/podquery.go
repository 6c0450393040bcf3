package k3s

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// localPod is a running pod on this node.
type localPod struct {
	sandbox
	namespace, name string
}

// queryFromPods asks cluster DNS from the pods that no NetworkPolicy selects. It reports whether one of them got its
// answers, and returns a condition if one did not. Neither is the case if no pod can ask.
//
// While the same pod keeps getting answers, it is the only one that asks, and the API server is not needed.
func (p *PodNetwork) queryFromPods(ctx context.Context, server netip.AddrPort) (isAnswered bool, failure condition.Condition) {
	running := LocalPods{root: p.root}.sandboxes()
	if len(running) == 0 || slices.Equal(running, p.selected) {
		return false, condition.Condition{}
	}
	if slices.Contains(running, p.lastGood) && queryService(ctx, p.lastGood.network, server) == nil {
		return true, condition.Condition{}
	}
	pods, isDNSSelected, policyErr := findUnselectedPods(ctx, p.root, readPods(running))
	if len(pods) == 0 && policyErr == nil {
		p.selected = running
	}
	errs := make([]error, len(pods))
	var querying sync.WaitGroup
	for i, pod := range pods {
		querying.Go(func() { errs[i] = queryService(ctx, pod.network, server) })
	}
	querying.Wait()
	p.lastGood = sandbox{}
	for i, pod := range pods {
		switch err := errs[i]; {
		case err == nil:
			p.lastGood = cmp.Or(p.lastGood, pod.sandbox)
			isAnswered = true
		case !wasSent(err): // the pod may have exited, or used up its ports
		case isDNSSelected && errors.Is(err, unix.ECONNREFUSED): // that is how K3s enforces a policy
		case policyErr != nil:
			failure = condition.K3sStatusUnknown.New("error", firstLine(policyErr.Error()))
		case failure.IsZero():
			failure = condition.PodTrafficDropped.New("pod", pod.namespace+"/"+pod.name, "error", err)
		}
	}
	return isAnswered, failure
}

// wasSent reports whether a query failed while it was waiting for the response.
func wasSent(err error) bool {
	failed, isNetworkError := errors.AsType[*net.OpError](err)
	return isNetworkError && failed.Op == "read"
}

// readPods returns the pods that own sandboxes. Those in kube-system come first, because they are no tenant's.
func readPods(sandboxes []sandbox) []localPod {
	var system, others []localPod
	for _, s := range sandboxes {
		var spec containerSpec
		if durable.ReadJSON(s.taskDir+"/config.json", &spec) != nil { // the pod has just exited
			continue
		}
		pod := localPod{sandbox: s, namespace: spec.Annotations.Namespace, name: spec.Annotations.Pod}
		if pod.namespace == metav1.NamespaceSystem {
			system = append(system, pod)
		} else {
			others = append(others, pod)
		}
	}
	return append(system, others...)
}

// networkPolicy is a part of a NetworkPolicy.
type networkPolicy struct {
	Metadata struct{ Namespace string }
	Spec     struct{ PodSelector metav1.LabelSelector }
}

// findUnselectedPods returns the pods that no NetworkPolicy selects, and whether one selects the pods of cluster DNS.
// With an error, it also returns the pods about which it cannot tell.
func findUnselectedPods(ctx context.Context, root string, pods []localPod) (unselected []localPod, isDNSSelected bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*observeTimeout)
	defer cancel()
	client, err := kubeapi.Open(root+upstream.ControllerKubeconfig, observeTimeout)
	if err != nil {
		return pods, false, err
	}
	defer client.Close()
	policies, err := kubeapi.List[networkPolicy](ctx, client, "/apis/networking.k8s.io/v1/networkpolicies", "", kubeapi.WholeObjects)
	if err != nil {
		return pods, false, err
	}
	byNamespace := map[string][]networkPolicy{}
	for _, policy := range policies {
		byNamespace[policy.Metadata.Namespace] = append(byNamespace[policy.Metadata.Namespace], policy)
	}
	for _, pod := range pods {
		var object metav1.PartialObjectMetadata
		var getErr error
		if len(byNamespace[pod.namespace]) > 0 {
			getErr = client.GetJSON(ctx, kubeapi.CollectionPath("/api/v1", pod.namespace, "pods")+"/"+pod.name, &object)
		}
		if getErr != nil || !selectsPod(byNamespace[pod.namespace], object.Labels) {
			unselected = append(unselected, pod)
		}
		err = cmp.Or(err, getErr)
	}
	return unselected, selectsPod(byNamespace[metav1.NamespaceSystem], labels.Set{"k8s-app": "kube-dns"}), err
}

// selectsPod reports whether one of a namespace's policies selects a pod. An invalid selector may select any.
func selectsPod(policies []networkPolicy, podLabels labels.Set) bool {
	return slices.ContainsFunc(policies, func(p networkPolicy) bool {
		selector, err := metav1.LabelSelectorAsSelector(&p.Spec.PodSelector)
		return err != nil || selector.Matches(podLabels)
	})
}
