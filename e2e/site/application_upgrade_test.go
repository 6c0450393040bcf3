package site

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/roles/rollout"
)

// upgradeCase rolls out bundles in its own namespace, on a site whose pods are simulated.
type upgradeCase struct {
	*testSite

	t              *testing.T
	dir, namespace string
	uninstall      []string
}

func (c *upgradeCase) chart(name string, policy bundle.Policy, objects ...string) bundletest.Chart {
	files := map[string]string{"templates/all.yaml": strings.Join(objects, "\n---\n")}
	return bundletest.Chart{Name: name, Namespace: c.namespace, Files: files, Policy: policy}
}

func (c *upgradeCase) command(version string, charts []bundletest.Chart) []string {
	path := filepath.Join(c.dir, c.namespace+version+".tar")
	spec := bundletest.Spec{Version: c.namespace + "-" + version, Charts: charts, Uninstall: c.uninstall}
	bundletest.Build(c.t, spec).WriteArchive(c.t, path)
	return []string{"muster", "rollout", "start", "--wait", "ocifile:" + path}
}

func (c *upgradeCase) passes(version string, charts ...bundletest.Chart) {
	c.t.Helper()
	c.run("n1", c.command(version, charts)...)
}

// fails returns the output of a rollout that halts, as one line.
func (c *upgradeCase) fails(version string, charts ...bundletest.Chart) string {
	c.t.Helper()
	return strings.Join(strings.Fields(c.requireExit(1, "n1", c.command(version, charts)...)), " ")
}

// rollsBack requires that a version fails for a reason, and that the previous one works again.
func (c *upgradeCase) rollsBack(version, reason string, charts ...bundletest.Chart) {
	c.t.Helper()
	out := c.fails(version, charts...)
	require.Contains(c.t, out, reason)
	require.Contains(c.t, out, "The site runs application")
	now, err := c.rollout("n1")
	require.NoError(c.t, err)
	require.Equal(c.t, rollout.ModeInstalled, now.Application.State)
}

// get returns a field of an object, or "" if that does not exist.
func (c *upgradeCase) get(object, field string) string {
	c.t.Helper()
	return c.kube("get", object, "--ignore-not-found", "-o", "jsonpath={"+field+"}")
}

func (c *upgradeCase) kube(args ...string) string {
	c.t.Helper()
	out, err := c.kubectl(append(args, "-n", c.namespace)...)
	require.NoError(c.t, err)
	return out
}

// workloadOf returns a workload with the label version. extra holds further entries of its pods' spec.
func workloadOf(kind, name, version, extra string) string {
	return fmt.Sprintf(`{apiVersion: apps/v1, kind: %s, metadata: {name: %s}, spec: {selector: {matchLabels: {app: %[2]s}},
  template: {metadata: {labels: {app: %[2]s, version: %s}},
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: app, image: "muster.test/pod:1"}], %s}}}}`,
		kind, name, version, extra)
}

// jobOf returns a Job. metadata and spec hold further entries.
func jobOf(name, version, metadata, spec string) string {
	return fmt.Sprintf(`{apiVersion: batch/v1, kind: Job, metadata: {name: %s, %s}, spec: {template: {spec: {
  restartPolicy: Never, terminationGracePeriodSeconds: 1,
  containers: [{name: job, image: "muster.test/pod:1", args: [%s]}]}}, %s}}`, name, metadata, version, spec)
}

