package site

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s"
)

func TestLongManifest_KeepsItsGuarantees(t *testing.T) {
	t.Parallel()
	r := newHelmRig(t)
	for name, run := range map[string]func(*helmCase){
		"generated": rollbackRestoresGeneratedSecrets, "shared": secretOfAnotherChartRestartsPods,
		"drift": editedObjectsAreRestored, "vanished": vanishedClaimsAreNotReplaced, "errors": helmErrorsAreRecognised,
	} {
		t.Run(name, func(t *testing.T) { run(&helmCase{helmRig: r, t: t, namespace: name}) })
	}
}

func secretOf(metadata, data string) string {
	return "{apiVersion: v1, kind: Secret, metadata: {name: " + metadata + "}, stringData: {" + data + "}}"
}

func consumerOf(secret string) string {
	return workloadOf("Deployment", secret, "v1", "volumes: [{name: s, secret: {secretName: "+secret+"}}]")
}

func (c *helmCase) accept(chart helm.Chart) {
	c.t.Helper()
	require.NoError(c.t, c.direct.Accept(c.t.Context(), chart, c.trials))
}

func (c *helmCase) repair(charts ...helm.Chart) {
	c.t.Helper()
	require.NoError(c.t, c.direct.Repair(c.t.Context(), charts))
}

// kubectl changes an object as an admin would.
func (c *helmCase) kubectl(method, api, object, body string) {
	c.t.Helper()
	_, err := c.api.Do(c.t.Context(), method, c.path(api, object)+"?fieldManager=kubectl-edit", []byte(body))
	require.NoError(c.t, err)
}

func (c *helmCase) secretData(name string) map[string][]byte {
	c.t.Helper()
	var secret corev1.Secret
	require.NoError(c.t, json.Unmarshal([]byte(c.read(coreAPI, "secrets/"+name)), &secret))
	return secret.Data
}

func (c *helmCase) deployment(name string) appsv1.DeploymentSpec {
	c.t.Helper()
	var d appsv1.Deployment
	require.NoError(c.t, json.Unmarshal([]byte(c.read(appsAPI, "deployments/"+name)), &d))
	return d.Spec
}

func rollbackRestoresGeneratedSecrets(c *helmCase) {
	const random = `password: "{{ randAlpha 12 }}"`
	hook := secretOf(`hook, annotations: {helm.sh/hook: "pre-install,pre-upgrade"}`, random)
	good := c.chartOf("app", secretOf("db", random), hook, consumerOf("hook"))
	c.upgrade(good)
	c.accept(good)
	db, hooked := c.secretData("db"), c.secretData("hook")
	c.upgrade(c.chartOf("app", secretOf("db", random+", extra: x"), hook, consumerOf("hook"), secretOf("added", random), dataClaim))
	require.NotEqual(c.t, hooked, c.secretData("hook"))
	onTrial := c.deployment("hook")
	c.rollBack(good)
	require.Equal(c.t, db, c.secretData("db"))
	require.Equal(c.t, hooked, c.secretData("hook"))
	require.NotEqual(c.t, onTrial, c.deployment("hook"))
	require.NotEmpty(c.t, c.secretData("added"), "the volume may depend on it")
}

func secretOfAnotherChartRestartsPods(c *helmCase) {
	keys := func(till string) helm.Chart {
		return c.chartOf("keys", secretOf("till", "key: "+till), secretOf("db", "key: same"))
	}
	app := c.chartOf("app", consumerOf("till"), consumerOf("db"))
	c.upgrade(keys("old"))
	c.upgrade(app)
	till, db := c.deployment("till"), c.deployment("db")
	c.repair(keys("old"), app)
	require.Equal(c.t, till, c.deployment("till"))
	c.upgrade(keys("new"))
	c.repair(keys("new"), app)
	require.NotEqual(c.t, till.Template, c.deployment("till").Template)
	require.Equal(c.t, db, c.deployment("db"))
}

func editedObjectsAreRestored(c *helmCase) {
	app := c.chartOf("app", secretOf("till", "key: right"), consumerOf("till"), configMapOf("app", ""),
		workloadOf("Deployment", "web", "v1", ""),
		"{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: http, port: 80}]}}")
	c.upgrade(app)
	till, web := c.deployment("till"), c.deployment("web")
	c.kubectl(http.MethodPatch, coreAPI, "secrets/till", `{"stringData":{"key":"wrong"}}`)
	c.kubectl(http.MethodPatch, coreAPI, "services/web", `{"spec":{"ports":[{"name":"http","port":81}]}}`)
	c.kubectl(http.MethodPatch, appsAPI, "deployments/web", `{"spec":{"replicas":0}}`)
	c.kubectl(http.MethodDelete, coreAPI, "configmaps/app", "")
	c.repair(app)
	require.Equal(c.t, "right", string(c.secretData("till")["key"]))
	require.NotEqual(c.t, till.Template, c.deployment("till").Template, "a pod may have read the wrong key")
	require.Equal(c.t, web, c.deployment("web"))
	require.Contains(c.t, c.read(coreAPI, "services/web"), `"ports":[{"name":"http","protocol":"TCP","port":80,`)
	c.uid(coreAPI, "configmaps/app")
	c.upgrade(c.chartOf("app", dataClaim))
	require.Empty(c.t, c.read(coreAPI, "configmaps/app"), "Helm still owns it")
}

