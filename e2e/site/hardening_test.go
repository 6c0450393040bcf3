package site

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/nftables"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// hostPortServer violates the baseline Pod Security Standard.
const hostPortServer = `apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: busybox:1.37
          command: [httpd, -f, -p, "8080"]
          ports: [{containerPort: 8080, hostPort: 8081}]
`

const exemptNamespace = `apiVersion: v1
kind: Namespace
metadata: {name: exempt, labels: {pod-security.kubernetes.io/enforce: privileged}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.43.0.50, selector: {app: web}, ports: [{port: 8080, nodePort: 30080}]}
`

// The switch is a hostile host on the LAN, and the nodes' router.
func TestLongHardening_ConfinesLANAndPods(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	busybox, err := layout.Write(filepath.Join(dir, "busybox"), empty.Index)
	require.NoError(t, err)
	require.NoError(t, busybox.AppendImage(busyboxImage(t)))
	pack := func(version, shop string) string {
		return packBundle(t, dir, version, map[string]string{
			"shop/all.yaml": shop, "exempt/all.yaml": exemptNamespace + "---\n" + hostPortServer,
			"bundle.yaml": "version: " + version + `
charts:
  - {name: exempt, namespace: exempt, manifests: exempt}
  - {name: shop, namespace: shop, manifests: shop}
images: [{name: "busybox:1.37", from: "ocifile:busybox"}]
`,
		})
	}
	config := newConfig(t)
	config.MinimumNodes, config.KubeVIP = 2, map[string]any{"eip": labVIP}
	config.PrivateAPI = true
	config.DNS = true
	config.K3s = map[string]any{"pod_security": "baseline"}
	config.Extra = map[string]any{"upgrade": map[string]any{"release": pack("v1", storefront)}}
	s := startTwoMasters(t, 2, config, withAddons(t), withHelm(t), withDir(dir))
	s.waitApplication("n1", "v1")
	s.waitPodConnectivity()

	t.Log("what is published answers on the LAN")
	for _, host := range []string{s.lanAddress("n1"), s.lanAddress("n2"), labVIP} {
		for _, request := range []string{
			"--fail -H Host:shop.example %s", "--fail %s:8080", "%s:8081", "%s:30080",
		} {
			command := "curl --silent --show-error --noproxy * --max-time 5 " + fmt.Sprintf(request, host)
			s.eventually(readyTimeout, command, func() error {
				_, err := s.Exec(t.Context(), lab.Switch, strings.Fields(command)...)
				return err
			})
		}
	}
	s.assertPrivateAPI()
	s.assertPodSecurity()
	s.assertFirewall()

	t.Log("a release says why its pods are refused")
	s.waitReady(readyTimeout)
	s.run("n1", "muster", "rollout", "start", pack("v2", storefront+"---\n"+strings.ReplaceAll(hostPortServer, "8081", "8082")))
	t.Log(s.waitWhy(readyTimeout, "n1", "PodSecurity", "hostPort"))
}

func (s *testSite) lanAddress(name string) string {
	address, err := s.NodeAddr(name)
	require.NoError(s.t, err)
	return address.String()
}

func (s *testSite) assertPrivateAPI() {
	s.t.Log("the API is closed to the LAN, but not to the nodes")
	lan, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	_, err = dialFrom(lan)(s.t.Context(), "tcp", labVIP+":6443")
	assert.ErrorIs(s.t, err, unix.ECONNREFUSED)
	for name := range s.rows() {
		s.run(name, "sh", "-ec", "umask 077; muster kubeconfig >/run/kubeconfig; k3s kubectl --kubeconfig /run/kubeconfig get nodes")
	}
}

func (s *testSite) assertPodSecurity() {
	s.t.Log("pods are confined, but a node can still be debugged")
	for name, row := range s.rows() {
		debug := "debug node/" + row.Hostname + " --profile=sysadmin --image=busybox:1.37 --namespace=%s -- ls /host/etc/rancher"
		out, err := s.kubectlOn(name, strings.Fields(fmt.Sprintf(debug, "default"))...)
		assert.Contains(s.t, fmt.Sprint(out, err), "violates PodSecurity")
		s.waitKubectl(strings.Fields(fmt.Sprintf(debug, "kube-system"))...)
	}
	s.eventually(shortTimeout, "the debugging pods have listed the files of both nodes", func() error {
		out, err := s.kubectl("logs", "--namespace=kube-system", "--selector=app.kubernetes.io/managed-by=kubectl-debug")
		if strings.Count(out, "k3s") != 2 {
			return errors.Join(err, fmt.Errorf("they have printed %q", out))
		}
		return nil
	})
	status, err := s.kubectl("exec", "--namespace=shop", "deployment/shop", "--", "cat", "/proc/1/status")
	assert.NoError(s.t, err)
	assert.Contains(s.t, status, "Seccomp:\t2")
}

