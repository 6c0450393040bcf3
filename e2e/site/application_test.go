package site

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
)

// workloadChart has one workload, whose pods run the command in the value "run". Any command but serve exits with 1.
const workloadChart = `apiVersion: apps/v1
kind: {{ .Values.kind }}
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app: {{ .Release.Name }}}}
  template:
    metadata: {labels: {app: {{ .Release.Name }}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: app
          image: muster.test/pod:1
          args: [{{ .Values.run | default "serve" }}]
          env: [{name: VERSION, value: "{{ required "set a version" .Values.version }}{{ .Values.password }}"}]
          readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}
{{- if .Values.claim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
{{- end }}
{{- if .Values.badHook }}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: leftover}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: post-upgrade}}
spec:
  backoffLimit: 0
  template: {spec: {restartPolicy: Never, containers: [{name: job, image: "muster.test/pod:1", args: [fail]}]}}
{{- end }}
`

// shopSite is a master and a worker that run the charts db, agent and web.
type shopSite struct {
	*testSite

	dir, master, worker string
}

// bundle returns a bundle whose charts have the version, and then these values, as YAML entries.
func (s shopSite) bundle(version, db, agent, web string) string {
	chart := func(name, kind, values string) bundletest.Chart {
		return bundletest.Chart{
			Name: name, Namespace: "shop", Files: map[string]string{"templates/all.yaml": workloadChart},
			Values: fmt.Sprintf("{kind: %s, version: %s, %s}", kind, version, values),
		}
	}
	path := filepath.Join(s.dir, version+".tar")
	bundletest.Build(s.t, bundletest.Spec{Version: version, Charts: []bundletest.Chart{
		chart("db", "StatefulSet", db), chart("agent", "DaemonSet", agent), chart("web", "Deployment", web),
	}}).WriteArchive(s.t, path)
	return "ocifile:" + path
}

func (s shopSite) start(bundle string, flags ...string) []string {
	return append([]string{"muster", "rollout", "start", bundle}, flags...)
}

// waitServing waits until the site has settled on a version, and exactly these pods are ready.
func (s shopSite) waitServing(version, pods string) {
	s.t.Helper()
	s.eventually(readyTimeout, "the site serves "+pods, func() error {
		now, err := s.rollout(s.master)
		if a := now.Application; a == nil || a.State != rollout.ModeInstalled || a.Version != version {
			return fmt.Errorf("the application is %+v (error: %w)", a, err)
		}
		got, err := s.kubectl("get", "pods", "-n", "shop", "-l", "app", "-o", "jsonpath={range .items[*]}"+
			"{.metadata.labels.app}={.spec.containers[0].env[0].value}:{.status.containerStatuses[0].ready} {end}")
		if err == nil && strings.TrimSpace(strings.ReplaceAll(got, ":true", "")) != pods {
			err = fmt.Errorf("the pods are %s", got)
		}
		return err
	})
}

func (s shopSite) claimUID() string {
	s.t.Helper()
	uid, err := s.kubectl("get", "pvc", "data", "-n", "shop", "-o", "jsonpath={.metadata.uid}{.metadata.deletionTimestamp}")
	require.NoError(s.t, err)
	return uid
}

func allAt(version string) string {
	return fmt.Sprintf("agent=%s agent=%[1]s db=%[1]s web=%[1]s", version)
}

func TestLongApplication_IsRetriedWithValuesAndThenMonitored(t *testing.T) {
	t.Parallel()
	config, dir := newConfig(t), t.TempDir()
	config.MinimumNodes = 2
	site := startSite(t, 2, config, withRealPods, withHelm(t), func(o *siteOptions) { o.Binds = map[string]string{dir: dir} })
	site.waitReady(readyTimeout)
	s := shopSite{site, dir, site.byRole()["master"][0], site.byRole()["worker"][0]}
	require.Contains(t, s.requireExit(1, s.master, s.start(s.bundle("null", "", "", ""), "--wait")...), "set a version")

	version := map[string]any{"version": "v1"}
	s.setConfig(s.master, "applications.values", map[string]any{"db": version, "agent": version, "web": version})
	s.waitServing("null", allAt("v1"))

	_, err := s.kubectl("delete", "deployment", "web", "-n", "shop")
	require.NoError(t, err)
	s.waitCondition(readyTimeout, s.worker, condition.ApplicationUnhealthy, "Deployment web")
	t.Log(s.why(s.worker))
}

