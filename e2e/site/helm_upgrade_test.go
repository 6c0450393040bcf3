package site

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// helmCase runs the driver in one namespace.
type helmCase struct {
	*helmRig

	t         *testing.T
	namespace string
	trials    uint64
}

func (c *helmCase) chartOf(name string, objects ...string) helm.Chart {
	return c.chartWith(name, map[string]string{"templates/all.yaml": strings.Join(objects, "\n---\n")})
}

func (c *helmCase) chartWith(name string, files map[string]string) helm.Chart {
	archive := filepath.Join(c.t.TempDir(), "chart")
	require.NoError(c.t, os.WriteFile(archive, bundletest.Chart{Name: name, Files: files}.Archive(c.t), 0o600))
	return helm.Chart{
		ID: helm.ID{Namespace: c.namespace, Name: name}, Digest: fmt.Sprint(files),
		Archive: func() (string, error) { return archive, nil },
	}
}

func (c *helmCase) nextTrial() helm.Options {
	c.trials++
	return helm.Options{Cause: fmt.Sprint("trial-", c.trials), Trial: c.trials, Timeout: time.Minute}
}

var rollbackOptions = helm.Options{Cause: "rollback", Restore: true, KeepCRDs: true, Timeout: time.Minute}

func (c *helmCase) upgrade(chart helm.Chart) {
	c.t.Helper()
	require.NoError(c.t, c.direct.Apply(c.t.Context(), chart, c.nextTrial()))
}

// rollBack allows for the API server's delay in forgetting a webhook.
func (c *helmCase) rollBack(chart helm.Chart) {
	c.t.Helper()
	err := c.direct.Apply(c.t.Context(), chart, rollbackOptions)
	if err != nil && kubeapi.IsWebhookFailure(err.Error()) {
		err = c.direct.Apply(c.t.Context(), chart, rollbackOptions)
	}
	require.NoError(c.t, err)
}

func (c *helmCase) fails(chart helm.Chart, opts helm.Options, kind helm.FailureKind) {
	c.t.Helper()
	var refused *helm.ChartError
	require.ErrorAs(c.t, c.direct.Apply(c.t.Context(), chart, opts), &refused)
	c.t.Log(refused)
	require.Equal(c.t, kind, refused.Kind)
}

func (c *helmCase) path(api, object string) string {
	return api + "/namespaces/" + c.namespace + "/" + object
}

// read returns an object as JSON, or "" if it does not exist.
func (c *helmCase) read(api, object string) string {
	c.t.Helper()
	body, err := c.api.Get(c.t.Context(), c.path(api, object))
	if !kubeapi.IsStatus(err, http.StatusNotFound) {
		require.NoError(c.t, err)
	}
	return string(body)
}

// uid returns the UID of an object that exists, and is not being deleted.
func (c *helmCase) uid(api, object string) string {
	c.t.Helper()
	var live metav1.PartialObjectMetadata
	require.NoError(c.t, json.Unmarshal([]byte(c.read(api, object)), &live), object)
	require.Nil(c.t, live.DeletionTimestamp, object)
	return string(live.UID)
}

const coreAPI, appsAPI, batchAPI = "/api/v1", "/apis/apps/v1", "/apis/batch/v1"

func configMapOf(name, data string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {%s}}", name, data)
}

const invalidObject = "{apiVersion: v1, kind: Service, metadata: {name: invalid}, spec: {ports: [{port: 0}]}}"

func TestLongHelm_GetsPastObstacles(t *testing.T) {
	t.Parallel()
	r := newHelmRig(t)
	for name, run := range map[string]func(*helmCase){
		"migration": failedMigrationRunsOnce, "statefulset": statefulSetIsReplacedWithItsClaims,
		"adoption": adoptedObjectsSurviveARollback, "client-side": clientSideApplyIsRolledBack,
		"webhook": ownWebhookDoesNotBlockARollback, "node-port": renamedServiceKeepsItsPort,
		"removed-api": removedAPIVersionIsForgotten, "registered-webhook": registeredWebhookGoesWithItsService,
		"database": databaseSurvivesARollbackAndItsRemoval, "interrupted": interruptedReplacementRunsNoHookAgain,
	} {
		t.Run(name, func(t *testing.T) { run(&helmCase{helmRig: r, t: t, namespace: name}) })
	}
}