func vanishedClaimsAreNotReplaced(c *helmCase) {
	const ofChart, ofSet = "persistentvolumeclaims/data", "persistentvolumeclaims/data-db-0"
	app := c.chartOf("app", dataClaim, strings.Replace(workloadOf("StatefulSet", "db", "v1", ""), "spec: {", `spec: {
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}], `, 1))
	c.upgrade(app)
	require.Eventually(c.t, func() bool { return c.read(coreAPI, ofSet) != "" }, readyTimeout, time.Second)
	c.accept(app)
	c.kubectl(http.MethodDelete, appsAPI, "statefulsets/db", "")
	c.repair(app)
	c.uid(appsAPI, "statefulsets/db") // its claim still exists

	c.kubectl(http.MethodDelete, coreAPI, "", "") // the namespace, with Helm's records
	require.Eventually(c.t, func() bool { return c.read(coreAPI, "") == "" }, readyTimeout, time.Second)
	for _, claim := range []string{"data", "data-db-0"} {
		c.fails(app, rollbackOptions, helm.Definite)
		require.Empty(c.t, c.list(c.namespace, "persistentvolumeclaims"))
		_, err := c.api.Do(c.t.Context(), http.MethodDelete, k3s.ClaimRecordPath(c.namespace, claim), nil)
		require.NoError(c.t, err)
	}
	c.rollBack(app)
	c.accept(app)
	c.kubectl(http.MethodDelete, coreAPI, ofChart, "")
	require.Eventually(c.t, func() bool { return c.read(coreAPI, ofChart) == "" }, readyTimeout, time.Second)
	c.repair(app)
	require.Empty(c.t, c.read(coreAPI, ofChart))
	objects, err := c.direct.Observe(c.t.Context(), app)
	require.NoError(c.t, err)
	require.Contains(c.t, objects[0].NotReady, "delete configmap muster-claim.vanished.data")

	c.t.Log("a claim that is being deleted would go with its pod")
	_, err = c.api.Do(c.t.Context(), http.MethodDelete, k3s.ClaimRecordPath(c.namespace, "data"), nil)
	require.NoError(c.t, err)
	require.Eventually(c.t, func() bool { return c.read(coreAPI, ofSet) != "" }, readyTimeout, time.Second)
	c.accept(app)
	c.kubectl(http.MethodPatch, coreAPI, ofSet, `{"metadata":{"finalizers":["example.com/in-use"]}}`)
	c.kubectl(http.MethodDelete, coreAPI, ofSet, "")
	c.fails(app, c.nextTrial(), helm.Definite)
}

// Helm has only text for its errors. This pins the wordings that TestLongHelm_GetsPastObstacles does not depend on.
func helmErrorsAreRecognised(c *helmCase) {
	service := func(name string) string {
		return "{apiVersion: v1, kind: Service, metadata: {name: " + name + "}, spec: {type: NodePort, ports: [{port: 80, nodePort: 30081}]}}"
	}
	job := jobOf("seed", "v1", "", "")
	c.upgrade(c.chartOf("other", configMapOf("taken", ""), service("first")))
	c.upgrade(c.chartOf("app", job))
	for _, tc := range []struct {
		objects []string
		kind    helm.FailureKind
		message string
	}{
		{[]string{`{{ fail "no" }}`}, helm.Unclassified, `^execution error .*: no$`},
		{[]string{"{apiVersion: hub.traefik.io/v1, kind: API, metadata: {name: a}}"}, helm.Pending, `no matches for kind`},
		{[]string{job, configMapOf("taken", "")}, helm.NeedsAdopt, `cannot be imported into the current release$`},
		{[]string{job, invalidObject}, helm.Definite, `Service "invalid" is invalid`},
		{[]string{job, service("second")}, helm.Unclassified, `already allocated`},
		{[]string{jobOf("seed", "v2", "", "")}, helm.NeedsReplace, `^Job.batch "seed" is invalid: spec.template: field is immutable$`},
		// A hook that could not be created has not failed, so its own error is reported.
		{[]string{job, jobOf("hook", "v1", "annotations: {helm.sh/hook: pre-upgrade}", "parallelism: -1")}, helm.Definite, `parallelism`},
	} {
		var refused *helm.ChartError
		require.ErrorAs(c.t, c.direct.Apply(c.t.Context(), c.chartOf("app", tc.objects...), c.nextTrial()), &refused)
		assert.Regexp(c.t, tc.message, refused.Message)
		assert.Equal(c.t, tc.kind, refused.Kind, refused.Message)
	}
}
