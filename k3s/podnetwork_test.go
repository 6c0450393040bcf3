package k3s

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/k3s/upstream"
)

const podConf = "search default.svc.site.lan svc.site.lan site.lan\nnameserver 10.43.0.10\noptions ndots:5\n"

// resolvConfPath returns the path of a pod's resolv.conf.
func resolvConfPath(name string) string {
	return strings.Replace(upstream.PodResolvConfs, "*", name, 1)
}

func TestPodResolver_UsesPodWithClusterDNS(t *testing.T) {
	m := newMachine(t)
	server, _ := podResolver(m.root)
	require.False(t, server.IsValid())
	m.write(resolvConfPath("a"), "search lan\nnameserver 192.168.1.1\n") // dnsPolicy: Default
	server, _ = podResolver(m.root)
	require.False(t, server.IsValid())
	m.write(resolvConfPath("b"), podConf)
	server, domain := podResolver(m.root)
	require.Equal(t, netip.MustParseAddr("10.43.0.10"), server)
	require.Equal(t, "site.lan", domain)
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
	service := `{"items": [{"metadata": {"name": "kube-dns", "namespace": "kube-system"}}]}`
	slice := func(at netip.AddrPort, ready bool) string {
		return fmt.Sprintf(`{"items": [{"ports": [{"port": 1, "protocol": "TCP"}, {"port": %d, "protocol": "UDP"}], "endpoints": [
			{"addresses": [%q], "nodeName": "kiosk-2", "conditions": {"ready": %t}}]}]}`, at.Port(), at.Addr(), ready)
	}
	answers, silent := startDNSServer(t, 512), startDNSServer(t, 1)
	closed, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	refuses := netip.MustParseAddrPort(closed.LocalAddr().String())
	require.NoError(t, closed.Close())
	server := netip.MustParseAddr("127.0.0.77") // unused address
	local := strings.Replace(slice(silent, true), "kiosk-2", "kiosk-1", 1)
	for name, c := range map[string]struct {
		service, slices string
		want            condition.Condition
	}{
		"CoreDNS is disabled": {service: `{"items": []}`},
		"CoreDNS does not run": {
			service, slice(answers, false), condition.ClusterDNSNotReady.New("service", "kube-system/kube-dns"),
		},
		"Services lead nowhere": {service, slice(answers, true), condition.KubeProxyRulesMissing.New("unit", "k3s-agent")},
		"other pods are not there": {
			service, slice(silent, true), condition.PodNetworkUnreachable.New("name", "kiosk-2", "unit", "k3s-agent"),
		},
		"the pod here is silent": {service, local, condition.ClusterDNSUnresponsive.New("server", server)},
		"only pods may connect":  {service: service, slices: slice(refuses, true)},
		"nonsense": {
			"[", "", condition.ClusterDNSUnreachable.New("server", server, "error",
				"read /api/v1/services?fieldSelector=spec.clusterIP%3D127.0.0.77: unexpected end of JSON input"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			mux := http.NewServeMux()
			mux.HandleFunc("/api/v1/services", func(w http.ResponseWriter, r *http.Request) {
				require.Equal(t, "spec.clusterIP=127.0.0.77", r.URL.Query().Get("fieldSelector"))
				serve(c.service)(w, r)
			})
			mux.HandleFunc("/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices", serve(c.slices))
			api := httptest.NewTLSServer(mux)
			defer api.Close()
			m := newMachine(t)
			m.write(upstream.KubeProxyKubeconfig, string(kubeapitest.Kubeconfig(t, api, testServerToken)))
			require.Equal(t, c.want, diagnoseDNS(t.Context(), m.root, Agent, "kiosk-1", server, "cluster.local"))
		})
	}
	noKubeconfig := diagnoseDNS(t.Context(), t.TempDir(), Agent, "kiosk-1", server, "a")
	require.Equal(t, condition.ClusterDNSUnreachable, noKubeconfig.Code)
	require.Equal(t, "127.0.0.77", noKubeconfig.Args["server"])
}

func TestPodNetworkCheck_ProbesOncePerInterval(t *testing.T) {
	m := newMachine(t)
	o := podNetworkCheck{root: m.root}
	check := func(later time.Duration) condition.Condition {
		o.lastCheck = o.lastCheck.Add(-later)
		return o.check(t.Context(), Agent, node{}, "n1")
	}
	const forwards = "/proc/sys/net/ipv4/ip_forward"
	m.write(forwards, "0\n")
	require.Empty(t, o.check(t.Context(), Agent, node{}, "n1"), "what starts after the node has time to")
	require.Empty(t, check(podNetworkCheckInterval/2))
	require.Empty(t, check(podNetworkCheckInterval/2), "there are no pods")

	m.write(resolvConfPath("a"), strings.Replace(podConf, "10.43.0.10", "127.0.0.77", 1))
	require.Empty(t, check(podNetworkCheckInterval/2))
	require.Empty(t, check(podNetworkCheckInterval/2), "another network than flannel may keep machines from pods")
	m.write(upstream.FlannelConfig, "{}")
	require.Equal(t, condition.IPForwardingDisabled, check(podNetworkCheckInterval).Code)
	m.write(forwards, "1\n")
	require.Empty(t, check(podNetworkCheckInterval), "nobody answers there, and the name server may just move")
	for range 2 {
		require.Equal(t, condition.ClusterDNSUnreachable, check(podNetworkCheckInterval).Code)
	}
	require.NoError(t, os.RemoveAll(filepath.Dir(m.path(resolvConfPath("a")))))
	require.Empty(t, check(podNetworkCheckInterval))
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