// crdOf returns the CRD of the kind Vault. Its last version is the one that is stored.
func crdOf(group string, versions ...string) string {
	var list []string
	for i, version := range versions {
		list = append(list, fmt.Sprintf(`{name: %s, served: true, storage: %t, subresources: {status: {}},
  schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}`,
			version, i == len(versions)-1))
	}
	return fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: vaults.%s},
  spec: {group: %[1]s, scope: Namespaced, names: {kind: Vault, plural: vaults}, versions: [%s]}}`,
		group, strings.Join(list, ", "))
}

// deadWebhook returns an admission webhook without a server, for some resources of a namespace.
func deadWebhook(namespace, resources string) string {
	return fmt.Sprintf(`{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration,
  metadata: {name: %s}, webhooks: [{name: dead.example.com, admissionReviewVersions: [v1], sideEffects: None,
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %[1]s}},
    rules: [{apiGroups: ["*"], apiVersions: [v1], operations: ["*"], resources: [%s]}],
    clientConfig: {service: {namespace: %[1]s, name: admission}}}]}`, namespace, resources)
}

const (
	unschedulable = "nodeSelector: {disk: none}"
	dataClaim     = `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}`
	podVersion = ".spec.template.metadata.labels.version"
	objectUID  = ".metadata.uid"
)

var (
	standard  = bundle.Policy{}
	impatient = bundle.Policy{Timeout: bundle.Timeout(3 * time.Second)}
)

// The site's deadline stays at ten minutes, so a failure that is not recognised as definite makes the test time out.
func TestLongApplication_GetsFromAnyVersionToTheNext(t *testing.T) {
	t.Parallel()
	config, dir := newConfig(t), t.TempDir()
	config.MinimumNodes = 1
	site := startSite(t, 1, config, withHelm(t), func(o *siteOptions) { o.Binds = map[string]string{dir: dir} })
	site.waitReady(readyTimeout)
	for _, tc := range []struct {
		name string
		run  func(*upgradeCase)
	}{
		{"added-webhook", rollbackRemovesAnAddedChart},
		{"templated-crd", rollbackKeepsATemplatedCRD},
		{"operator", operatorsWorkloadIsAssessed},
		{"on-delete", podsThatMissAChangeAreNoEvidence},
		{"repair", repairEndsWithAVerdict},
		{"immutable-job", immutableJobIsReplacedOnRequest},
		{"namespace-labels", namespaceKeepsItsLabels},
		{"addons", addonIsConfiguredAndAwaited},
	} {
		t.Run(tc.name, func(t *testing.T) { tc.run(&upgradeCase{testSite: site, t: t, dir: dir, namespace: tc.name}) })
	}
}

func rollbackRemovesAnAddedChart(c *upgradeCase) {
	web := func(version string) bundletest.Chart {
		return c.chart("web", standard, workloadOf("Deployment", "web", version, ""), `{apiVersion: networking.k8s.io/v1,
  kind: Ingress, metadata: {name: web}, spec: {rules: [{host: `+version+`.example}]}}`)
	}
	c.passes("v1", web("v1"))
	c.rollsBack("v2", "controller-", web("v2"), c.chart("controller", impatient,
		workloadOf("Deployment", "controller", "v2", unschedulable), deadWebhook(c.namespace, "ingresses"), dataClaim))
	require.Equal(c.t, "v1.example", c.get("ingress/web", ".spec.rules[0].host"))
	require.Empty(c.t, c.get("deployment/controller", objectUID))
	require.Empty(c.t, c.kube("get", "secrets", "-l", "name=controller", "-o", "name"))
	require.NotEmpty(c.t, c.get("pvc/data", objectUID))
	c.passes("v3", web("v3"))
}

func rollbackKeepsATemplatedCRD(c *upgradeCase) {
	const group, versions = "crd.example", ".spec.versions[*].name"
	first := c.chart("operator", standard, workloadOf("Deployment", "operator", "v1", ""), crdOf(group, "v1beta1"))
	c.passes("v1", first)
	c.rollsBack("v2", "operator-", c.chart("operator", impatient,
		workloadOf("Deployment", "operator", "v2", unschedulable), crdOf(group, "v1beta1", "v1")))
	require.Equal(c.t, "v1", c.get("deployment/operator", podVersion))
	require.Equal(c.t, "v1beta1 v1", c.get("crd/vaults."+group, versions))
	first.Values = "revision: 3"
	c.passes("v3", first)
	require.Equal(c.t, "v1beta1 v1", c.get("crd/vaults."+group, versions))
}

// The test plays the operator.
func operatorsWorkloadIsAssessed(c *upgradeCase) {
	monitoring := func(policy bundle.Policy, version string) bundletest.Chart {
		chart := c.chart("monitoring", policy,
			"{apiVersion: operator.example/v1, kind: Vault, metadata: {name: main}, spec: {version: "+version+"}}")
		chart.Files["crds/crd.yaml"] = crdOf("operator.example", "v1")
		return chart
	}
	const vault = "vaults.operator.example/main"
	c.passes("v1", monitoring(impatient, "v1"))
	owner := fmt.Sprintf(
		"{name: db, ownerReferences: [{apiVersion: operator.example/v1, kind: Vault, name: main, uid: %s}]}",
		c.get(vault, objectUID))
	c.create(strings.Replace(workloadOf("StatefulSet", "db", "v1", unschedulable), "{name: db}", owner, 1))
	out := c.fails("v2", monitoring(impatient, "v2"))
	require.Contains(c.t, out, c.namespace+"/db-0")
	require.Contains(c.t, out, "The site runs application", "the previous version had the same fault")

	c.kube("delete", "statefulset/db")
	setAvailable := func(status string) {
		c.kube("patch", vault, "--subresource=status", "--type=merge",
			"-p", `{"status":{"conditions":[{"type":"Available","reason":"NoPodReady","status":"`+status+`"}]}}`)
	}
	setAvailable("False")
	require.Contains(c.t, c.fails("v3", monitoring(impatient, "v3")), "NoPodReady")
	setAvailable("True")
	c.passes("v4", monitoring(standard, "v4"))
}

func (c *upgradeCase) create(manifest string) {
	c.t.Helper()
	const script = `printf '%s\n%s\n' --- "$1" | KUBECONFIG=/etc/rancher/k3s/k3s.yaml k3s kubectl create -n "$2" -f -`
	c.run("n1", "/bin/sh", "-c", script, "sh", manifest, c.namespace)
}

func immutableJobIsReplacedOnRequest(c *upgradeCase) {
	const args = ".spec.template.spec.containers[0].args[0]"
	app := func(version string, policy bundle.Policy, spec string) bundletest.Chart {
		return c.chart("app", policy, workloadOf("Deployment", "web", version, ""), jobOf("seed", version, "", spec))
	}
	c.passes("v1", app("v1", standard, ""))
	job := c.get("job/seed", objectUID)
	c.rollsBack("v2", "`replace: true`: Job.batch \"seed\" is invalid: spec.template: field is immutable",
		app("v2", standard, ""))
	require.Equal(c.t, job, c.get("job/seed", objectUID))
	c.passes("v3", app("v3", bundle.Policy{Replace: true}, ""))
	require.Equal(c.t, "v3", c.get("job/seed", args))
	c.rollsBack("v4", "Job seed", app("v4", bundle.Policy{Replace: true}, "activeDeadlineSeconds: 1"))
	require.Empty(c.t, c.get("job/seed", objectUID), "neither version's Job runs again")
	require.Equal(c.t, "v3", c.get("deployment/web", podVersion))
}

func namespaceKeepsItsLabels(c *upgradeCase) {
	namespace := func(labels string) string {
		return fmt.Sprintf("{apiVersion: v1, kind: Namespace, metadata: {name: %s, labels: {%s}}}", c.namespace, labels)
	}
	labels := func() string { return c.get("namespace/"+c.namespace, ".metadata.labels") }
	policy := c.chart("policy", standard, namespace("pod-security.kubernetes.io/enforce: baseline"))
	web := c.chart("web", standard, workloadOf("Deployment", "web", "v2", ""))
	c.passes("v1", policy, web, c.chart("extra", standard, namespace("tier: edge")))
	require.Contains(c.t, labels(), "baseline")
	require.Contains(c.t, labels(), "edge")

	c.uninstall = []string{c.namespace + "/extra"}
	c.passes("v2", policy)
	c.eventually(readyTimeout, "the chart is uninstalled", func() error {
		if now := labels(); strings.Contains(now, "edge") {
			return fmt.Errorf("the labels are %s", now)
		}
		return nil
	})
	require.Contains(c.t, labels(), "baseline")
	require.Equal(c.t, "v2", c.get("deployment/web", podVersion), "it is no longer listed, but was not to be uninstalled")
}

func addonIsConfiguredAndAwaited(c *upgradeCase) {
	ingress := c.chart("ingress", standard,
		"{apiVersion: helm.cattle.io/v1, kind: HelmChartConfig, metadata: {name: traefik, namespace: kube-system}}",
		"{apiVersion: hub.traefik.io/v1, kind: Vault, metadata: {name: late}}")
	command := c.command("v1", []bundletest.Chart{ingress})
	c.run("n1", append(command, "--wait=false")...)
	c.eventually(readyTimeout, "Helm has failed more than three times", func() error {
		if attempts := strings.Count(c.agentLog("n1"), c.namespace+"/ingress"); attempts <= 4 {
			return fmt.Errorf("it has run %d times", attempts)
		}
		return nil
	})
	c.create(crdOf("hub.traefik.io", "v1"))
	c.waitRollout("n1", rollout.PhaseDone)

	c.rollsBack("v2", "it has no address", ingress, c.chart("web", impatient, `{apiVersion: v1, kind: Service,
  metadata: {name: web}, spec: {type: LoadBalancer, loadBalancerClass: none.example/lb, ports: [{port: 80}]}}`))
}

func podsThatMissAChangeAreNoEvidence(c *upgradeCase) {
	app := func(policy bundle.Policy, key, version string) bundletest.Chart {
		objects := []string{secretOf("db", "key: "+key)}
		for _, workload := range []string{
			workloadOf("StatefulSet", "db", version, "volumes: [{name: s, secret: {secretName: db}}]"),
			workloadOf("DaemonSet", "agent", version, ""),
		} {
			objects = append(objects, strings.Replace(workload, "spec: {", "spec: {updateStrategy: {type: OnDelete}, ", 1))
		}
		return c.chart("app", policy, objects...)
	}
	c.passes("v1", app(standard, "old", "v1"))
	pod := c.get("pod/db-0", objectUID)
	c.rollsBack("v2", "db-0 has not restarted", app(impatient, "new", "v1"))
	require.Equal(c.t, pod, c.get("pod/db-0", objectUID), "it has the right key again")
	c.passes("v3", app(bundle.Policy{Replace: true}, "old", "v3"))
	require.Equal(c.t, "v3 v3", c.get("pods", ".items[*].metadata.labels.version"))
}

func repairEndsWithAVerdict(c *upgradeCase) {
	c.passes("v1", c.chart("app", impatient, configMapOf("app", ""), dataClaim))
	c.kube("delete", "configmap/app", "pvc/data")
	out := c.requireExit(1, "n1", "muster", "rollout", "repair")
	c.t.Log(out, c.why("n1"))
	require.Contains(c.t, out, "muster-claim.repair.data")
	require.NotEmpty(c.t, c.get("configmap/app", objectUID))
	_, err := c.kubectl("delete", "configmap/muster-claim.repair.data", "-n", "kube-system")
	require.NoError(c.t, err)
	c.t.Log(c.run("n1", "muster", "rollout", "repair"))
	require.NotEmpty(c.t, c.get("pvc/data", objectUID))
}
