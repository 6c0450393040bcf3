package site

// The K3s conformance suite. Each check states one behaviour of K3s that Muster relies on, and names its source. The
// same checks run against the fake K3s and, with K3S_BIN, against a real one: see docs/explanation/k3s.md. They are
// written from K3s's source, so paths and messages are spelled out here. Package upstream is used only to verify its
// own constants.

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestK3sConformance_CommandLine(t *testing.T) {
	t.Parallel()
	t.Run("VersionLineNamesTheFile", func(t *testing.T) {
		t.Attr("source", "pkg/cli/cmds/root.go, pkg/cli/cmds/agent.go")
		link := filepath.Join(t.TempDir(), "k3s-arm64")
		require.NoError(t, os.Symlink(binaries.k3s, link))
		out, err := exec.CommandContext(t.Context(), link, "--version").Output()
		require.NoError(t, err)
		require.Regexp(t, `^k3s-arm64 version v\d+\.\d+\.\d+\S*\+k3s\d+ \(\w+\)\n`, string(out))
		require.Equal(t, strings.Fields(string(out))[2], upstream.ParseVersion(string(out)))
	})
	// `muster config validate` relies on K3s parsing all arguments before it prints its help.
	t.Run("UnknownFlagIsIncorrectUsage", func(t *testing.T) {
		t.Attr("source", "cmd/k3s/main.go")
		for _, command := range []string{flags.Server, flags.Agent} {
			out, err := exec.CommandContext(t.Context(), binaries.k3s, command, "--help", "--debug", "--no-such-flag").Output()
			require.Error(t, err)
			require.Regexp(t, `^Incorrect Usage: flag provided but not defined: -no-such-flag\s`, string(out))
		}
	})
	// Muster warns about flags that are not in its list.
	t.Run("MusterKnowsEveryFlag", func(t *testing.T) {
		t.Attr("source", "pkg/cli/cmds/server.go, pkg/cli/cmds/agent.go")
		var unknown []string
		for _, command := range []string{flags.Server, flags.Agent} {
			out, err := exec.CommandContext(t.Context(), binaries.k3s, command, "--help").Output()
			require.NoError(t, err)
			printed := regexp.MustCompile(`(?m)^ +--([\w-]+)`).FindAllStringSubmatch(string(out), -1)
			require.NotEmpty(t, printed)
			for _, flag := range printed {
				if !slices.Contains(flags.Names(command), flag[1]) {
					unknown = append(unknown, command+" --"+flag[1])
				}
			}
		}
		require.Empty(t, unknown)
	})
}

const (
	k3sConfigDir  = "/etc/rancher/k3s/"
	k3sServerDir  = "/var/lib/rancher/k3s/server/"
	k3sAgentDir   = "/var/lib/rancher/k3s/agent/"
	manifestsDir  = k3sServerDir + "manifests/"
	serverCAFile  = k3sServerDir + "tls/server-ca.crt"
	adminCertFile = k3sServerDir + "tls/client-admin.crt"

	serverPassword = "server-password"
	agentPassword  = "agent-password"

	// testImage is in the fake K3s. For a real one, e2e/fixtures/pod-image builds it.
	testImage = "muster.test/pod:1"
)

// TestLongK3sConformance_Cluster follows one server and one agent through the life of a cluster: first start, restart,
// loss of the credentials, migration to etcd, reset, and renewal of the credentials.
func TestLongK3sConformance_Cluster(t *testing.T) {
	t.Parallel()
	c := newConformance(t)
	mirror := c.newRegistryMirror()
	c.configure(mirror)

	server := c.startServer("--node-label", "from-flag=yes")
	c.checkTokens()
	agent := c.start(agentNode, c.agentArgs(c.caHash(), "--private-registry", k3sConfigDir+"other.yaml")...)
	c.waitFor(readyTimeout, "True True", `{.items[*].status.conditions[?(@.type=="Ready")].status}`, "nodes")
	c.checkFreshCluster()
	c.checkNodes()
	c.deployWorkloads()
	c.checkManifests()
	c.checkImages(mirror)
	c.checkPaths()
	c.checkAddons()
	c.checkKnownGaps(server)
	_, err := c.kubectlOn(serverNode, "cordon", agentNode) // later Helm jobs must not wait for it
	require.NoError(t, err)
	c.stop(agent)
	c.checkShutdownLog()
	_, err = c.kubectlOn(serverNode, "scale", "--namespace=kube-system", "deployment/coredns", "--replicas=2")
	require.NoError(t, err)

	c.stop(server)
	c.stop(c.checkRestart())
	c.stop(c.checkBootstrapData())
	c.stop(c.checkEtcd())
	c.checkClusterReset()
	c.stop(c.checkRenewal())
}