func TestLongApplication_RollsBackWithoutAnOperator(t *testing.T) {
	t.Parallel()
	const deadline = 40 * time.Second
	config, dir := newConfig(t), t.TempDir()
	config.MinimumNodes, config.Extra = 2, map[string]any{"upgrade": map[string]any{"health_deadline": deadline.String()}}
	site := startSite(t, 2, config, withRealPods, withHelm(t), func(o *siteOptions) { o.Binds = map[string]string{dir: dir} })
	site.waitReady(readyTimeout)
	s := shopSite{site, dir, site.byRole()["master"][0], site.byRole()["worker"][0]}
	t.Log(s.run(s.master, s.start(s.bundle("v1", "", "", ""), "--wait")...))
	s.waitServing("v1", allAt("v1"))
	s.run(s.master, "muster", "snapshot", "create")

	t.Log("a chart that does not render is refused")
	out := s.requireExit(1, s.master, s.start(s.bundle("null", "", "", ""), "--wait")...)
	t.Log(out)
	require.Contains(t, out, "set a version")

	t.Log("a StatefulSet crashes, in a version that added a claim")
	began := time.Now()
	out = s.requireExit(1, s.master, s.start(s.bundle("v2", "run: crash, claim: true", "", ""), "--wait")...)
	t.Log(out)
	require.Contains(t, out, "shop/db-0")
	s.waitServing("v1", allAt("v1"))
	t.Logf("the old pods were ready after %s, with a deadline of %s", time.Since(began), deadline)
	claim := s.claimUID()

	t.Log("the third chart's hook fails")
	t.Log(s.requireExit(1, s.master, s.start(s.bundle("v3", "", "", "badHook: true"), "--wait")...))
	s.waitServing("v1", allAt("v1"))
	_, err := s.kubectl("get", "configmap", "leftover", "-n", "shop")
	require.ErrorContains(t, err, "NotFound")

	t.Log("a good version waits for a node that is off, survives a power cut, and adopts the claim")
	require.NoError(t, s.Kill(t.Context(), s.worker))
	s.run(s.master, s.start(s.bundle("v4", "claim: true", "", ""))...)
	s.waitCondition(readyTimeout, s.master, condition.ApplicationAwaitsNode)
	require.NoError(t, s.Restart(t.Context(), s.master))
	require.NoError(t, s.Start(t.Context(), s.worker))
	s.waitServing("v4", allAt("v4"))
	require.Equal(t, claim, s.claimUID())

	t.Log("values restart nothing and stay off the worker, and bad ones roll back")
	processes := func() any { return []any{s.agentPIDs(), s.k3sPID(s.master), s.k3sPID(s.worker)} }
	before := processes()
	applyValues := func(web map[string]string) (string, error) {
		config.Extra["applications"] = map[string]any{"values": map[string]any{"web": web}}
		out, err := s.applyConfig(s.master, config.yaml(t))
		t.Log(out)
		return out, err
	}
	_, err = applyValues(map[string]string{"password": "S3cret"})
	require.NoError(t, err)
	s.waitServing("v4", allAt("v4")+"S3cret")
	out, err = applyValues(map[string]string{"password": "S3cret2", "run": "crash"})
	var exit *lab.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, 1, exit.Code)
	require.Contains(t, out, "shop/web-")
	require.Equal(t, api.ConfigurationHalted, s.configStatus(s.worker).State)
	s.waitServing("v4", allAt("v4")+"S3cret")
	require.Equal(t, before, processes())
	secrets := map[string]string{"a value": "S3cret"}
	requireNoLeak(t, secrets, "the master's log", s.agentLog(s.master))
	requireNoLeak(t, secrets, "the worker", s.run(s.worker, "/bin/sh", "-c", "cat /oem/*.yaml; muster config show --raw"))

	t.Log("the datastore returns to the time of v1")
	s.run(s.master, "muster", "snapshot", "restore", s.snapshots(s.master)[0].Name, "--yes")
	s.waitServing("v4", allAt("v4")+"S3cret")
}
