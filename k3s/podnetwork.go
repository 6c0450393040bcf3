package k3s

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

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
	// maxProbedPods limits the DNS pods that are probed directly.
	maxProbedPods = 3
)

// PodNetwork probes the network as this node's pods use it. A Node stays Ready even if its pods have no connectivity, and
// the host's own packets pass neither the bridge nor the FORWARD chain. The probe borrows the network namespace of a
// running pod, because a pod of Muster's own would take 10 MB on every node.
type PodNetwork struct {
	root      string
	clusterIP netip.Addr // of cluster DNS, while it answers
	lastGood  sandbox    // the pod that last got an answer
	selected  []sandbox  // the running pods, when NetworkPolicies were last found to select all of them
}

// Probe returns why pods on the node with this name cannot reach the Service of cluster DNS. It does not apply in a
// cluster without DNS or flannel, or if NetworkPolicies keep both the pods and the host from DNS.
func (p *PodNetwork) Probe(ctx context.Context, role Role, name string) (_ condition.Condition, applies bool) {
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
	if problem := checkIPForwarding(p.root); p.clusterIP.Is4() && !problem.IsZero() {
		return problem, true
	}
	server := netip.AddrPortFrom(p.clusterIP, 53)
	isAnswered, failure := p.queryFromPods(ctx, server)
	if !isAnswered && failure.IsZero() { // no pod can ask
		isAnswered = queryService(ctx, netprobe.Host, server) == nil
	}
	if isAnswered && failure.IsZero() {
		return condition.Condition{}, true
	}
	p.clusterIP = netip.Addr{}
	if problem, applies := diagnoseDNS(ctx, p.root, role, name, server); !applies || !problem.IsZero() {
		return problem, applies
	}
	if isAnswered { // DNS and the node work, so the pod that failed has broken its own network
		return condition.Condition{}, true
	}
	return failure, !failure.IsZero()
}

// findClusterDNS returns the address of the Service kube-dns, or the zero value if there is none.
func findClusterDNS(ctx context.Context, root string) (netip.Addr, error) {
	client, err := kubeapi.Open(root+upstream.KubeProxyKubeconfig, observeTimeout)
	if err != nil {
		return netip.Addr{}, err
	}
	defer client.Close()
	service, err := findService(ctx, client, "kube-system", "kube-dns")
	address, _ := netip.ParseAddr(service.Spec.ClusterIP)
	return address, err
}

// missingDNS returns the result for a cluster without a DNS Service. Only a server knows whether there should be one.
func missingDNS(root string) (_ condition.Condition, applies bool) {
	if !upstream.IsAddonEnabled(root, upstream.CoreDNS) {
		return condition.Condition{}, false
	}
	return condition.AddonUnhealthy.New("object", "Service kube-dns", "reason", "it does not exist"), true
}

// Namespaces returns the network namespaces of the running pods that use cluster DNS, except for the host's.
func (p LocalPods) Namespaces() (all []netprobe.Namespace) {
	for _, s := range p.sandboxes() {
		all = append(all, s.network)
	}
	return all
}

// sandbox is containerd's part of a running pod.
type sandbox struct {
	taskDir string
	network netprobe.Namespace
}

// sandboxes returns those of the running pods that use cluster DNS from a network namespace of their own.
func (p LocalPods) sandboxes() (all []sandbox) {
	host, _ := os.Readlink(p.root + string(netprobe.Host))
	files, _ := filepath.Glob(p.root + upstream.PodResolvConfs) // fails only for a malformed pattern
	for _, path := range files {
		taskDir := filepath.Join(p.root, upstream.ContainerdTaskDir, filepath.Base(filepath.Dir(path)))
		from := fmt.Sprintf("%s/proc/%d/ns/net", p.root, readProcInt(taskDir+"/init.pid"))
		if namespace, err := os.Readlink(from); err == nil && namespace != host && usesClusterDNS(path) {
			all = append(all, sandbox{taskDir, netprobe.Namespace(from)})
		}
	}
	return all
}

// usesClusterDNS reports whether a pod's resolv.conf searches the cluster's Services.
func usesClusterDNS(path string) bool {
	config, err := dns.ClientConfigFromFile(path) // the pod may have just exited
	return err == nil && slices.ContainsFunc(config.Search, func(domain string) bool { return strings.HasPrefix(domain, "svc.") })
}

