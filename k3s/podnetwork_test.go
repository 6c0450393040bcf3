package k3s

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/k3s/upstream"
)

const podConf = "search default.svc.site.lan svc.site.lan site.lan\nnameserver 10.43.0.10\noptions ndots:5\n"

// resolvConfPath returns the path of a pod's resolv.conf.
func resolvConfPath(name string) string {
	return strings.Replace(upstream.PodResolvConfs, "*", name, 1)
}

// startPod adds the files of a running sandbox, whose first process is in the given network namespace.
func startPod(t *testing.T, m *machine, pid, namespace, resolvConf string) {
	m.write(resolvConfPath(pid), resolvConf)
	m.write(upstream.ContainerdTaskDir+"/"+pid+"/init.pid", pid)
	linkNamespace(t, m, pid, namespace)
}

func linkNamespace(t *testing.T, m *machine, pid, namespace string) {
	require.NoError(t, os.MkdirAll(m.path("/proc/"+pid+"/ns"), 0o700))
	require.NoError(t, os.Symlink(namespace, m.path("/proc/"+pid+"/ns/net")))
}

func TestLocalPods_NamespacesAreThoseWithClusterDNS(t *testing.T) {
	m := newMachine(t)
	linkNamespace(t, m, "self", "net:[1]")
	startPod(t, m, "10", "net:[2]", "search lan\nnameserver 192.168.1.1\n") // dnsPolicy: Default
	startPod(t, m, "11", "net:[1]", podConf)                                // hostNetwork
	m.write(resolvConfPath("12"), podConf)                                  // from before the boot
	pods := LocalPods{root: m.root}
	require.Empty(t, pods.Namespaces())
	startPod(t, m, "13", "net:[3]", podConf)
	require.Equal(t, []netprobe.Namespace{netprobe.Namespace(m.path("/proc/13/ns/net"))}, pods.Namespaces())
}

// startDNSServer echoes the first bytes of each query until the test ends. A complete echo is a valid response.
func startDNSServer(t *testing.T, bytes int) netip.AddrPort {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		b := make([]byte, 512)
		for {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = c.WriteTo(b[:min(n, bytes)], from)
		}
	}()
	t.Cleanup(func() {
		require.NoError(t, c.Close())
		<-done
	})
	return netip.MustParseAddrPort(c.LocalAddr().String())
}

func TestDiagnoseDNS_IdentifiesCause(t *testing.T) {
	service := `{"items": [{"spec": {"ports": [{"name": "dns", "port": 53}]}}]}`
	slice := func(at netip.AddrPort, ready bool) string {
		return fmt.Sprintf(`{"items": [{"ports": [{"port": 1, "protocol": "TCP"}, {"port": %d, "name": "dns"}], "endpoints": [
			{"addresses": [%q], "nodeName": "kiosk-2", "conditions": {"ready": %t}}]}]}`, at.Port(), at.Addr(), ready)
	}
	answers, silent := startDNSServer(t, 512), startDNSServer(t, 1)
	closed, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	refuses := netip.MustParseAddrPort(closed.LocalAddr().String())
	require.NoError(t, closed.Close())
	server := netip.MustParseAddr("127.0.0.77") // unused address
	hung := startDNSServer(t, 1)
	listener, err := net.Listen("tcp", hung.String())
	require.NoError(t, err)
	defer listener.Close()
	unresponsive := condition.ClusterDNSUnresponsive.New("silent", "127.0.0.1", "answering", "none")
	local := strings.Replace(slice(silent, true), "kiosk-2", "kiosk-1", 1)
	for name, c := range map[string]struct {
		service, slices string
		want            condition.Condition
	}{
		"CoreDNS is disabled": {service: `{"items": []}`},
		"CoreDNS does not run": {
			service, slice(answers, false), condition.ClusterDNSNotReady.New("service", "kube-system/kube-dns"),
		},
		"Services lead nowhere": {service, slice(answers, true), condition.KubeProxyRulesMissing.New()},
		"other pods are not there": {
			service, slice(silent, true),
			condition.PodNetworkUnreachable.New("name", "kiosk-2", "unit", "k3s-agent", "silent", "127.0.0.1", "answering", "none"),
		},
		"the pod here is silent":   {service, local, unresponsive},
		"a silent pod accepts TCP": {service, slice(hung, true), unresponsive},
		"only pods may connect":    {service: service, slices: slice(refuses, true)},
		"nonsense": {
			"[", "", condition.ClusterDNSUnreachable.New("server", server, "error",
				"read /api/v1/namespaces/kube-system/services: the response is not a list"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			mux := http.NewServeMux()
			mux.HandleFunc("/api/v1/namespaces/kube-system/services", func(w http.ResponseWriter, r *http.Request) {
				require.Equal(t, "metadata.name=kube-dns", r.URL.Query().Get("fieldSelector"))
				serve(c.service)(w, r)
			})
			mux.HandleFunc("/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices", serve(c.slices))
			api := httptest.NewTLSServer(mux)
			defer api.Close()
			m := newMachine(t)
			m.write(upstream.KubeProxyKubeconfig, string(kubeapitest.Kubeconfig(t, api, testServerToken)))
			problem, applies := diagnoseDNS(t.Context(), m.root, Agent, "kiosk-1", netip.AddrPortFrom(server, 53))
			require.Equal(t, c.want, problem)
			require.Equal(t, name != "CoreDNS is disabled", applies)
		})
	}
	noKubeconfig, _ := diagnoseDNS(t.Context(), t.TempDir(), Agent, "kiosk-1", netip.AddrPortFrom(server, 53))
	require.Equal(t, condition.ClusterDNSUnreachable, noKubeconfig.Code)
	require.Equal(t, "127.0.0.77", noKubeconfig.Args["server"])
}