func failedMigrationRunsOnce(c *helmCase) {
	migration := func(version, policy, spec string) helm.Chart {
		notes := "annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: " + policy + "}"
		return c.chartOf("app", configMapOf("app", "version: "+version), jobOf("migrate", version, notes, spec))
	}
	good, bad := c.chartOf("app", configMapOf("app", "")), migration("v2", "hook-succeeded", "activeDeadlineSeconds: 1")
	c.upgrade(good)
	trial := c.nextTrial()
	c.fails(bad, trial, helm.Definite)
	job := c.uid(batchAPI, "jobs/migrate")
	c.fails(bad, trial, helm.Definite) // as the next coordinator would
	c.rollBack(good)
	require.Equal(c.t, job, c.uid(batchAPI, "jobs/migrate"), "it stays, for its logs")

	c.t.Log("the next version's hook replaces it, and is stopped by the rollback when it hangs")
	trial = c.nextTrial()
	trial.Timeout = time.Second
	c.fails(migration("v3", "hook-succeeded", ""), trial, helm.Pending)
	require.NotEqual(c.t, job, c.uid(batchAPI, "jobs/migrate"))
	c.rollBack(good)
	require.Empty(c.t, c.read(batchAPI, "jobs/migrate"))
}

func statefulSetIsReplacedWithItsClaims(c *helmCase) {
	const hook = `{apiVersion: v1, kind: ConfigMap,
  metadata: {name: "hook-{{ randAlpha 8 | lower }}", labels: {hook: pre}, annotations: {helm.sh/hook: pre-upgrade}}}`
	db := func(size string) helm.Chart {
		return c.chartOf("db", hook, strings.Replace(workloadOf("StatefulSet", "db", "v1", ""), "spec: {", `spec: {
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}, volumeClaimTemplates: [{metadata: {name: data},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: `+size+`}}}}], `, 1))
	}
	c.upgrade(db("1Mi"))
	require.Eventually(c.t, func() bool {
		return strings.Contains(c.read(coreAPI, "persistentvolumeclaims/data-db-0"), `"kind":"StatefulSet"`)
	}, readyTimeout, time.Second)
	claim, larger := c.uid(coreAPI, "persistentvolumeclaims/data-db-0"), db("2Mi")
	larger.Replace = true
	c.upgrade(larger)
	require.Contains(c.t, c.read(appsAPI, "statefulsets/db"), "2Mi")
	require.Len(c.t, c.list(c.namespace, "configmaps?labelSelector=hook"), 1)
	c.rollBack(db("1Mi"))
	require.Contains(c.t, c.read(appsAPI, "statefulsets/db"), "1Mi")
	require.NoError(c.t, c.direct.Uninstall(c.t.Context(), larger))
	require.Empty(c.t, c.read(appsAPI, "statefulsets/db"))
	require.Equal(c.t, claim, c.uid(coreAPI, "persistentvolumeclaims/data-db-0"))
}

func interruptedReplacementRunsNoHookAgain(c *helmCase) {
	const hook = `{apiVersion: v1, kind: ConfigMap,
  metadata: {name: "hook-{{ randAlpha 8 | lower }}", labels: {hook: pre}, annotations: {helm.sh/hook: pre-upgrade}}}`
	frozen := func(version string) helm.Chart {
		chart := c.chartOf("app", hook,
			"{apiVersion: v1, kind: ConfigMap, metadata: {name: frozen}, immutable: true, data: {version: "+version+"}}")
		chart.Replace = true
		return chart
	}
	c.upgrade(frozen("v1"))
	next, trial := frozen("v2"), c.nextTrial()
	interrupted := next
	interrupted.Archive = func() (string, error) {
		if c.read(coreAPI, "configmaps/frozen") == "" {
			return "", context.Canceled
		}
		return next.Archive()
	}
	require.ErrorIs(c.t, c.direct.Apply(c.t.Context(), interrupted, trial), context.Canceled)
	require.NoError(c.t, c.direct.Apply(c.t.Context(), next, trial))
	require.Len(c.t, c.list(c.namespace, "configmaps?labelSelector=hook"), 1)
	c.upgrade(frozen("v3"))
	require.Len(c.t, c.list(c.namespace, "configmaps?labelSelector=hook"), 2)
}