// configure writes the files that K3s reads at its first start.
func (c *conformance) configure(mirror *registryMirror) {
	c.write(serverNode, k3sConfigDir+"config.yaml", fmt.Sprintf(
		"{node-name: %s, token: %s, agent-token: %s, secrets-encryption: true, node-label: [from-config=yes]}",
		serverNode, serverPassword, agentPassword))
	c.write(serverNode, k3sConfigDir+"config.yaml.d/50-test.yaml", "node-label+: [from-drop-in=first, dropped=yes]")

	registries := fmt.Sprintf("mirrors: {registry.test: {endpoint: [%q]}}", mirror.url)
	c.write(serverNode, k3sConfigDir+"registries.yaml", registries)
	c.write(agentNode, k3sConfigDir+"other.yaml", registries)

	// Without failCgroupV1 the kubelet does not start on a host with cgroup v1.
	for _, node := range c.names() {
		c.write(node, k3sAgentDir+"etc/kubelet.conf.d/50-test.conf",
			"apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nfailCgroupV1: false\nmaxPods: 77\n")
	}

	// K3s applies manifests in the order of their file names, so once "updated" exists, it has processed all of them.
	c.write(serverNode, manifestsDir+"disabled.yaml", configMapManifest("disabled", "first"))
	c.write(serverNode, manifestsDir+"removed.yaml", configMapManifest("removed", "first"))
	c.write(serverNode, manifestsDir+"skipped.yaml", configMapManifest("skipped", "first"))
	c.write(serverNode, manifestsDir+"skipped.yaml.skip", "")
	c.write(serverNode, manifestsDir+"updated.yaml", configMapManifest("pruned", "first")+configMapManifest("updated", "first"))
}

func configMapManifest(name, value string) string {
	return fmt.Sprintf("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s, namespace: default}\ndata: {value: %s}\n", name, value)
}

// waitConfigMap waits until a ConfigMap has a value, or with "" until it does not exist.
func (c *conformance) waitConfigMap(name, value string) {
	c.t.Helper()
	c.waitFor(shortTimeout, value, "{.data.value}", "configmap", name)
}

func (c *conformance) caHash() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(c.read(serverNode, serverCAFile))))
}

func (c *conformance) agentArgs(caHash string, more ...string) []string {
	address, err := c.NodeAddr(serverNode)
	require.NoError(c.t, err)
	return append([]string{
		"agent", "--node-name", agentNode, "--server", fmt.Sprintf("https://%s:6443", address),
		"--token", "K10" + caHash + "::node:" + agentPassword,
	}, more...)
}

func (c *conformance) checkTokens() {
	c.check("TokensContainTheCAHash", "pkg/server/server.go, pkg/clientaccess/token.go", func(c *conformance) {
		for file, credentials := range map[string]string{
			"token": "server:" + serverPassword, "node-token": "server:" + serverPassword, "agent-token": "node:" + agentPassword,
		} {
			c.waitOutput(shortTimeout, "K10"+c.caHash()+"::"+credentials+"\n", serverNode, "cat", k3sServerDir+file)
		}
		require.Equal(c.t, c.caHash(), upstream.CAHash([]byte(c.read(serverNode, serverCAFile))))
		require.Equal(c.t, serverPassword, upstream.ServerPassword(c.read(serverNode, upstream.ServerToken)))
	})
	c.check("AgentRejectsAnotherCAHash", "pkg/clientaccess/token.go", func(c *conformance) {
		agent := c.start(agentNode, c.agentArgs(strings.Repeat("0", 64))...)
		defer c.stop(agent)
		c.waitLog(agent, "token CA hash does not match")
	})
}

