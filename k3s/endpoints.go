package k3s

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// Endpoint is a ready pod behind a Service.
type Endpoint struct {
	Address netip.AddrPort
	// Pod and Node are names, or else the address.
	Pod, Node string
}

var errNoService = errors.New("the Service or its port does not exist")

// Endpoints returns the ready endpoints of a Service's port, sorted by pod. It asks as kube-proxy, so it works on every
// node.
func (p LocalPods) Endpoints(ctx context.Context, of netprobe.Backend) (all []Endpoint, _ error) {
	client, err := kubeapi.Open(p.root+upstream.KubeProxyKubeconfig, observeTimeout)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	service, err := findService(ctx, client, of.Namespace, of.Service)
	ports := service.Spec.Ports
	i := slices.IndexFunc(ports, func(p corev1.ServicePort) bool { return p.Name == of.Port || fmt.Sprint(p.Port) == of.Port })
	if i < 0 {
		return nil, cmp.Or(err, errNoService)
	}
	path := "/apis/discovery.k8s.io/v1/namespaces/" + url.PathEscape(of.Namespace) + "/endpointslices"
	found, err := kubeapi.List[discoveryv1.EndpointSlice](ctx, client, path, discoveryv1.LabelServiceName+"="+of.Service, kubeapi.WholeObjects)
	for _, slice := range found {
		j := slices.IndexFunc(slice.Ports, func(p discoveryv1.EndpointPort) bool { return ptr.Deref(p.Name, "") == ports[i].Name })
		if j < 0 || slice.AddressType == discoveryv1.AddressTypeFQDN { // Kubernetes refuses loopback only in the other types
			continue
		}
		for _, e := range slice.Endpoints {
			text := cmp.Or(e.Addresses...) // only the first has a meaning
			if at, err := netip.ParseAddr(text); err == nil && ptr.Deref(e.Conditions.Ready, true) {
				all = append(all, Endpoint{
					Address: netip.AddrPortFrom(at, uint16(ptr.Deref(slice.Ports[j].Port, 0))),
					Pod:     firstLine(ptr.Deref(e.TargetRef, corev1.ObjectReference{Name: text}).Name),
					Node:    firstLine(ptr.Deref(e.NodeName, text)),
				})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b Endpoint) int { return cmp.Compare(a.Pod, b.Pod) })
	return all, err
}

// findService returns a Service, or the zero value. kube-proxy may only list them.
func findService(ctx context.Context, c *kubeapi.Client, namespace, name string) (corev1.Service, error) {
	by := url.Values{"fieldSelector": {"metadata.name=" + name}}
	path := kubeapi.CollectionPath("/api/v1", namespace, "services") + "?" + by.Encode()
	services, err := kubeapi.List[corev1.Service](ctx, c, path, "", kubeapi.WholeObjects)
	if len(services) == 0 {
		return corev1.Service{}, err
	}
	return services[0], nil
}