// queryService sends [dnsQueries] queries to the Service of cluster DNS, and stops at the first error.
func queryService(ctx context.Context, from netprobe.Namespace, server netip.AddrPort) error {
	for range dnsQueries {
		if err := queryDNS(ctx, from, server); err != nil {
			return err
		}
	}
	return nil
}

// queryDNS accepts any response from a DNS server.
func queryDNS(ctx context.Context, from netprobe.Namespace, server netip.AddrPort) error {
	conn, err := from.Dial(ctx, "udp", server)
	if err != nil {
		return err
	}
	defer conn.Close()
	// The host does not know the cluster domain, and CoreDNS would forward another name over the uplink.
	name, _ := dns.ReverseAddr(server.Addr().String()) // the address is valid
	client := dns.Client{Timeout: dnsTimeout}
	question := new(dns.Msg).SetQuestion(name, dns.TypePTR)
	_, _, err = client.ExchangeWithConnContext(ctx, question, &dns.Conn{Conn: conn})
	if os.IsTimeout(err) { // the same socket reaches the same replica
		_, _, err = client.ExchangeWithConnContext(ctx, question, &dns.Conn{Conn: conn})
	}
	return err
}

// diagnoseDNS finds out why the host does not reach cluster DNS. It returns no condition if the host does, or may not.
func diagnoseDNS(
	ctx context.Context, root string, role Role, name string, server netip.AddrPort,
) (_ condition.Condition, applies bool) {
	pods, err := LocalPods{root: root}.Endpoints(ctx, netprobe.Backend{Namespace: "kube-system", Service: "kube-dns", Port: "53"})
	switch {
	case errors.Is(err, errNoService):
		return missingDNS(root)
	case err != nil:
		return condition.ClusterDNSUnreachable.New("server", server.Addr(), "error", firstLine(err.Error())), true
	case len(pods) == 0:
		return condition.ClusterDNSNotReady.New("service", "kube-system/kube-dns"), true
	}
	var silent, answering, unreachable []string
	isDNSAtFault := false
	pods = pods[:min(len(pods), maxProbedPods)]
	for i, probe := range probeReplicas(ctx, pods) {
		switch pod := pods[i]; {
		case errors.Is(probe.query, unix.ECONNREFUSED):
			return condition.Condition{}, true // a NetworkPolicy admits only pods
		case probe.query == nil:
			answering = append(answering, pod.Pod)
		default:
			silent = append(silent, pod.Pod)
			unreachable = append(unreachable, pod.Node)
			isDNSAtFault = isDNSAtFault || pod.Node == name || probe.acceptsTCP // flannel is not involved, or works
		}
	}
	if len(answering) == 0 {
		answering = []string{"none"}
	}
	switch {
	case isDNSAtFault:
		return condition.ClusterDNSUnresponsive.New("silent", silent, "answering", answering), true
	case len(silent) > 0:
		return condition.PodNetworkUnreachable.New(
			"name", unreachable[0], "unit", shortUnitName(role), "silent", silent, "answering", answering), true
	case queryDNS(ctx, netprobe.Host, server) == nil:
		return condition.Condition{}, true
	}
	return condition.KubeProxyRulesMissing.New(), true
}

// replicaProbe is how a DNS pod responded.
type replicaProbe struct {
	query      error
	acceptsTCP bool
}

// probeReplicas asks all pods at once, so that silent ones do not add up to the check's timeout.
func probeReplicas(ctx context.Context, pods []Endpoint) []replicaProbe {
	probes := make([]replicaProbe, len(pods))
	dialCtx, cancel := context.WithTimeout(ctx, 2*dnsTimeout)
	defer cancel()
	var probing sync.WaitGroup
	for i, pod := range pods {
		probing.Go(func() { probes[i].query = queryDNS(ctx, netprobe.Host, pod.Address) })
		probing.Go(func() {
			if conn, err := netprobe.Host.Dial(dialCtx, "tcp", pod.Address); err == nil {
				probes[i].acceptsTCP = true
				_ = conn.Close() // nothing was sent
			}
		})
	}
	probing.Wait()
	return probes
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