// checkFreshCluster runs before the test creates any object through the API.
func (c *conformance) checkFreshCluster() {
	c.check("SingleServerUsesSQLiteWithWAL", "pkg/cluster/cluster.go; kine: pkg/drivers/sqlite/sqlite.go", func(c *conformance) {
		const database = k3sServerDir + "db/state.db"
		c.run(serverNode, "ls", database+"-wal", database+"-shm")
		query := "PRAGMA journal_mode; SELECT count(DISTINCT name) FROM kine WHERE name LIKE '/bootstrap/%' OR name = '/registry/namespaces/default'"
		require.Equal(c.t, "wal\n2\n", c.run(serverNode, "sqlite3", "-readonly", "-cmd", ".timeout 30000", database, query))
		require.NoDirExists(c.t, c.hostPath(serverNode, k3sServerDir+"db/etcd/member"))
	})
	c.check("BundledCoreDNSIsDeployed", "manifests/coredns.yaml, pkg/deploy/stage.go", func(c *conformance) {
		c.waitFor(readyTimeout, "1", "{.status.readyReplicas}", "--namespace=kube-system", "deployment", "coredns")
		c.waitFor(shortTimeout, "10.43.0.10", "{.spec.clusterIP}", "--namespace=kube-system", "service", "kube-dns")
		c.waitFor(shortTimeout, "Running", "{.items[0].status.phase}",
			"--namespace=kube-system", "pods", "--selector="+upstream.DNSPodSelector)
		owner := "{.metadata.annotations." + strings.ReplaceAll(upstream.AddonAnnotation, ".", `\.`) + "}"
		c.waitFor(shortTimeout, upstream.CoreDNS, owner, "--namespace=kube-system", "deployment", upstream.CoreDNS)
		c.requirePaths(serverNode, upstream.DataDir+"/server/manifests/coredns.yaml")
	})
	waitTraefikRelease := func(c *conformance) {
		c.waitFor(readyTimeout, "Helm", "{.items[0].metadata.managedFields[0].manager}",
			"--namespace=kube-system", "secrets", "--selector=owner=helm,name=traefik", "--show-managed-fields")
	}
	c.check("TraefikHasAHelmReleaseSecret", "manifests/traefik.yaml", waitTraefikRelease)
	c.check("HelmJobAndItsPodRemain", "helm-controller: pkg/controllers/chart/chart.go", func(c *conformance) {
		const job = upstream.HelmInstallJobPrefix + "traefik"
		require.Regexp(c.t, upstream.HelmJobPattern, job)
		c.waitFor(readyTimeout, "1", "{.status.succeeded}", "--namespace=kube-system", "job", job)
		c.waitFor(shortTimeout, "helm-traefik", "{.items[0].spec.serviceAccountName}", "--namespace=kube-system", "pods",
			"--selector=batch.kubernetes.io/job-name="+job, "--field-selector=status.phase=Succeeded")
	})
	c.check("MusterKnowsEveryAddon", "manifests/", func(c *conformance) {
		waitTraefikRelease(c)
		names, err := c.get("{.items[*].metadata.name}", "--namespace=kube-system", "deployments,helmcharts")
		require.NoError(c.t, err)
		require.Subset(c.t, upstream.Addons, strings.Fields(names))
		c.waitRaw(upstream.HelmChartsPath, `"name":"traefik"`)
	})
	c.check("FreshClusterHasNoUserObjects", "manifests/", func(c *conformance) {
		waitTraefikRelease(c) // the last add-on to be installed
		// Positive control: the search must find this object.
		_, err := c.kubectlOn(serverNode, "create", "configmap", "by-a-user", "--from-literal=key=value")
		require.NoError(c.t, err)
		objects, err := c.adminClient(serverNode).UserResources(c.t.Context())
		require.NoError(c.t, err)
		require.Equal(c.t, []string{"ConfigMap default/by-a-user"}, objects)
	})
	c.check("CloudControllerHasItsOwnUser", "pkg/daemons/control/deps/deps.go, manifests/ccm.yaml", func(c *conformance) {
		user, err := c.kubectlOn(serverNode, "--kubeconfig", k3sServerDir+"cred/cloud-controller.kubeconfig",
			"auth", "whoami", "--output", "jsonpath={.status.userInfo.username}")
		require.NoError(c.t, err)
		require.Equal(c.t, "k3s-cloud-controller-manager", user)
	})
}

func (c *conformance) checkNodes() {
	c.check("DropInsAndFlagsAppendToAList", "pkg/configfilearg/parser.go", func(c *conformance) {
		c.waitFor(shortTimeout, "yes first yes",
			"{.metadata.labels.from-config} {.metadata.labels.from-drop-in} {.metadata.labels.from-flag}", "node", serverNode)
	})
	c.check("KubeletReadsDropIns", "pkg/daemons/agent/agent.go", func(c *conformance) {
		c.waitFor(shortTimeout, "77 77", "{.items[*].status.capacity.pods}", "nodes")
	})
	c.check("ContainerdImportsDropIns", "pkg/agent/templates/templates.go", func(c *conformance) {
		require.Contains(c.t, c.read(agentNode, k3sAgentDir+"etc/containerd/config.toml"), upstream.ContainerdDropInDir+"/*.toml")
	})
	c.check("KubeletHasTheEvictionThreshold", "pkg/daemons/agent/agent.go", func(c *conformance) {
		c.waitRaw("/api/v1/nodes/"+agentNode+"/proxy/configz",
			fmt.Sprintf(`"nodefs.available":"%d%%"`, upstream.EvictionPercent))
	})
	c.check("AgentsMayPatchTheStatusOfAllNodes", "manifests/rolebindings.yaml", func(c *conformance) {
		rules, err := c.kubectlOn(agentNode, "--kubeconfig", upstream.ControllerKubeconfig,
			"auth", "can-i", "--list")
		require.NoError(c.t, err)
		require.Regexp(c.t, `(?m)^nodes/status .*\[patch\]$`, rules)
		require.Regexp(c.t, `(?m)^nodes .*\[get list watch\]$`, rules)
		require.Regexp(c.t, `(?m)^pods .*\[.*get.*\]$`, rules)
		require.Regexp(c.t, `(?m)^networkpolicies\.networking\.k8s\.io .*\[.*list.*\]$`, rules)
	})
	c.check("NodePasswordIsHashedInASecret", "pkg/nodepassword/nodepassword.go", func(c *conformance) {
		require.NotEmpty(c.t, c.read(agentNode, "/etc/rancher/node/password"))
		c.waitFor(shortTimeout, "k3s.cattle.io/node-password "+agentNode, "{.type} {.metadata.ownerReferences[*].name}",
			"--namespace=kube-system", "secret", upstream.NodePasswordSecret(agentNode))
	})
}

