package workloads

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// as converts an object of a built-in kind. The API server has validated it.
func as[T any](o object) (typed T) {
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, &typed)
	return typed
}

// describePorts fills in the TCP ports of a Service or an Ingress, or the host ports of a workload.
func (o liveObject) describePorts(state *Object) {
	var all []netprobe.Port
	path, isDeclared := o.Metadata.Annotations[netprobe.Annotation]
	switch {
	case o.whole.groupKind() == kubeapi.KindService:
		service := as[corev1.Service](o.whole)
		state.selector = service.Spec.Selector
		if all = servicePorts(service); isDeclared {
			all = withRequest(all, path)
		}
	case o.whole.groupKind() == kubeapi.KindIngress:
		all = ingressPorts(as[networkingv1.Ingress](o.whole))
	case o.whole.isWorkload():
		state.podLabels = o.Spec.Template.Metadata.Labels
		for _, container := range o.Spec.Template.Spec.Containers {
			for _, p := range container.Ports {
				if p.HostPort != 0 && p.HostIP == "" && p.Protocol == corev1.ProtocolTCP {
					all = append(all, netprobe.Port{Number: uint16(p.HostPort), Scheme: schemeOf(p.Name, p.HostPort)})
				}
			}
		}
	}
	status := o.Status.LoadBalancer.Ingress
	for _, p := range all {
		p.Name = o.whole.GetKind() + " " + o.Metadata.Namespace + "/" + o.Metadata.Name
		if p.IsDeclared && !isPath(path) {
			p.Path = ""
			p.Invalid = fmt.Sprintf("its value is not a path that begins with a slash, and has at most %d bytes", maxPathLength)
		}
		for _, ingress := range status[:min(len(status), maxAddresses)] {
			if address, _ := netip.ParseAddr(ingress.IP); p.IsPublished() {
				p.Addresses = append(p.Addresses, address)
			}
		}
		state.Ports = append(state.Ports, p)
	}
}

func isPath(text string) bool {
	_, err := url.ParseRequestURI(text)
	return err == nil && text[0] == '/' && len(text) <= maxPathLength
}

// servicePorts returns the published form of each port before its internal one.
func servicePorts(service corev1.Service) (all []netprobe.Port) {
	spec := service.Spec
	clusterIP, err := netip.ParseAddr(spec.ClusterIP)
	if err != nil { // it is headless, or an external name
		return nil
	}
	for _, p := range spec.Ports {
		if p.Protocol != corev1.ProtocolTCP {
			continue
		}
		scheme := schemeOf(ptr.Deref(p.AppProtocol, p.Name), p.Port)
		backend := netprobe.Backend{Namespace: service.Namespace, Service: service.Name, Port: fmt.Sprint(p.Port), Scheme: scheme}
		switch {
		case spec.Type == corev1.ServiceTypeNodePort:
			all = append(all, netprobe.Port{Number: uint16(p.NodePort), IsNodePort: true, Scheme: scheme, Backend: backend})
		case spec.Type == corev1.ServiceTypeLoadBalancer && len(spec.LoadBalancerSourceRanges) == 0:
			all = append(all, netprobe.Port{Number: uint16(p.Port), Scheme: scheme, Backend: backend})
		}
		all = append(all, netprobe.Port{ClusterIP: clusterIP, Number: uint16(p.Port), Scheme: scheme, Backend: backend})
	}
	return all
}

// withRequest gives a Service's declared request to its first HTTPS port, HTTP port or port. The others must then
// only accept a connection.
func withRequest(ports []netprobe.Port, path string) []netprobe.Port {
	if len(ports) == 0 {
		return []netprobe.Port{{IsDeclared: true, Invalid: "the Service is headless, is an ExternalName or has no TCP port"}}
	}
	chosen := &ports[0]
	for _, scheme := range []string{"http", "https"} {
		if i := slices.IndexFunc(ports, func(p netprobe.Port) bool { return p.Scheme == scheme }); i >= 0 {
			chosen = &ports[i]
		}
	}
	for i := range ports {
		ports[i].Scheme = ""
	}
	chosen.Scheme = cmp.Or(chosen.Backend.Scheme, "http")
	chosen.Path = path
	chosen.IsDeclared = true
	return ports
}