func (s *testSite) assertFirewall() {
	t, attacks := s.t, s.prepareLANAttacks()
	assertAllFail := func() {
		var wg sync.WaitGroup
		for name, attack := range attacks {
			wg.Go(func() { assert.Error(t, attack(), name) })
		}
		wg.Wait()
		assert.ErrorIs(t, attacks["kubelet"](), unix.ECONNREFUSED)
	}
	rows := s.rows()
	signalAgents := func(signal unix.Signal) {
		for _, row := range rows {
			require.NoError(t, unix.Kill(row.AgentPID, signal))
		}
	}
	t.Log("the LAN gets nothing else")
	assertAllFail()

	t.Log("each attack works without the firewall")
	signalAgents(unix.SIGSTOP) // their listeners stay open
	for _, row := range rows {
		require.NoError(t, lab.InNetNS(row.NetNS, func() error {
			var conn nftables.Conn
			conn.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "muster"})
			return conn.Flush()
		}))
	}
	for name, attack := range attacks {
		s.eventually(shortTimeout, name, attack)
	}

	t.Log("the agents restore it, and it outlives them")
	signalAgents(unix.SIGCONT)
	for name := range rows {
		t.Log(s.waitCondition(shortTimeout, name, condition.FirewallRestored))
	}
	require.NoError(t, s.KillAgent(t.Context(), "n1", unix.SIGTERM))
	assertAllFail()
	require.NoError(t, s.Start(t.Context(), "n1"))
}

// prepareLANAttacks routes the site's ranges from the switch to n1, and returns attacks that return nil if they succeed.
func (s *testSite) prepareLANAttacks() map[string]func() error {
	const timeout = 2 * time.Second
	t, rows, target := s.t, s.rows(), s.lanAddress("n1")
	lan, err := s.SwitchNetNS()
	require.NoError(t, err)
	pods, err := s.podAddresses()
	require.NoError(t, err)
	pod, mesh := pods[rows["n1"].Hostname], rows["n1"].Address
	for name := range rows {
		s.run(name, "sh", "-c", "echo 2 >/proc/sys/net/ipv4/conf/all/rp_filter") // as in the OS image
	}
	router, err := s.SwitchAddr()
	require.NoError(t, err)
	s.run("n1", "ip", "route", "add", "10.42.200.5", "via", router.String()) // as by DHCP's option 121
	// The switch has a pod's address, and a VXLAN tunnel to one Service.
	s.run(lab.Switch, "sh", "-ec", `
		for range in 10.42 10.43 10.187; do ip route add $range.0.0/16 via $0; done
		ip address add 10.42.200.5 dev lo
		ip link add inject up type vxlan id 1 remote $0 dstport 8472
		ip neighbour add $1 lladdr $2 dev inject
		ip route add $1 dev inject src $MUSTER_LAB_SWITCH
		echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter`,
		target, s.clusterIP("echo-any"), strings.Fields(s.run("n1", "ip", "-brief", "link", "show", "flannel.1"))[2])
	connect := func(source, address string) func() error {
		dialer := net.Dialer{Timeout: timeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
		return func() error {
			return lab.InNetNS(lan, func() error {
				conn, err := dialer.Dial("tcp", address)
				if err != nil {
					return err
				}
				return conn.Close()
			})
		}
	}
	var listener net.Listener
	require.NoError(t, lab.InNetNS(lan, func() (err error) {
		listener, err = net.Listen("tcp", "10.42.200.5:8080")
		return err
	}))
	impostor := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}}
	impostor.Start()
	t.Cleanup(impostor.Close)
	return map[string]func() error{
		"pod":                   connect("", pod+":8080"),
		"pod on the other node": connect("", pods[rows["n2"].Hostname]+":8080"),
		"ClusterIP":             connect("", "10.43.0.50:8080"),
		"cluster DNS":           connect("", "10.43.0.10:53"),
		"API by ClusterIP":      connect("", "10.43.0.1:443"),
		"kubelet":               connect("", target+":10250"),
		"API":                   connect("", target+":6443"),
		"VXLAN":                 connect("", s.clusterIP("echo-any")+":8080"),
		"etcd":                  connect("", mesh+":2379"),
		"etcd's peer port":      connect("", mesh+":2380"),
		"mesh DNS":              connect("", mesh+":53"),
		"metrics":               connect("", mesh+":4848"),
		"metrics as a pod":      connect("10.42.200.5", rows["n2"].Address+":4848"),
		"etcd as a pod":         connect("10.42.200.5", rows["n2"].Address+":2379"),
		"intercepting a pod's request": func() error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return checkURL(rows["n1"].NetNS, "http://"+pod+":8080/reach?name=10.42.200.5")(ctx)
		},
	}
}

func (s *testSite) clusterIP(service string) string {
	var found corev1.Service
	require.NoError(s.t, s.kubeGet("/api/v1/namespaces/default/services/"+service, &found))
	return found.Spec.ClusterIP
}