func TestPodNetwork_PassesOnlyWithAnAnswer(t *testing.T) {
	m := newMachine(t)
	startPod(t, m, "10", "net:[2]", podConf) // it reaches nothing, as under a NetworkPolicy
	network := PodNetwork{root: m.root}
	_, applies := network.Probe(t.Context(), Agent, "n1")
	require.False(t, applies, "another network than flannel may keep machines from pods")
	probe := func() condition.Code {
		problem, applies := network.Probe(t.Context(), Agent, "n1")
		require.True(t, applies)
		return problem.Code
	}
	m.write(upstream.FlannelConfig, "{}")
	require.Equal(t, condition.K3sStatusUnknown, probe())
	probeDNS := func() condition.Code {
		network.clusterIP = netip.MustParseAddr("127.0.0.77") // unused address
		return probe()
	}
	require.Equal(t, condition.ClusterDNSUnreachable, probeDNS())
	m.write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0\n")
	require.Equal(t, condition.ServiceUnreachable, probeDNS())
	m.write("/proc/sys/net/ipv4/ip_forward", "0\n")
	require.Equal(t, condition.IPForwardingDisabled, probeDNS())
}

func TestMissingDNS_FailsUnlessCoreDNSIsDisabled(t *testing.T) {
	m := newMachine(t)
	const manifest = upstream.DataDir + "/server/manifests/coredns.yaml"
	m.write(manifest, "")
	problem, _ := missingDNS(m.root)
	require.Equal(t, condition.AddonUnhealthy, problem.Code)
	m.write(manifest+".skip", "")
	_, applies := missingDNS(m.root)
	require.False(t, applies)
}

func TestCheckKernelLimits_ReportsFullConntrackTable(t *testing.T) {
	m := newMachine(t)
	require.Empty(t, checkKernelLimits(m.root, Agent))
	m.write("/proc/sys/net/netfilter/nf_conntrack_max", "1000\n")
	m.write("/proc/sys/net/netfilter/nf_conntrack_count", "900\n")
	require.Empty(t, checkKernelLimits(m.root, Agent))
	m.write("/proc/sys/net/netfilter/nf_conntrack_count", "960\n")
	require.Equal(t, condition.ConntrackTableFull.New("limit", 1000, "recommended", 4000, "args_key", "k3s-agent.args"),
		checkKernelLimits(m.root, Agent))
}

// The test reruns itself as root in a user namespace with an inotify limit of zero.
func TestCheckInotifyLimits_ReportsExhaustedLimit(t *testing.T) {
	const inside = "MUSTER_TEST_LIMIT"
	if limit := os.Getenv(inside); limit != "" {
		require.NoError(t, os.WriteFile("/proc/sys/user/max_inotify_"+limit, []byte("0"), 0))
		require.Equal(t, "fs.inotify.max_user_"+limit, checkInotifyLimits().Args["sysctl"])
		return
	}
	systemtest.Needs(t, "root")
	require.Empty(t, checkInotifyLimits())
	for _, limit := range []string{"instances", "watches"} {
		again := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		again.Env = append(os.Environ(), inside+"="+limit)
		again.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER,
			UidMappings: []syscall.SysProcIDMap{{Size: 1}}, GidMappings: []syscall.SysProcIDMap{{Size: 1}},
		}
		out, err := again.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
}
