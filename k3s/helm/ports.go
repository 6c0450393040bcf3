package helm

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/internal/netprobe"
)

const kindIngress = "Ingress.networking.k8s.io"

// as converts an object of a built-in kind. The API server has validated it.
func as[T any](o object) (typed T) {
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, &typed)
	return typed
}

// ports returns the TCP ports of a Service or an Ingress, or the host ports of a workload.
func (o liveObject) ports() (all []netprobe.Port) {
	switch {
	case o.whole.groupKind() == kindService:
		all = servicePorts(as[corev1.Service](o.whole).Spec)
	case o.whole.groupKind() == kindIngress:
		all = ingressPorts(as[networkingv1.Ingress](o.whole).Spec)
	case o.whole.isWorkload():
		for _, container := range o.Spec.Template.Spec.Containers {
			for _, p := range container.Ports {
				if p.HostPort != 0 && p.HostIP == "" && p.Protocol == corev1.ProtocolTCP {
					all = append(all, netprobe.Port{Number: uint16(p.HostPort), Scheme: schemeOf(p.Name, p.HostPort)})
				}
			}
		}
	}
	for i := range all {
		all[i].Name = o.whole.GetKind() + " " + o.Metadata.Namespace + "/" + o.Metadata.Name
	}
	return all
}

func servicePorts(spec corev1.ServiceSpec) (all []netprobe.Port) {
	clusterIP, err := netip.ParseAddr(spec.ClusterIP)
	if err != nil { // it is headless, or an external name
		return nil
	}
	for _, p := range spec.Ports {
		if p.Protocol != corev1.ProtocolTCP {
			continue
		}
		scheme := schemeOf(ptr.Deref(p.AppProtocol, p.Name), p.Port)
		all = append(all, netprobe.Port{ClusterIP: clusterIP, Number: uint16(p.Port), Scheme: scheme})
		switch {
		case spec.Type == corev1.ServiceTypeNodePort:
			all = append(all, netprobe.Port{Number: uint16(p.NodePort), Scheme: scheme})
		case spec.Type == corev1.ServiceTypeLoadBalancer && len(spec.LoadBalancerSourceRanges) == 0:
			all = append(all, netprobe.Port{Number: uint16(p.Port), Scheme: scheme})
		}
	}
	return all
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

// ingressPorts returns a request for the first path of each host.
func ingressPorts(spec networkingv1.IngressSpec) (all []netprobe.Port) {
	rules := spec.Rules
	if len(rules) == 0 { // it has a default backend
		rules = []networkingv1.IngressRule{{}}
	}
	for _, rule := range rules {
		p := netprobe.Port{Number: 80, Scheme: "http"}
		coversHost := func(t networkingv1.IngressTLS) bool { return len(t.Hosts) == 0 || slices.Contains(t.Hosts, rule.Host) }
		if slices.ContainsFunc(spec.TLS, coversHost) {
			p = netprobe.Port{Number: 443, Scheme: "https"}
		}
		p.Host = strings.Replace(rule.Host, "*", "muster-probe", 1)
		if rule.HTTP != nil && len(rule.HTTP.Paths) > 0 {
			p.Path = rule.HTTP.Paths[0].Path
		}
		all = append(all, p)
	}
	return all
}

// markIdle sets [Object.IsIdle]. An Ingress is idle with any workload of its chart, whichever it leads to.
func markIdle(declared []object, states []Object) {
	manifestOf := func(state Object) object {
		return declared[slices.IndexFunc(declared, func(o object) bool {
			return o.GetKind() == state.Kind && o.GetNamespace() == state.Namespace && o.GetName() == state.Name
		})]
	}
	for i, workload := range states {
		if !workload.IsWorkload || workload.Wanted > 0 {
			continue
		}
		states[i].IsIdle = true
		podLabels, _, _ := unstructured.NestedStringMap(manifestOf(workload).Object, "spec", "template", "metadata", "labels")
		for j, state := range states {
			switch o := manifestOf(state); o.groupKind() {
			case kindIngress:
				states[j].IsIdle = true
			case kindService:
				selector := labels.SelectorFromValidatedSet(as[corev1.Service](o).Spec.Selector)
				states[j].IsIdle = state.IsIdle || selector.Matches(labels.Set(podLabels))
			}
		}
	}
}
