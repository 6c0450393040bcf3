// Package servicelb follows K3s's ServiceLB (pkg/cloudprovider/servicelb.go). Each LoadBalancer Service gets a
// DaemonSet whose pods take the Service's ports as host ports. Its addresses are those of the nodes where such a pod is
// Ready, so a Service whose port is taken on every node has none.
package servicelb

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
)

const (
	namespace      = metav1.NamespaceSystem
	account        = "svclb"
	image          = "muster.test/servicelb:1"
	nameLabel      = "svccontroller.k3s.cattle.io/svcname"
	namespaceLabel = "svccontroller.k3s.cattle.io/svcnamespace"
	// finalizer is that of Kubernetes's service controller, which drives ServiceLB in K3s.
	finalizer = "service.kubernetes.io/load-balancer-cleanup"
	// hashAnnotation tells whether a DaemonSet is up to date.
	hashAnnotation = "k3slab/hash"
)

var (
	cached    = metav1.ListOptions{ResourceVersion: "0"}
	cachedOwn = metav1.ListOptions{ResourceVersion: "0", LabelSelector: nameLabel}
)

// Reconcile brings all DaemonSets and Services up to date once.
func Reconcile(ctx context.Context, client kubernetes.Interface) error {
	services, err := client.CoreV1().Services(metav1.NamespaceAll).List(ctx, cached)
	if err != nil {
		return err
	}
	sets, err := client.AppsV1().DaemonSets(namespace).List(ctx, cachedOwn)
	if err != nil {
		return err
	}
	addresses, err := readyAddresses(ctx, client)
	if err != nil {
		return err
	}
	hashes := map[string]string{}
	for _, set := range sets.Items {
		hashes[set.Name] = set.Annotations[hashAnnotation]
	}
	var failed error
	for _, service := range services.Items {
		isOurs := service.Spec.Type == corev1.ServiceTypeLoadBalancer && service.Spec.LoadBalancerClass == nil
		switch name := daemonSetName(&service); {
		case isOurs && service.DeletionTimestamp == nil:
			failed = errors.Join(failed, ensure(ctx, client, &service, hashes[name], addresses[name]))
		case slices.Contains(service.Finalizers, finalizer):
			failed = errors.Join(failed, release(ctx, client, &service))
		}
	}
	return failed
}

// RemoveAll deletes all DaemonSets, as K3s does when it starts with --disable=servicelb.
func RemoveAll(ctx context.Context, client kubernetes.Interface) error {
	own := metav1.ListOptions{LabelSelector: nameLabel}
	return client.AppsV1().DaemonSets(namespace).DeleteCollection(ctx, metav1.DeleteOptions{}, own)
}

// readyAddresses returns the sorted addresses of the nodes that have a Ready pod, by DaemonSet. External addresses hide
// internal ones.
func readyAddresses(ctx context.Context, client kubernetes.Interface) (map[string][]string, error) {
	pods, err := client.CoreV1().Pods(namespace).List(ctx, cachedOwn)
	if err != nil {
		return nil, err
	}
	nodes, err := client.CoreV1().Nodes().List(ctx, cached)
	if err != nil {
		return nil, err
	}
	byNode := map[string][]corev1.NodeAddress{}
	for _, node := range nodes.Items {
		byNode[node.Name] = node.Status.Addresses
	}
	addresses, external := map[string][]string{}, map[string][]string{}
	for _, pod := range pods.Items {
		if !slices.ContainsFunc(pod.Status.Conditions, isReady) {
			continue
		}
		for _, a := range byNode[pod.Spec.NodeName] {
			switch set := pod.Labels["app"]; a.Type {
			case corev1.NodeInternalIP:
				addresses[set] = append(addresses[set], a.Address)
			case corev1.NodeExternalIP:
				external[set] = append(external[set], a.Address)
			}
		}
	}
	maps.Copy(addresses, external)
	for set, ips := range addresses {
		slices.Sort(ips)
		addresses[set] = slices.Compact(ips)
	}
	return addresses, nil
}

func isReady(c corev1.PodCondition) bool {
	return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
}