// deployWorkloads creates the objects that checkImages, checkAddons and checkKnownGaps observe.
func (c *conformance) deployWorkloads() {
	manifest := podManifest("default-file", serverNode, "registry.test/default-file:1", "IfNotPresent") +
		podManifest("other-file", agentNode, "registry.test/other-file:1", "IfNotPresent") +
		podManifest("open", agentNode, testImage, "Never") +
		podManifest("isolated", agentNode, testImage, "Never") + `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolated}
spec: {podSelector: {matchLabels: {app: isolated}}, policyTypes: [Ingress]}
---
apiVersion: v1
kind: Service
metadata: {name: open}
spec: {type: LoadBalancer, selector: {app: open}, ports: [{port: 8080}]}
`
	// Pods are rejected until the namespace has its ServiceAccount.
	c.eventually(shortTimeout, "the workloads are created", func() error { return c.apply(manifest) })
}

func podManifest(name, node, image, pullPolicy string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {app: %[1]s}}
spec: {nodeName: %s, containers: [{name: main, image: %q, imagePullPolicy: %s, args: [serve]}]}
`, name, node, image, pullPolicy)
}

func (c *conformance) checkManifests() {
	const source = "pkg/deploy/controller.go"
	c.check("ManifestsAreApplied", source, func(c *conformance) {
		for _, name := range []string{"disabled", "removed", "pruned", "updated"} {
			c.waitConfigMap(name, "first")
		}
	})
	c.check("FieldManagerNamesTheNode", "pkg/util/client.go", func(c *conformance) {
		c.waitFor(shortTimeout, "deploy@"+serverNode, "{.metadata.managedFields[0].manager}",
			"configmap", "updated", "--show-managed-fields")
	})
	c.check("SkipFileHidesAManifest", source, func(c *conformance) {
		c.waitConfigMap("updated", "first")
		c.waitConfigMap("skipped", "")
	})
	c.check("ChangedManifestIsUpdatedAndPruned", source, func(c *conformance) {
		c.waitConfigMap("pruned", "first")
		c.remove(serverNode, manifestsDir+"removed.yaml")
		c.write(serverNode, manifestsDir+"updated.yaml", configMapManifest("updated", "second"))
		c.waitConfigMap("updated", "second")
		c.waitConfigMap("pruned", "")
		c.waitConfigMap("removed", "first") // removing a file does not delete its objects
	})
}

func (c *conformance) checkImages(mirror *registryMirror) {
	c.check("RegistriesYAMLConfiguresMirrors", "pkg/agent/containerd/config.go", func(c *conformance) {
		c.waitRequest(mirror, "/v2/default-file/manifests/1")
	})
	c.check("PrivateRegistryFlagSelectsTheFile", "pkg/cli/cmds/agent.go, pkg/agent/containerd/config.go", func(c *conformance) {
		c.waitRequest(mirror, "/v2/other-file/manifests/1")
	})
	c.check("LinkedImageArchiveIsImportedWhileRunning", "pkg/agent/containerd/watcher.go", func(c *conformance) {
		const image, archive = "muster.test/imported:1", "/var/lib/rancher/imported.tar"
		out, err := exec.CommandContext(c.t.Context(), "../fixtures/pod-image", c.hostPath(agentNode, archive), image).CombinedOutput()
		require.NoError(c.t, err, "%s", out)
		c.run(agentNode, "mkdir", "-p", k3sAgentDir+"images")
		c.run(agentNode, "ln", "-s", archive, k3sAgentDir+"images/")
		require.NoError(c.t, c.apply(podManifest("imported", agentNode, image, "Never")))
		c.waitFor(shortTimeout, "Running", "{.status.phase}", "pod", "imported")
	})
}

// checkPaths verifies the files that package upstream names. checkEtcd covers those of etcd.
func (c *conformance) checkPaths() {
	c.check("ServerFilesAreWhereMusterExpectsThem", "pkg/daemons/control/deps/deps.go", func(c *conformance) {
		c.requirePaths(serverNode, upstream.ConfigFile, upstream.ConfigDir, upstream.AdminKubeconfig, upstream.ServerToken,
			upstream.ServerCA, upstream.AdminCertificate, upstream.Passwd, upstream.SQLite, upstream.SQLiteWAL)
		c.requirePaths(serverNode, upstream.ClusterKeys...)
		for _, dir := range upstream.BootstrapDirs {
			c.requirePaths(serverNode, filepath.Join(dir, "*"))
		}
		for kubeconfig, certificate := range upstream.KubeconfigCertificates {
			require.Contains(c.t, c.read(serverNode, upstream.CredDir+"/"+kubeconfig), upstream.ServerTLS+certificate)
		}
	})
	c.check("AgentFilesAreWhereMusterExpectsThem", "pkg/agent/config/config.go, pkg/agent/flannel/setup.go", func(c *conformance) {
		c.waitFor(shortTimeout, "Running", "{.status.phase}", "pod", "open")
		c.requirePaths(agentNode, upstream.KubeletKubeconfig, upstream.KubeletCertificate, upstream.KubeProxyKubeconfig,
			upstream.FlannelConfig, upstream.FlannelNetConfig, upstream.PodResolvConfs, upstream.NodePassword, upstream.RunDir,
			upstream.PodNamespaces, upstream.FlannelDir+"/subnet.env", "/sys/class/net/"+upstream.PodBridge,
			"/var/lib/cni/networks/"+upstream.PodNetwork, upstream.ContainerdTaskDir+"/*/init.pid")
		interfaces := c.run(agentNode, "/bin/sh", "-c", "ls /sys/class/net | grep -E '^(cni|flannel|kube)'")
		require.Subset(c.t, upstream.Interfaces, strings.Fields(interfaces))
	})
	c.check("KubeletServesHealthzOnLoopback", "pkg/daemons/agent/agent.go", func(c *conformance) {
		c.waitOutput(shortTimeout, "ok", agentNode, "curl", "--silent", "--show-error", upstream.KubeletHealthzURL)
	})
}

// requirePaths requires a match for each shell pattern.
func (c *conformance) requirePaths(node string, patterns ...string) {
	c.t.Helper()
	c.run(node, "/bin/sh", "-c", "ls -d "+strings.Join(patterns, " "))
}

// volumeManifest is a claim, and a pod on the agent that mounts a subdirectory of it.
const volumeManifest = `apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  nodeSelector: {kubernetes.io/hostname: ` + agentNode + `}
  securityContext: {runAsUser: 26, fsGroup: 26}
  containers:
    - name: main
      image: ` + testImage + `
      args: [resolve, kubernetes, /data/log]
      volumeMounts: [{name: data, mountPath: /data, subPath: sub}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
`

func (c *conformance) checkAddons() {
	const serviceLB, addresses = "pkg/cloudprovider/servicelb.go", "{.status.loadBalancer.ingress[*].ip}"
	server, err := c.NodeAddr(serverNode)
	require.NoError(c.t, err)
	agent, err := c.NodeAddr(agentNode)
	require.NoError(c.t, err)
	bothNodes := fmt.Sprint(server, " ", agent)
	curl := []string{"curl", "--silent", "--show-error", "--max-time", "2", "--write-out", "%{http_code}"}

	c.check("LoadBalancerAnswersOnEveryNode", serviceLB, func(c *conformance) {
		c.waitFor(readyTimeout, bothNodes, addresses, "service", "open")
		// kube-proxy knows only the published addresses. Any other shows that the host port works.
		c.run(serverNode, "ip", "address", "add", "192.0.2.1/32", "dev", "lo")
		c.waitOutput(shortTimeout, "200", serverNode, append(curl, "192.0.2.1:8080")...)
		c.waitOutput(shortTimeout, "200", agentNode, append(curl, fmt.Sprint(server, ":8080"))...)
	})
	c.check("TraefikServesPort80", "manifests/traefik.yaml", func(c *conformance) {
		c.waitFor(readyTimeout, bothNodes, addresses, "--namespace=kube-system", "service", "traefik")
		c.waitOutput(readyTimeout, "404 page not found", agentNode, append(curl, fmt.Sprint(server))...)
	})
	c.check("LoadBalancerOnATakenPortGetsNoAddress", serviceLB, func(c *conformance) {
		c.waitFor(readyTimeout, bothNodes, addresses, "service", "open")
		_, err := c.kubectlOn(serverNode, "create", "service", "loadbalancer", "second", "--tcp=8080")
		require.NoError(c.t, err)
		pods := []string{"--namespace=kube-system", "pods", "--selector=svccontroller.k3s.cattle.io/svcname=second"}
		c.waitFor(shortTimeout, "Unschedulable Unschedulable", "{.items[*].status.conditions[0].reason}", pods...)
		c.waitFor(shortTimeout, "", addresses, "service", "second")
		_, err = c.kubectlOn(serverNode, "delete", "service", "second")
		require.NoError(c.t, err)
		c.waitFor(shortTimeout, "", "{.items[*].metadata.name}", pods...)
	})
	c.check("HelmChartConfigChangesTraefik", "helm-controller: pkg/controllers/chart/chart.go", func(c *conformance) {
		// Traefik's chart 40 treats 0 replicas as 1. The pods move to the server, because the agent stops later.
		require.NoError(c.t, c.apply(`apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata: {name: traefik, namespace: kube-system}
spec:
  failurePolicy: retry
  valuesContent: |
    deployment: {replicas: 2}
    nodeSelector: {kubernetes.io/hostname: `+serverNode+`}
`))
		c.waitFor(readyTimeout, serverNode+" "+serverNode, "{.items[*].spec.nodeName}",
			"--namespace=kube-system", "pods", "--selector=app.kubernetes.io/name=traefik")
	})
	c.check("LocalPathCreatesAndDeletesADirectory", "manifests/local-storage.yaml", func(c *conformance) {
		require.NoError(c.t, c.apply(volumeManifest))
		volumes := upstream.StorageDir + "/pvc-*_default_data"
		c.waitOutput(readyTimeout, "start", agentNode, "/bin/sh", "-c", "cat "+volumes+"/sub/log")
		require.Equal(c.t, "700\n", c.run(agentNode, "stat", "--format=%a", upstream.StorageDir))
		c.requirePaths(agentNode, upstream.LocalVolumeMounts)
		_, err := c.kubectlOn(serverNode, "delete", "pod/writer", "pvc/data")
		require.NoError(c.t, err)
		c.waitOutput(shortTimeout, "gone", agentNode, "/bin/sh", "-c", "test ! -e "+volumes+" && echo gone")
	})
}

func (c *conformance) checkKnownGaps(server *k3sProcess) {
	c.knownGap("MetricsServerRuns", "manifests/metrics-server/", func(c *conformance) error {
		ready, err := c.get("{.status.readyReplicas}", "--namespace=kube-system", "deployment", "metrics-server")
		if err == nil && ready == "" {
			err = fmt.Errorf("a ready pod of metrics-server is %w", errAbsent)
		}
		return err
	})
	c.knownGap("ServedKindsAreServed", "manifests/", (*conformance).probeServedKinds)
	c.knownGap("NetworkPolicyIsEnforced", "pkg/agent/netpol/netpol.go", func(c *conformance) error {
		for _, pod := range []string{"open", "isolated"} {
			address, err := c.get(`{.status.podIP}`, "pods/"+pod)
			if err != nil {
				return err
			}
			// Network policies never block traffic from a pod's own node.
			if err := c.curlPod(agentNode, address); err != nil {
				return fmt.Errorf("pod %s does not serve: %w", pod, err)
			}
			switch err := c.curlPod(serverNode, address); {
			case pod == "open" && err != nil:
				return fmt.Errorf("the pod network does not work: %w", err)
			case pod == "isolated" && err == nil:
				return fmt.Errorf("the isolated pod answers another node: enforcement is %w", errAbsent)
			}
		}
		return nil
	})
	c.knownGap("NetworkPolicyRulesHaveTheirComment", "pkg/agent/netpol/netpol.go", func(c *conformance) error {
		return findText(c.run(agentNode, "iptables-save"), upstream.PolicyRuleComment)
	})
	c.knownGap("ProgramsAreUnpackedIntoTheDataDirectory", "cmd/k3s/main.go", func(c *conformance) error {
		return c.findFile(upstream.BinariesDir + "/current")
	})
	c.knownGap("EncryptionKeyIsACredentialFile", "pkg/daemons/control/deps/deps.go", func(c *conformance) error {
		return c.findFile(upstream.EncryptionConfig)
	})
	c.knownGap("AgentOpensATunnel", "pkg/agent/tunnel/tunnel.go, pkg/daemons/control/tunnel.go", func(c *conformance) error {
		return findText(c.log(server), "Handling backend connection request ["+agentNode+"]")
	})
	for _, command := range []struct{ name, source, args string }{
		{"TokenCommandWorks", "pkg/cli/token/token.go", "token create"},
		{"CertificateCommandWorks", "pkg/cli/cert/cert.go", "certificate check"},
		{"SecretsEncryptCommandWorks", "pkg/cli/secretsencrypt/secrets_encrypt.go", "secrets-encrypt status"},
		{"EtcdSnapshotCommandExists", "pkg/cli/cmds/etcd_snapshot.go", "etcd-snapshot --help"},
	} {
		c.knownGap(command.name, command.source, func(c *conformance) error { return c.tryCommand(command.args) })
	}
}

func (c *conformance) probeServedKinds() error {
	for version, kinds := range upstream.ServedKinds {
		path := "/apis/" + version
		if version == "v1" {
			path = "/api/v1"
		}
		resources, err := c.kubectlOn(serverNode, "get", "--raw", path)
		if err != nil {
			return fmt.Errorf("%s is %w: %w", version, errAbsent, err)
		}
		for _, kind := range kinds {
			if err := findText(resources, fmt.Sprintf(`"kind":%q`, kind)); err != nil {
				return fmt.Errorf("%s: %w", version, err)
			}
		}
	}
	return nil
}

func (c *conformance) curlPod(node, address string) error {
	_, err := c.Exec(c.t.Context(), node, "curl", "--silent", "--show-error", "--max-time", "2", "http://"+address+":8080/")
	return err
}

func (c *conformance) checkShutdownLog() {
	c.check("FailedComponentLogsAShutdownRequest", "pkg/signals/signals.go, pkg/executor/embed/embed.go", func(c *conformance) {
		agent := c.start(agentNode, c.agentArgs(c.caHash(), "--kubelet-arg", "no-such-flag=1")...)
		c.waitLog(agent, `level=error msg="Shutdown request received: `, "kubelet exited")
		c.waitExit(agent)
		require.Contains(c.t, upstream.ExitReason(c.log(agent)), "no-such-flag")
		require.NoError(c.t, agent.err, "the exit code is 0")
	})
}

