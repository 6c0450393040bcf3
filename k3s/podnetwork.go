package k3s

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// dnsTimeout limits one DNS query. A query is sent twice, in case a packet is lost.
	dnsTimeout = time.Second
	// dnsQueries is how many queries must succeed. Each may go to another replica, and so cross to another node.
	dnsQueries = 4
	// maxProbedPods limits the pods from which a probe is tried, and the DNS pods that are probed directly.
	maxProbedPods = 3
)

// PodNetwork probes the network as this node's pods use it. A Node stays Ready even if its pods have no connectivity,
// and the host's own packets pass neither the bridge nor the FORWARD chain. The probes borrow the network namespaces of
// running pods, because a pod of Muster's own would take 10 MB on every node.
type PodNetwork struct {
	root string
	// Only Probe uses these fields.
	lastGood  netprobe.Namespace
	clusterIP netip.Addr // of cluster DNS, while it answers the host
}

// resolver is a client of cluster DNS.
type resolver struct {
	from   netprobe.Namespace
	server netip.AddrPort
	// domain is the cluster's, or "" on the host, which then accepts any response.
	domain string
}

// Namespaces returns the network namespaces of the running pods that use cluster DNS.
func (p LocalPods) Namespaces() (all []netprobe.Namespace) {
	for _, r := range podResolvers(p.root) {
		all = append(all, r.from)
	}
	return all
}

// Probe returns why pods on the node with this name cannot reach a Service by its name. It does not apply in a cluster
// without DNS, or on a node that has neither pods nor flannel.
func (p *PodNetwork) Probe(ctx context.Context, role Role, name string) (problem condition.Condition, applies bool) {
	pods := podResolvers(p.root)
	if len(pods) == 0 {
		return p.probeFromHost(ctx, role, name)
	}
	if pods[0].server.Addr().Is4() && exists(p.root+upstream.FlannelConfig) {
		problem = checkIPForwarding(p.root)
	}
	if !problem.IsZero() {
		return problem, true
	}
	// One pod is enough, because a NetworkPolicy may isolate the others.
	rand.Shuffle(len(pods), func(i, j int) { pods[i], pods[j] = pods[j], pods[i] })
	first := max(0, slices.IndexFunc(pods, func(r resolver) bool { return r.from == p.lastGood }))
	var err error
	for i := range min(len(pods), maxProbedPods) {
		pod := pods[(first+i)%len(pods)]
		if err = pod.probe(ctx); err == nil {
			p.lastGood = pod.from
			return condition.Condition{}, true
		}
	}
	problem, applies = diagnoseDNS(ctx, p.root, role, name, pods[first].server)
	return condition.First(problem, condition.ServiceUnreachable.New("service", "cluster DNS", "error", err)), applies
}

// probeFromHost tests kube-proxy and flannel's routes on a node without pods, such as one that was drained.
func (p *PodNetwork) probeFromHost(ctx context.Context, role Role, name string) (_ condition.Condition, applies bool) {
	if !exists(p.root + upstream.FlannelConfig) { // another network may keep the host from pods
		return condition.Condition{}, false
	}
	if !p.clusterIP.IsValid() {
		var err error
		if p.clusterIP, err = findClusterDNS(ctx, p.root); err != nil {
			return condition.K3sStatusUnknown.New("error", firstLine(err.Error())), true
		}
	}
	if !p.clusterIP.IsValid() {
		return missingDNS(p.root)
	}
	server := netip.AddrPortFrom(p.clusterIP, 53)
	if (resolver{from: netprobe.Host, server: server}).probe(ctx) == nil {
		return condition.Condition{}, true
	}
	p.clusterIP = netip.Addr{}
	problem, applies := diagnoseDNS(ctx, p.root, role, name, server)
	return problem, applies && !problem.IsZero()
}