func databaseSurvivesARollbackAndItsRemoval(c *helmCase) {
	const api, crd = "/apis/db.example/v1", `{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: clusters.db.example}, spec: {group: db.example, scope: Namespaced,
    names: {kind: Cluster, plural: clusters}, versions: [{name: v1, served: true, storage: true,
      schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {image: {type: string},
        size: {type: integer, x-kubernetes-validations: [{rule: "self >= oldSelf"}]}}}}}}}]}}`
	db := func(name, spec string) helm.Chart {
		cluster := "{apiVersion: db.example/v1, kind: Cluster, metadata: {name: " + name + "}, spec: {" + spec + "}}"
		return c.chartWith("db", map[string]string{"crds/crd.yaml": crd, "templates/all.yaml": cluster})
	}
	good := db("main", "image: v1, size: 1")
	c.upgrade(good)
	cluster := c.uid(api, "clusters/main")
	owned := strings.Replace(dataClaim, "name: data",
		"name: data, ownerReferences: [{apiVersion: db.example/v1, kind: Cluster, name: main, uid: "+cluster+"}]", 1)
	claimPath := c.path(coreAPI, "persistentvolumeclaims/data")
	require.NoError(c.t, c.api.Apply(c.t.Context(), claimPath, []byte("---\n"+owned)))

	c.upgrade(db("main", "image: v2, size: 2"))
	c.rollBack(good)
	require.Contains(c.t, c.read(api, "clusters/main"), `"spec":{"image":"v1","size":2}`)

	c.upgrade(db("renamed", "image: v1, size: 2"))
	require.Equal(c.t, cluster, c.uid(api, "clusters/main"))
	c.rollBack(good)
	require.Equal(c.t, cluster, c.uid(api, "clusters/main"))
	require.Empty(c.t, c.read(api, "clusters/renamed"))
	c.uid(coreAPI, "persistentvolumeclaims/data")
}

func adoptedObjectsSurviveARollback(c *helmCase) {
	old := c.chartOf("old", configMapOf("app", "version: v1"), dataClaim)
	renamed := c.chartOf("new", configMapOf("app", "version: v2"), dataClaim)
	c.upgrade(old)
	object := c.uid(coreAPI, "configmaps/app")
	c.fails(renamed, c.nextTrial(), helm.NeedsAdopt)
	renamed.Adopt = true
	c.upgrade(renamed)
	require.Contains(c.t, c.read(coreAPI, "configmaps/app"), `"version":"v2"`)

	require.NoError(c.t, c.direct.Uninstall(c.t.Context(), renamed))
	releases, err := c.direct.Releases(c.t.Context())
	require.NoError(c.t, err)
	require.NotContains(c.t, releases, renamed.ID)
	require.False(c.t, releases[old.ID].Matches(old))
	c.rollBack(old)
	require.Contains(c.t, c.read(coreAPI, "configmaps/app"), `"version":"v1"`)
	require.Equal(c.t, object, c.uid(coreAPI, "configmaps/app"))
}