// checkRestart starts the stopped server with changed files and flags.
func (c *conformance) checkRestart() (server *k3sProcess) {
	const coreDNS = manifestsDir + "coredns.yaml"
	caHash, bundled, certificate := c.caHash(), c.read(serverNode, coreDNS), c.read(serverNode, adminCertFile)
	c.remove(serverNode, serverCAFile)
	c.write(serverNode, coreDNS, "# edited\n")
	c.write(serverNode, k3sConfigDir+"config.yaml.d/50-test.yaml", "node-label+: [from-drop-in=second]")
	server = c.startServer("--disable", "disabled")

	c.check("MissingCAIsRestoredFromTheDatastore", "pkg/cluster/bootstrap.go", func(c *conformance) {
		require.Equal(c.t, caHash, c.caHash())
	})
	c.check("BundledManifestIsRewrittenAtEachStart", "pkg/deploy/stage.go", func(c *conformance) {
		c.waitOutput(shortTimeout, bundled, serverNode, "cat", coreDNS)
	})
	c.check("DisableDeletesAUserManifestAndItsObjects", "pkg/deploy/controller.go", func(c *conformance) {
		c.waitConfigMap("disabled", "")
		c.waitRemoved(manifestsDir + "disabled.yaml")
	})
	c.check("CoreDNSKeepsItsReplicaCount", "manifests/coredns.yaml, pkg/deploy/controller.go", func(c *conformance) {
		c.waitRemoved(manifestsDir + "disabled.yaml") // coredns.yaml is applied before it
		c.waitFor(shortTimeout, "2", "{.spec.replicas}", "--namespace=kube-system", "deployment", "coredns")
	})
	c.check("NodeLabelsAreUpdatedButNeverRemoved", "pkg/agent/run.go", func(c *conformance) {
		c.waitFor(shortTimeout, "second yes", "{.metadata.labels.from-drop-in} {.metadata.labels.dropped}", "node", serverNode)
	})
	c.knownGap("CertificatesLastAYearAndSurviveARestart", "pkg/daemons/control/deps/deps.go", func(c *conformance) error {
		c.requireLastsAYear(certificate)
		if c.read(serverNode, adminCertFile) != certificate {
			return fmt.Errorf("the certificate from before the restart is %w", errAbsent)
		}
		return nil
	})
	return server
}