// ensure publishes the addresses and applies the DaemonSet. appliedHash is "" if that does not exist.
func ensure(
	ctx context.Context, client kubernetes.Interface, service *corev1.Service, appliedHash string, addresses []string,
) error {
	finalizers := service.Finalizers
	if !slices.Contains(finalizers, finalizer) {
		finalizers = append(slices.Clone(finalizers), finalizer)
	}
	if err := publish(ctx, client, service, finalizers, addresses); err != nil {
		return err
	}
	set := daemonSet(service)
	spec, err := json.Marshal(set.Spec)
	if err != nil {
		return err
	}
	hash := fmt.Sprintf("%x", sha256.Sum256(spec))
	set.Annotations = map[string]string{hashAnnotation: hash}
	switch appliedHash {
	case hash:
	case "":
		serviceAccount := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: account}}
		_, err = client.CoreV1().ServiceAccounts(namespace).Create(ctx, serviceAccount, metav1.CreateOptions{})
		if err == nil || apierrors.IsAlreadyExists(err) {
			_, err = client.AppsV1().DaemonSets(namespace).Create(ctx, set, metav1.CreateOptions{})
		}
	default:
		_, err = client.AppsV1().DaemonSets(namespace).Update(ctx, set, metav1.UpdateOptions{})
	}
	return err
}

// release cleans up after a Service that is being deleted or has changed its type.
func release(ctx context.Context, client kubernetes.Interface, service *corev1.Service) error {
	err := client.AppsV1().DaemonSets(namespace).Delete(ctx, daemonSetName(service), metav1.DeleteOptions{})
	if err != nil && !apierrors.IsNotFound(err) {
		return err
	}
	finalizers := slices.DeleteFunc(slices.Clone(service.Finalizers), func(f string) bool { return f == finalizer })
	return publish(ctx, client, service, finalizers, nil)
}

// publish sets a Service's finalizers and addresses, unless it has them.
func publish(
	ctx context.Context, client kubernetes.Interface, service *corev1.Service, finalizers, addresses []string,
) error {
	var ingress []corev1.LoadBalancerIngress
	for _, address := range addresses {
		ingress = append(ingress, corev1.LoadBalancerIngress{IP: address})
	}
	sameIP := func(a, b corev1.LoadBalancerIngress) bool { return a.IP == b.IP }
	published := service.Status.LoadBalancer.Ingress
	if slices.Equal(finalizers, service.Finalizers) && slices.EqualFunc(ingress, published, sameIP) {
		return nil
	}
	type object = map[string]any
	patch, err := json.Marshal(object{
		"metadata": object{"resourceVersion": service.ResourceVersion, "finalizers": finalizers},
		"status":   object{"loadBalancer": object{"ingress": ingress}},
	})
	if err != nil {
		return err
	}
	services := client.CoreV1().Services(service.Namespace)
	_, err = services.Patch(ctx, service.Name, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	return err
}

func daemonSetName(service *corev1.Service) string {
	const maxName = 48
	name := strings.TrimRight(service.Name[:min(len(service.Name), maxName)], "-")
	return fmt.Sprintf("svclb-%s-%.8s", name, service.UID)
}

func daemonSet(service *corev1.Service) *appsv1.DaemonSet {
	name := daemonSetName(service)
	labels := map[string]string{"app": name, nameLabel: service.Name, namespaceLabel: service.Namespace}
	pod := corev1.PodSpec{
		PriorityClassName:            "system-node-critical",
		ServiceAccountName:           account,
		AutomountServiceAccountToken: new(false),
		SecurityContext: &corev1.PodSecurityContext{
			Sysctls: []corev1.Sysctl{{Name: "net.ipv4.ip_forward", Value: "1"}},
		},
		Tolerations: []corev1.Toleration{
			{Key: "node-role.kubernetes.io/control-plane", Operator: corev1.TolerationOpExists, Effect: "NoSchedule"},
			{Key: "CriticalAddonsOnly", Operator: corev1.TolerationOpExists},
		},
	}
	for _, port := range service.Spec.Ports {
		number := strconv.Itoa(int(port.Port))
		pod.Containers = append(pod.Containers, corev1.Container{
			Name:  "lb-" + strings.ToLower(string(port.Protocol)) + "-" + number,
			Image: image,
			Ports: []corev1.ContainerPort{{ContainerPort: port.Port, HostPort: port.Port, Protocol: port.Protocol}},
			Env: []corev1.EnvVar{
				{Name: "SRC_PORT", Value: number},
				{Name: "DEST_PROTO", Value: string(port.Protocol)},
				{Name: "DEST_PORT", Value: number},
				{Name: "DEST_IPS", Value: service.Spec.ClusterIP},
			},
			SecurityContext: &corev1.SecurityContext{
				Capabilities: &corev1.Capabilities{Add: []corev1.Capability{"NET_ADMIN"}},
			},
		})
	}
	return &appsv1.DaemonSet{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: labels},
		Spec: appsv1.DaemonSetSpec{
			Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": name}},
			Template: corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels}, Spec: pod},
		},
	}
}
