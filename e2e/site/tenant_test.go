package site

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/lab"
)

// lanDNS runs one DNS server with the host's network on a given node, and one for a LoadBalancer. Each has its own answer.
const lanDNS = `apiVersion: v1
kind: ConfigMap
metadata: {name: dns, namespace: kube-system}
data:
  host: ".:53 {\n hosts {\n 192.0.2.1 ads.example\n }\n}"
  balanced: ".:53 {\n hosts {\n 192.0.2.2 ads.example\n }\n}"
---
apiVersion: v1
kind: Pod
metadata: {name: host, namespace: kube-system}
spec:
  nodeName: %[1]s
  hostNetwork: true
  containers: [{name: c, image: %[2]q, args: [-conf, /c/host], volumeMounts: [{name: c, mountPath: /c}]}]
  volumes: [{name: c, configMap: {name: dns}}]
---
apiVersion: v1
kind: Pod
metadata: {name: balanced, namespace: kube-system, labels: {app: dns}}
spec:
  containers: [{name: c, image: %[2]q, args: [-conf, /c/balanced], volumeMounts: [{name: c, mountPath: /c}]}]
  volumes: [{name: c, configMap: {name: dns}}]
`

// noisyPod's hook prints 300 MiB, and then uses up the grace period.
const noisyPod = `{apiVersion: v1, kind: Pod, metadata: {name: noisy}, spec: {nodeName: %s, terminationGracePeriodSeconds: 20,
  containers: [{name: c, image: "busybox:1.37", command: [sh, -c, "trap exit TERM; sleep 1d & wait"],
    lifecycle: {preStop: {exec: {command: [sh, -c, "head -c 314572800 /dev/zero; sleep 86399"]}}}}]}}`

// The tenant has the role edit in one namespace, as in docs/guides/helm-and-flux.md.
func TestLongTenant_CannotReachNode(t *testing.T) {
	t.Parallel()
	archive := filepath.Join(t.TempDir(), "busybox.tar")
	require.NoError(t, tarball.WriteToFile(archive, name.MustParseReference("busybox:1.37"), busyboxImage(t)))
	config := newConfig(t)
	config.K3s = map[string]any{"pod_security": "baseline", "args": []string{
		"--disable=traefik", "--kube-apiserver-arg=enable-admission-plugins=LimitPodHardAntiAffinityTopology",
	}}
	s := startSite(t, 2, config, withAddons(t), func(o *siteOptions) { o.Binds[k3sImagesDir+"/busybox.tar"] = archive })
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	s.waitKubectl("create", "namespace", "team")
	s.waitKubectl("--namespace=team", "create", "rolebinding", "tenant", "--clusterrole=edit", "--user=tenant")
	s.waitKubectl("--namespace=team", "--as=tenant", "get", "serviceaccount", "default")
	s.assertServicesSpareNodes(master)
	s.assertOtherAdmissionPlugins(worker)
	s.assertDNSServersAnswerLAN(worker)

	t.Log("a preStop hook neither fills the agent's memory, nor keeps the node on if the agent is killed")
	row := s.rows()[worker]
	require.NoError(t, s.applyAsTenant(fmt.Sprintf(noisyPod, row.Hostname)))
	s.waitKubectl("--namespace=team", "wait", "pod/noisy", "--for=condition=Ready")
	agent, err := procfs.NewProc(row.AgentPID)
	require.NoError(t, err)
	before, err := agent.NewStatus()
	require.NoError(t, err)
	result := make(chan error, 1)
	go func() {
		_, err := s.Exec(t.Context(), master, "muster", "site", "shutdown", "--yes", "--timeout", "30s")
		result <- err
	}()
	s.eventually(shortTimeout, "the hook has printed everything", func() error {
		_, err := s.Exec(t.Context(), worker, "pgrep", "--full", "^sleep 86399")
		return err
	})
	after, err := agent.NewStatus()
	require.NoError(t, err)
	t.Logf("the agent's peak memory went from %d to %d MiB", before.VmHWM>>20, after.VmHWM>>20)
	assert.Less(t, after.VmHWM, before.VmHWM+100<<20)
	require.NoError(t, s.KillAgent(t.Context(), worker, unix.SIGKILL))
	require.NoError(t, s.Start(t.Context(), worker))
	assert.Error(t, <-result, "the worker has not confirmed its shutdown")
	s.waitPoweredOff(master, worker)

	t.Log("the shutdown does not outlast a boot")
	require.NoError(t, s.Start(t.Context(), master, worker))
	s.waitReady(readyTimeout)
}