const day = 24 * time.Hour

func (c *conformance) requireLastsAYear(certificate string) {
	c.t.Helper()
	block, _ := pem.Decode([]byte(certificate))
	require.NotNil(c.t, block)
	parsed, err := x509.ParseCertificate(block.Bytes)
	require.NoError(c.t, err)
	require.WithinDuration(c.t, time.Now().Add(365*day), parsed.NotAfter, 2*day)
}

func (c *conformance) waitRemoved(path string) {
	c.t.Helper()
	c.eventually(shortTimeout, path+" is removed", func() error {
		_, err := c.Exec(c.t.Context(), serverNode, "test", "!", "-e", path)
		return err
	})
}

// checkBootstrapData starts the stopped server with credentials that differ from the datastore's, and then with none.
func (c *conformance) checkBootstrapData() (server *k3sProcess) {
	const source, passwd = "pkg/cluster/bootstrap.go", k3sServerDir + "cred/passwd"
	c.check("ChangedPasswdFileIsFatal", source, func(c *conformance) {
		c.write(serverNode, passwd, strings.ReplaceAll(c.read(serverNode, passwd), agentPassword, "changed"))
		server := c.start(serverNode, "server")
		defer c.stop(server)
		c.waitLog(server, "level=fatal", passwd+" newer than datastore")
		c.waitExit(server)
		require.Error(c.t, server.err)
	})

	// This is the state of a node that has restored a copy of state.db.
	caHash := c.caHash()
	c.remove(serverNode, k3sServerDir+"tls")
	c.remove(serverNode, k3sServerDir+"cred")
	server = c.startServer()
	c.check("DatastoreAndTokenRestoreAllCredentials", source, func(c *conformance) {
		require.Equal(c.t, caHash, c.caHash())
		require.Contains(c.t, c.read(serverNode, passwd), agentPassword)
	})
	return server
}