func clientSideApplyIsRolledBack(c *helmCase) {
	web := workloadOf("Deployment", "web", "v1", "")
	recreated := strings.Replace(web, "spec: {", "spec: {strategy: {type: Recreate}, ", 1)
	duplicate := strings.Replace(recreated, "name: app,", "name: app, env: [{name: TWICE}, {name: TWICE}],", 1)
	good := c.chartOf("web", web)
	c.upgrade(good)
	deployment := c.uid(appsAPI, "deployments/web")
	c.fails(c.chartOf("web", recreated), c.nextTrial(), helm.NeedsClientSideApply)
	c.fails(c.chartOf("web", duplicate), c.nextTrial(), helm.NeedsClientSideApply)

	partial := c.chartOf("web", duplicate, "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: invalid}}")
	partial.ClientSideApply = true
	c.fails(partial, c.nextTrial(), helm.Definite)
	require.Contains(c.t, c.read(appsAPI, "deployments/web"), "TWICE")
	c.rollBack(good)
	require.NotContains(c.t, c.read(appsAPI, "deployments/web"), "TWICE")
	require.NotContains(c.t, c.read(appsAPI, "deployments/web"), "Recreate")

	next := c.chartOf("web", duplicate)
	next.ClientSideApply = true
	c.upgrade(next)
	require.Equal(c.t, deployment, c.uid(appsAPI, "deployments/web"))
}

func ownWebhookDoesNotBlockARollback(c *helmCase) {
	good := c.chartOf("app", configMapOf("app", "version: v1"), dataClaim)
	for _, resources := range []string{"configmaps", `"*"`} { // the second also refuses Helm's records
		c.upgrade(good)
		bad := c.chartOf("app", configMapOf("app", "version: v2"), dataClaim, deadWebhook(c.namespace, resources))
		c.t.Log(c.direct.Apply(c.t.Context(), bad, c.nextTrial()))
		require.Eventually(c.t, func() bool {
			_, err := c.api.Do(c.t.Context(), http.MethodPatch, c.path(coreAPI, "configmaps/app"), []byte("{}"))
			return err != nil
		}, readyTimeout, time.Second)
		c.rollBack(good)
		require.Contains(c.t, c.read(coreAPI, "configmaps/app"), `"version":"v1"`)
	}
}

func registeredWebhookGoesWithItsService(c *helmCase) {
	const webhook = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/registered-webhook"
	operator := c.chartOf("operator",
		"{apiVersion: v1, kind: Service, metadata: {name: admission}, spec: {ports: [{port: 443}]}}")
	c.upgrade(operator)
	require.NoError(c.t, c.api.Apply(c.t.Context(), webhook, []byte("---\n"+deadWebhook(c.namespace, "configmaps"))))
	require.NoError(c.t, c.direct.Uninstall(c.t.Context(), operator))
	_, err := c.api.Get(c.t.Context(), webhook)
	require.True(c.t, kubeapi.IsStatus(err, http.StatusNotFound), err)
}

func renamedServiceKeepsItsPort(c *helmCase) {
	service := func(name string) helm.Chart {
		return c.chartOf("web", `{apiVersion: v1, kind: Service, metadata: {name: `+name+`},
  spec: {type: NodePort, ports: [{port: 80, nodePort: 30080}]}}`)
	}
	c.upgrade(service("old"))
	c.upgrade(service("new"))
	c.rollBack(service("old"))
	require.Contains(c.t, c.read(coreAPI, "services/old"), "30080")
}

func removedAPIVersionIsForgotten(c *helmCase) {
	operator := func(version, crd string) helm.Chart {
		vault := "{apiVersion: removed.example/" + version + ", kind: Vault, metadata: {name: main}}"
		return c.chartWith("operator", map[string]string{"crds/crd.yaml": crd, "templates/all.yaml": vault})
	}
	c.upgrade(operator("v1beta1", crdOf("removed.example", "v1beta1")))
	vault := c.uid("/apis/removed.example/v1beta1", "vaults/main")
	onlyV1 := strings.Replace(crdOf("removed.example", "v1beta1", "v1"), "served: true", "served: false", 1)
	c.upgrade(operator("v1", onlyV1))
	require.Equal(c.t, vault, c.uid("/apis/removed.example/v1", "vaults/main"))
}