// schemeOf returns "http" or "https" if a port's name or number declares it, as in "http" and "http-web".
func schemeOf(name string, number int32) string {
	switch prefix, _, _ := strings.Cut(name, "-"); {
	case prefix == "http", prefix == "https":
		return prefix
	case number == 80, number == 8080:
		return "http"
	case number == 443:
		return "https"
	}
	return ""
}

// ingressPorts returns a request for each host: the declared one, or else one for its first path.
func ingressPorts(ingress networkingv1.Ingress) (all []netprobe.Port) {
	paths := map[string][]networkingv1.HTTPIngressPath{}
	for _, rule := range ingress.Spec.Rules {
		paths[rule.Host] = append(paths[rule.Host], ptr.Deref(rule.HTTP, networkingv1.HTTPIngressRuleValue{}).Paths...)
	}
	if len(paths) == 0 { // it has a default backend
		paths[""] = nil
	}
	for _, host := range slices.Sorted(maps.Keys(paths)) {
		p := netprobe.Port{Number: 80, Scheme: "http", Host: strings.Replace(host, "*", "muster-probe", 1)}
		_, domain, _ := strings.Cut(host, ".")
		for _, t := range ingress.Spec.TLS {
			p.VerifiesHost = p.VerifiesHost || slices.Contains(t.Hosts, host) || slices.Contains(t.Hosts, "*."+domain)
			if p.VerifiesHost || len(t.Hosts) == 0 {
				p.Number = 443
				p.Scheme = "https"
			}
		}
		if p.Path, p.IsDeclared = ingress.Annotations[netprobe.Annotation]; !p.IsDeclared && len(paths[host]) > 0 {
			p.Path = paths[host][0].Path
		}
		if to := route(paths[host], p.Path, ingress.Spec.DefaultBackend); to != nil && to.Service != nil {
			port := to.Service.Port
			p.Backend = netprobe.Backend{
				Namespace: ingress.Namespace, Service: to.Service.Name,
				Port: cmp.Or(port.Name, fmt.Sprint(port.Number)), Scheme: schemeOf(port.Name, port.Number),
			}
		}
		all = append(all, p)
	}
	return all
}

// route returns the backend with the longest prefix of path, or else fallback.
func route(paths []networkingv1.HTTPIngressPath, path string, fallback *networkingv1.IngressBackend) *networkingv1.IngressBackend {
	backend, longest := fallback, -1
	for _, p := range paths {
		if strings.HasPrefix(path, p.Path) && len(p.Path) > longest {
			backend, longest = &p.Backend, len(p.Path)
		}
	}
	return backend
}

// workloadsBehind returns the workloads among the objects that a port leads to.
func workloadsBehind(p netprobe.Port, objects []Object) (found []Object) {
	i := slices.IndexFunc(objects, func(o Object) bool {
		return o.selector != nil && o.Namespace == p.Backend.Namespace && o.Name == p.Backend.Service
	})
	if i < 0 {
		return nil
	}
	selector := labels.SelectorFromValidatedSet(objects[i].selector)
	for _, o := range objects {
		if o.Namespace == p.Backend.Namespace && selector.Matches(labels.Set(o.podLabels)) {
			found = append(found, o)
		}
	}
	return found
}

// dropIdlePorts removes the ports that lead only to workloads which should have no pods.
func dropIdlePorts(objects []Object) {
	for i, o := range objects {
		objects[i].Ports = slices.DeleteFunc(o.Ports, func(p netprobe.Port) bool {
			behind := workloadsBehind(p, objects)
			if o.IsWorkload {
				behind = []Object{o}
			}
			return len(behind) > 0 && !slices.ContainsFunc(behind, func(w Object) bool { return w.Wanted > 0 })
		})
	}
}