// findClusterDNS returns the address of the Service kube-dns, or the zero value if there is none.
func findClusterDNS(ctx context.Context, root string) (netip.Addr, error) {
	client, err := kubeapi.Open(root+upstream.KubeProxyKubeconfig, observeTimeout)
	if err != nil {
		return netip.Addr{}, err
	}
	defer client.Close()
	var services corev1.ServiceList // kube-proxy may only list them
	err = client.GetJSON(ctx, "/api/v1/namespaces/kube-system/services?fieldSelector=metadata.name%3Dkube-dns", &services)
	if err != nil || len(services.Items) == 0 {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(services.Items[0].Spec.ClusterIP)
}

// missingDNS returns the result for a cluster without a DNS Service. Only a server knows whether there should be one.
func missingDNS(root string) (_ condition.Condition, applies bool) {
	if !upstream.IsAddonEnabled(root, upstream.CoreDNS) {
		return condition.Condition{}, false
	}
	return condition.AddonUnhealthy.New("object", "Service kube-dns", "reason", "it does not exist"), true
}

// podResolvers returns the running pods that use cluster DNS from a network namespace of their own. That leaves out
// CoreDNS, whose queries to itself would succeed on a broken network.
func podResolvers(root string) (all []resolver) {
	host, _ := os.Readlink(root + string(netprobe.Host))
	files, _ := filepath.Glob(root + upstream.PodResolvConfs) // fails only for a malformed pattern
	for _, path := range files {
		sandbox := filepath.Base(filepath.Dir(path))
		pid := readProcInt(filepath.Join(root, upstream.ContainerdTaskDir, sandbox, "init.pid"))
		from := fmt.Sprintf("%s/proc/%d/ns/net", root, pid)
		if namespace, err := os.Readlink(from); err != nil || namespace == host {
			continue
		}
		if server, domain := readResolvConf(path); server.IsValid() && domain != "" {
			all = append(all, resolver{netprobe.Namespace(from), netip.AddrPortFrom(server, 53), domain})
		}
	}
	return all
}

// readResolvConf returns a pod's first DNS server, and the cluster domain if it searches that.
func readResolvConf(path string) (server netip.Addr, domain string) {
	config, err := dns.ClientConfigFromFile(path)
	if err != nil || len(config.Servers) == 0 { // the pod may have just exited
		return netip.Addr{}, ""
	}
	server, _ = netip.ParseAddr(config.Servers[0])
	for _, search := range config.Search {
		if after, found := strings.CutPrefix(search, "svc."); found {
			domain = after
		}
	}
	return server, domain
}

// probe resolves the name of a Service through the Service of cluster DNS, which takes the path of any call between pods.
func (r resolver) probe(ctx context.Context) error {
	for range dnsQueries {
		if err := r.query(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r resolver) query(ctx context.Context) error {
	conn, err := r.from.Dial(ctx, "udp", r.server)
	if err != nil {
		return err
	}
	defer conn.Close()
	// The host does not know the cluster domain, and CoreDNS would forward another name over the uplink.
	name, _ := dns.ReverseAddr(r.server.Addr().String()) // the address is valid
	kind := dns.TypePTR
	if r.domain != "" {
		name = "kubernetes.default.svc." + dns.Fqdn(r.domain)
		kind = dns.TypeA
	}
	client := dns.Client{Timeout: dnsTimeout}
	question := new(dns.Msg).SetQuestion(name, kind)
	answer, _, err := client.ExchangeWithConnContext(ctx, question, &dns.Conn{Conn: conn})
	if os.IsTimeout(err) { // the same socket reaches the same replica
		answer, _, err = client.ExchangeWithConnContext(ctx, question, &dns.Conn{Conn: conn})
	}
	if err == nil && r.domain != "" && answer.Rcode != dns.RcodeSuccess {
		return fmt.Errorf("%s responds with %s for %s", r.server.Addr(), dns.RcodeToString[answer.Rcode], r.domain)
	}
	return err
}

// diagnoseDNS finds out why the host does not reach cluster DNS. It returns no condition if the host does, or may not.
func diagnoseDNS(
	ctx context.Context, root string, role Role, name string, server netip.AddrPort,
) (_ condition.Condition, applies bool) {
	client, err := kubeapi.Open(root+upstream.KubeProxyKubeconfig, observeTimeout)
	if err != nil {
		return condition.ClusterDNSUnreachable.New("server", server.Addr(), "error", err), true
	}
	defer client.Close()
	service, pods, err := serviceBackends(ctx, client, server.Addr())
	switch {
	case err != nil:
		return condition.ClusterDNSUnreachable.New("server", server.Addr(), "error", firstLine(err.Error())), true
	case service == "":
		return missingDNS(root)
	case len(pods) == 0:
		return condition.ClusterDNSNotReady.New("service", service), true
	}
	for _, pod := range pods[:min(len(pods), maxProbedPods)] {
		switch err := (resolver{from: netprobe.Host, server: pod.addr}).query(ctx); {
		case errors.Is(err, unix.ECONNREFUSED):
			return condition.Condition{}, true // a NetworkPolicy admits only pods
		case err != nil && pod.node == name:
			return condition.ClusterDNSUnresponsive.New("server", server.Addr()), true
		case err != nil:
			return condition.PodNetworkUnreachable.New("name", pod.node, "unit", shortUnitName(role)), true
		}
	}
	if (resolver{from: netprobe.Host, server: server}).query(ctx) == nil {
		return condition.Condition{}, true
	}
	return condition.KubeProxyRulesMissing.New("unit", shortUnitName(role)), true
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
	var endpoints discoveryv1.EndpointSliceList
	by = url.Values{"labelSelector": {discoveryv1.LabelServiceName + "=" + found.Name}}
	path := "/apis/discovery.k8s.io/v1/namespaces/" + url.PathEscape(found.Namespace) + "/endpointslices?" + by.Encode()
	if err := c.GetJSON(ctx, path, &endpoints); err != nil {
		return "", nil, err
	}
	for _, slice := range endpoints.Items {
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