func (s *testSite) applyAsTenant(manifest string, flags ...string) error {
	var out strings.Builder
	args := append([]string{"--namespace=team", "--as=tenant", "apply", "--filename=-"}, flags...)
	if err := s.Kubectl(s.t.Context(), lab.Command{Args: args, Stdin: strings.NewReader(manifest), Stderr: &out}); err != nil {
		return fmt.Errorf("%w: %s", err, &out)
	}
	return nil
}

func (s *testSite) assertServicesSpareNodes(node string) {
	t := s.t
	t.Log("a tenant's Service cannot capture a node's ports")
	service := func(spec, port string) string {
		return "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {" + spec + ", ports: [{port: " + port + "}]}}"
	}
	const balancer, dryRun = "type: LoadBalancer", "--dry-run=server"
	for _, port := range []string{"22", "4847", "6443", "123, protocol: UDP", "51820, protocol: UDP"} {
		for _, address := range []string{s.lanAddress(node), s.rows()[node].Address} {
			assert.ErrorContains(t, s.applyAsTenant(service("externalIPs: ["+address+"]", port), dryRun), "external IPs")
		}
		assert.ErrorContains(t, s.applyAsTenant(service(balancer, port), dryRun), "reserved for the nodes")
	}
	assert.NoError(t, s.applyAsTenant(service(balancer, "443"), dryRun))
	assert.NoError(t, s.applyAsTenant(service("type: ClusterIP", "22")))
	assert.ErrorContains(t, s.applyAsTenant(service(balancer, "22"), dryRun), "reserved for the nodes", "as an update")

	t.Log("an admin can, and the tenant may then maintain that Service")
	const unused = "25"
	s.waitKubectl("--namespace=team", "patch", "service/s", "--type=merge",
		`--patch={"spec": {"type": "LoadBalancer", "ports": [{"port": `+unused+`}]}}`)
	s.waitKubectl("--namespace=team", "--as=tenant", "label", "service/s", "a=b")
	s.waitKubectl("--namespace=team", "delete", "service/s")
	s.waitKubectl("label", "namespace/team", "pod-security.kubernetes.io/enforce=privileged")
	s.eventually(shortTimeout, "the namespace is exempt", func() error { return s.applyAsTenant(service(balancer, "22"), dryRun) })
	s.waitKubectl("label", "namespace/team", "pod-security.kubernetes.io/enforce-")
}

func (s *testSite) assertOtherAdmissionPlugins(worker string) {
	s.t.Log("K3s's and the user's admission plugins remain")
	hostname := s.rows()[worker].Hostname
	_, err := s.kubectl("--as=system:node:"+hostname, "--as-group=system:nodes", "--dry-run=server",
		"label", "node/"+hostname, "node-restriction.kubernetes.io/a=b")
	assert.ErrorContains(s.t, err, "is not allowed to modify labels")
	assert.ErrorContains(s.t, s.applyAsTenant(`{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: x}],
  affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone}]}}}}`), "TopologyKey zone")
}

func (s *testSite) assertDNSServersAnswerLAN(node string) {
	s.t.Log("a DNS server for the LAN works with the host's network, and behind ServiceLB")
	lan, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	waitAnswer := func(node, want string) {
		server := s.lanAddress(node) + ":53"
		resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dialFrom(lan)(ctx, network, server)
		}}
		s.eventually(readyTimeout, "an answer from "+server, func() error {
			got, err := resolver.LookupIP(s.t.Context(), "ip4", "ads.example.")
			if len(got) != 1 || got[0].String() != want {
				return errors.Join(err, fmt.Errorf("the answer is %v", got))
			}
			return nil
		})
	}
	image, err := s.kubectl("--namespace=kube-system", "get", "deployment/coredns", "--output=jsonpath={..image}")
	require.NoError(s.t, err)
	require.NoError(s.t, s.apply(fmt.Sprintf(lanDNS, s.rows()[node].Hostname, image)))
	waitAnswer(node, "192.0.2.1")
	s.waitKubectl("--namespace=kube-system", "delete", "pod/host", "--now")
	s.waitKubectl("--namespace=kube-system", "expose", "pod/balanced", "--type=LoadBalancer", "--port=53", "--protocol=UDP")
	for _, name := range s.names() {
		waitAnswer(name, "192.0.2.2")
	}
	s.waitWhy(readyTimeout, node, "The site is healthy")
}
