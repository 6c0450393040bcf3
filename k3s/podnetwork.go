package k3s

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// podNetworkCheckInterval is the delay between pod network probes, each of which queries cluster DNS. It is longer
	// than Kubernetes needs to notice that the DNS pod's node is down.
	podNetworkCheckInterval = time.Minute
	// dnsTimeout limits one DNS query. A query is sent twice, in case a packet is lost.
	dnsTimeout = 2 * time.Second
	// maxProbedPods limits the DNS pods that are probed directly. Each can take twice dnsTimeout.
	maxProbedPods = 3
)

// podNetworkCheck probes the network as this node's pods use it. A Node stays Ready even if its pods have no
// connectivity.
type podNetworkCheck struct {
	root      string
	lastCheck time.Time // initially, when the Node became Ready
	// failedOnce means that the last DNS probe failed. One failure is tolerated: the DNS pod may be moving, or the
	// machine busy.
	failedOnce bool
	result     condition.Condition
}

// check returns the reason why pods on this node do not work. n is its Node object.
func (p *podNetworkCheck) check(ctx context.Context, role Role, n node, name string) condition.Condition {
	now := time.Now()
	if p.lastCheck.IsZero() {
		p.lastCheck = now // taints are removed, and DNS may start, only after the Node is Ready
	}
	if now.Sub(p.lastCheck) < podNetworkCheckInterval {
		return p.result
	}
	p.lastCheck = now
	p.result = condition.First(p.probe(ctx, role, name), n.checkTaints(name))
	return p.result
}

func (p *podNetworkCheck) probe(ctx context.Context, role Role, name string) condition.Condition {
	failedBefore := p.failedOnce
	p.failedOnce = false
	limit := checkKernelLimits(p.root, role)
	server, domain := podResolver(p.root)
	if _, err := os.Stat(p.root + upstream.FlannelConfig); err != nil || !server.IsValid() { // no flannel, or no pod uses cluster DNS
		return limit
	}
	if server.Is4() {
		limit = condition.First(checkIPForwarding(p.root), limit)
	}
	if !limit.IsZero() || probeDNS(ctx, netip.AddrPortFrom(server, 53), domain) == nil {
		return limit
	}
	if p.failedOnce = true; !failedBefore {
		return condition.Condition{}
	}
	return diagnoseDNS(ctx, p.root, role, name, server, domain)
}

// podResolver returns the DNS server that Kubernetes configures for local pods, and the cluster domain. The address is
// invalid if no pod has both.
func podResolver(root string) (server netip.Addr, domain string) {
	files, _ := filepath.Glob(root + upstream.PodResolvConfs) // fails only for a malformed pattern
	for _, path := range files {
		text, _ := os.ReadFile(path) // the pod may have just exited
		server, domain = netip.Addr{}, ""
		for line := range strings.Lines(string(text)) {
			for i, word := range strings.Fields(line) {
				after, found := strings.CutPrefix(word, "svc.")
				switch {
				case i > 0 && found && strings.HasPrefix(line, "search"):
					domain = after
				case i > 0 && !server.IsValid() && strings.HasPrefix(line, "nameserver"):
					server, _ = netip.ParseAddr(word)
				}
			}
		}
		if server.IsValid() && domain != "" { // otherwise the pod uses the host's resolver
			return server, domain
		}
	}
	return netip.Addr{}, ""
}

// probeDNS queries a cluster DNS server for the name of the Kubernetes Service. Any response is a success: the probe
// tests connectivity, and a replacement for CoreDNS may not know the name.
func probeDNS(ctx context.Context, server netip.AddrPort, domain string) (err error) {
	client := dns.Client{Timeout: dnsTimeout}
	question := new(dns.Msg).SetQuestion("kubernetes.default.svc."+dns.Fqdn(domain), dns.TypeA)
	for range 2 {
		_, _, err = client.ExchangeContext(ctx, question, server.String())
		if err == nil || errors.Is(err, unix.ECONNREFUSED) {
			break
		}
	}
	return err
}

// diagnoseDNS finds out why pods on this node do not reach cluster DNS. A cluster without DNS is not a problem.
func diagnoseDNS(
	ctx context.Context, root string, role Role, name string, server netip.Addr, domain string,
) condition.Condition {
	client, err := kubeapi.Open(root+upstream.KubeProxyKubeconfig, observeTimeout)
	if err != nil {
		return condition.ClusterDNSUnreachable.New("server", server, "error", err)
	}
	defer client.Close()
	service, pods, err := serviceBackends(ctx, client, server)
	switch {
	case err != nil:
		return condition.ClusterDNSUnreachable.New("server", server, "error", firstLine(err.Error()))
	case service == "":
		return condition.Condition{}
	case len(pods) == 0:
		return condition.ClusterDNSNotReady.New("service", service)
	}
	for _, pod := range pods[:min(len(pods), maxProbedPods)] {
		switch err := probeDNS(ctx, pod.addr, domain); {
		case errors.Is(err, unix.ECONNREFUSED):
			return condition.Condition{} // a NetworkPolicy admits only pods
		case err != nil && pod.node == name:
			return condition.ClusterDNSUnresponsive.New("server", server)
		case err != nil:
			return condition.PodNetworkUnreachable.New("name", pod.node, "unit", shortUnitName(role))
		}
	}
	if probeDNS(ctx, netip.AddrPortFrom(server, 53), domain) == nil {
		return condition.Condition{} // it was busy
	}
	return condition.KubeProxyRulesMissing.New("unit", shortUnitName(role))
}

// backend is a pod endpoint of a Service.
type backend struct {
	addr netip.AddrPort
	node string
}

// serviceBackends returns the Service with this cluster IP ("" if there is none) and its ready endpoints.
func serviceBackends(ctx context.Context, c *kubeapi.Client, address netip.Addr) (service string, pods []backend, err error) {
	var services corev1.ServiceList
	by := url.Values{"fieldSelector": {"spec.clusterIP=" + address.String()}}
	if err := c.GetJSON(ctx, "/api/v1/services?"+by.Encode(), &services); err != nil || len(services.Items) == 0 {
		return "", nil, err
	}
	found := services.Items[0]
	var slices discoveryv1.EndpointSliceList
	by = url.Values{"labelSelector": {discoveryv1.LabelServiceName + "=" + found.Name}}
	path := "/apis/discovery.k8s.io/v1/namespaces/" + url.PathEscape(found.Namespace) + "/endpointslices?" + by.Encode()
	if err := c.GetJSON(ctx, path, &slices); err != nil {
		return "", nil, err
	}
	for _, slice := range slices.Items {
		port := uint16(53)
		for _, p := range slice.Ports {
			if ptr.Deref(p.Protocol, "") == corev1.ProtocolUDP {
				port = uint16(ptr.Deref(p.Port, 0))
			}
		}
		for _, e := range slice.Endpoints {
			nodeName := firstLine(ptr.Deref(e.NodeName, ""))
			for _, text := range e.Addresses {
				if at, err := netip.ParseAddr(text); err == nil && ptr.Deref(e.Conditions.Ready, true) {
					pods = append(pods, backend{netip.AddrPortFrom(at, port), cmp.Or(nodeName, at.String())})
				}
			}
		}
	}
	return found.Namespace + "/" + found.Name, pods, nil
}

// readProcInt returns the integer in a /proc file, or -1 if it cannot be read.
func readProcInt(path string) int {
	text, err := os.ReadFile(path)
	if err != nil {
		return -1
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return -1
	}
	return n
}