// checkEtcd starts the stopped server with embedded etcd.
func (c *conformance) checkEtcd() (server *k3sProcess) {
	args := []string{"--cluster-init", "--disable", "coredns,traefik,servicelb,local-storage"}
	for _, names := range upstream.ElectedComponentFlags {
		args = append(args, "--"+names[0], "leader-elect-lease-duration=20s")
	}
	server = c.startServer(args...)
	c.check("ClusterInitMigratesSQLiteToEtcd", "pkg/etcd/etcd.go", func(c *conformance) {
		c.waitFor(shortTimeout, "open", "{.metadata.name}", "service", "open")
		require.NoFileExists(c.t, c.hostPath(serverNode, upstream.SQLite))
		c.requirePaths(serverNode, upstream.SQLiteMigrated, upstream.EtcdWAL+"/*.wal")
	})
	c.check("EtcdServesClientsOnLoopback", "pkg/etcd/etcd.go", func(c *conformance) {
		require.Len(c.t, c.etcdMemberIDs(serverNode), 1)
		_, err := c.postEtcd(serverNode, "maintenance/defragment", "{}")
		require.NoError(c.t, err)
	})
	c.knownGap("StartDefragmentsEtcd", "pkg/etcd/etcd.go", func(c *conformance) error {
		return findText(c.log(server), "Defragmenting etcd database")
	})
	c.check("DisableDeletesABundledAddOn", "pkg/deploy/stage.go, pkg/deploy/controller.go", func(c *conformance) {
		c.waitFor(shortTimeout, "", "{.metadata.name}", "--namespace=kube-system", "deployment", "coredns")
		c.waitRemoved(manifestsDir + "coredns.yaml")
		c.waitFor(shortTimeout, "", "{.metadata.name}", "storageclass", "local-path")
	})
	c.check("DisableUninstallsTraefikAndServiceLB", "pkg/cloudprovider/cloudprovider.go", func(c *conformance) {
		c.waitFor(readyTimeout, "", "{.items[*].metadata.name}", "--namespace=kube-system", "daemonsets")
		c.waitFor(readyTimeout, "", "{.metadata.name}", "--namespace=kube-system", "deployment", "traefik")
	})
	// With SQLite there is no leader election.
	c.check("ComponentsHoldLeasesAsConfigured", "pkg/daemons/control/server.go", func(c *conformance) {
		for _, lease := range []string{"kube-controller-manager", "k3s-cloud-controller-manager", "kube-scheduler"} {
			c.waitFor(shortTimeout, "20", "{.spec.leaseDurationSeconds}", "--namespace=kube-system", "lease", lease)
		}
	})
	c.check("SupervisorHoldsTwoLeases", "pkg/server/server.go, pkg/etcd/etcd.go", func(c *conformance) {
		c.waitFor(shortTimeout, "k3s k3s-etcd", "{.items[*].metadata.name}", "--namespace=kube-system", "leases", "k3s", "k3s-etcd")
	})
	return server
}