// generatedVersion is a version of a chart, and what happens to it.
type generatedVersion struct {
	Claim, NewCRDVersion, ClientSide bool
	Fault                            string
	// The power fails before these writes of the upgrade and of its rollback, if they make as many.
	UpgradeCut, RollbackCut int32
}

func (c *helmCase) generatedChart(n int, v generatedVersion) helm.Chart {
	versions := []string{"v1beta1"}
	if v.NewCRDVersion {
		versions = append(versions, "v1")
	}
	objects := []string{
		crdOf(c.namespace+".example", versions...), configMapOf(fmt.Sprint("only-", n), ""),
		fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: frozen}, immutable: true, data: {version: v%d}}", n),
	}
	if v.Claim {
		objects = append(objects, strings.Replace(dataClaim, "name: data", fmt.Sprint("name: data-", n%2), 1))
	}
	switch v.Fault {
	case "invalid":
		objects = append(objects, invalidObject)
	case "webhook":
		objects = append(objects, deadWebhook(c.namespace, "configmaps"))
	}
	chart := c.chartOf("app", objects...)
	chart.Replace, chart.ClientSideApply = true, v.ClientSide
	return chart
}

// applyWithCut applies a chart with a power cut before a write, and then again as the controller would.
func (c *helmCase) applyWithCut(chart helm.Chart, opts helm.Options, write int32) (err error) {
	ctx, cut := context.WithCancel(c.t.Context())
	defer cut()
	exited := make(chan struct{})
	err = c.client(write, func() bool { cut(); <-exited; return true }).Apply(ctx, chart, opts)
	close(exited)
	if err != nil {
		err = c.direct.Apply(c.t.Context(), chart, opts)
	}
	return err
}

// The controller's property test has a fake Helm. This one has the real one, and so only a few sequences.
func TestLongHelm_EndsOnTheLastGoodVersionWithEveryClaim(t *testing.T) {
	t.Parallel()
	r := newHelmRig(t)
	sequences := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) generatedVersion {
		write := rapid.SampledFrom([]int32{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 14, 16, 18, 20, 24})
		return generatedVersion{
			Claim: rapid.Bool().Draw(t, "claim"), NewCRDVersion: rapid.Bool().Draw(t, "CRD"),
			ClientSide: rapid.Bool().Draw(t, "client side"),
			Fault:      rapid.SampledFrom([]string{"", "unhealthy", "invalid", "webhook"}).Draw(t, "fault"),
			UpgradeCut: write.Draw(t, "upgrade cut"), RollbackCut: write.Draw(t, "rollback cut"),
		}
	}), 5, 5)
	for seed := range 4 {
		c := &helmCase{helmRig: r, t: t, namespace: fmt.Sprint("sequence-", seed)}
		good, goodNumber, claims := c.generatedChart(0, generatedVersion{Claim: true}), 0, map[string]string{}
		c.upgrade(good)
		for i, v := range sequences.Example(seed) {
			t.Logf("%s: version %d: %+v", c.namespace, i+1, v)
			chart := c.generatedChart(i+1, v)
			if err := c.applyWithCut(chart, c.nextTrial(), v.UpgradeCut); v.Fault == "" {
				require.NoError(t, err)
				good, goodNumber = chart, i+1
			}
			for _, claim := range c.list(c.namespace, "persistentvolumeclaims") {
				if claims[claim.Name] == "" {
					claims[claim.Name] = string(claim.UID)
				}
			}
			if v.Fault != "" && c.applyWithCut(good, rollbackOptions, v.RollbackCut) != nil {
				c.rollBack(good)
			}
			for name, uid := range claims {
				require.Equal(t, uid, c.uid(coreAPI, "persistentvolumeclaims/"+name))
			}
			require.Contains(t, c.read(coreAPI, "configmaps/frozen"), fmt.Sprintf(`"version":"v%d"`, goodNumber))
			owned := c.list(c.namespace, "configmaps?labelSelector=app.kubernetes.io/managed-by")
			require.Len(t, owned, 2)
			require.Equal(t, fmt.Sprint("only-", goodNumber), owned[1].Name)
		}
	}
}