func (c *conformance) checkClusterReset() {
	c.check("ClusterResetReportsSuccessAndExits", "pkg/etcd/etcd.go, pkg/cluster/managed.go", func(c *conformance) {
		reset := c.start(serverNode, "server", "--cluster-reset")
		c.waitLog(reset, upstream.ResetDone)
		c.waitExit(reset)
		c.requirePaths(serverNode, upstream.ResetFlag, upstream.TLSBackups)
	})
}

// checkRenewal starts the stopped server with a certificate that is as close to its expiry as Muster lets it come.
func (c *conformance) checkRenewal() (server *k3sProcess) {
	load := func(name string) tls.Certificate {
		base := c.hostPath(serverNode, k3sServerDir+"tls/"+name)
		pair, err := tls.LoadX509KeyPair(base+".crt", base+".key")
		require.NoError(c.t, err)
		return pair
	}
	ca, admin := load("client-ca"), load("client-admin").Leaf
	admin.NotAfter = time.Now().Add(60 * day)
	expiring, err := x509.CreateCertificate(rand.Reader, admin, ca.Leaf, admin.PublicKey, ca.PrivateKey)
	require.NoError(c.t, err)
	c.write(serverNode, adminCertFile, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: expiring})))
	server = c.startServer()

	c.check("StartRenewsAnExpiringCertificate", "pkg/daemons/control/deps/deps.go", func(c *conformance) {
		c.requireLastsAYear(c.read(serverNode, adminCertFile))
	})
	c.knownGap("TokenRotateReplacesTheServerToken", "pkg/server/handlers/token.go", func(c *conformance) error {
		if err := c.tryCommand("token rotate --token " + serverPassword + " --new-token rotated"); err != nil {
			return err
		}
		c.waitOutput(shortTimeout, "rotated", serverNode, "cat", upstream.ServerToken)
		return nil
	})
	return server
}
