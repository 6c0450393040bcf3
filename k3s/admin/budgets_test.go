package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// budgetSite is an API server on which a budget protects every pod of the Node "a". The pods are lists in JSON.
type budgetSite struct {
	t             *testing.T
	local, others string
	claim         testClaim
	deleted       []string
	budgetReads   int
}

type testClaim struct{ name, owner, node string }

func (b *budgetSite) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	list := func(items ...string) { fmt.Fprintf(w, `{"items": [%s]}`, strings.Trim(strings.Join(items, ","), ",")) }
	switch name := path.Base(r.URL.Path); {
	case r.Method == http.MethodDelete:
		b.deleted = append(b.deleted, name)
	case r.URL.Path == "/api/v1/pods":
		list(b.local)
	case name == "pods":
		list(b.local, b.others)
	case name == "persistentvolumeclaims":
		list(fmt.Sprintf(`{"metadata": {"name": %[1]q, "uid": %[1]q,
			"ownerReferences": [{"uid": %[2]q, "controller": %t}]}}`,
			b.claim.name, b.claim.owner, b.claim.owner != ""))
	case name == "persistentvolumes":
		list(fmt.Sprintf(`{"spec": {"claimRef": {"namespace": "shop", "uid": %q}, "nodeAffinity": {"required": {"nodeSelectorTerms": [
			{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [%q]}]}]}}}}`,
			b.claim.name, b.claim.node))
	case name == "poddisruptionbudgets":
		b.budgetReads++
		list(`{"spec": {"selector": {"matchLabels": {"role": "primary"}}}}`)
	case strings.HasSuffix(r.URL.Path, "/overlap/eviction"):
		http.Error(w, `{"message": "This pod has more than one PodDisruptionBudget, which …"}`, http.StatusInternalServerError)
	case name == "eviction":
		require.True(b.t, isDryRun(b.t, r))
		refuseEviction(w)
	default:
		fmt.Fprint(w, "{}")
	}
}

func replicaJSON(name, owner, role, node, ready string) string {
	return fmt.Sprintf(`{
		"metadata": {"name": %[1]q, "namespace": "shop", "labels": {"role": %[3]q},
			"ownerReferences": [{"kind": "Cluster", "uid": %[2]q, "controller": true}]},
		"spec": {"nodeName": %[4]q, "volumes": [{"persistentVolumeClaim": {"claimName": %[1]q}}]},
		"status": {"conditions": [{"type": "Ready", "status": %[5]q}]}}`, name, owner, role, node, ready)
}

// engineJSON returns a storage operator's pod, which has no claim.
func engineJSON(ready string) string {
	return strings.Replace(replicaJSON("engine", "engine", "", "a", ready), "persistentVolumeClaim", "hostPath", 1)
}

// jobJSON returns the pod of a Job, which has a claim.
func jobJSON(ready string) string {
	return strings.Replace(replicaJSON("backup", "backup", "", "a", ready), "Cluster", "Job", 1)
}

// largePodsJSON returns three pods without a controller. Each has an annotation of 250 kB, which the API server spells
// with 1.5 MB.
func largePodsJSON() string {
	return strings.Repeat(`{"metadata": {"annotations": {"a": "`+strings.Repeat(`\u003c`, 250_000)+`"}}},`, 3)
}

func TestDrain_LetsBudgetsProtectOnlyReadyPodsAndJobs(t *testing.T) {
	justUnready := strings.Replace(replicaJSON("db-1", "db", "", "a", "False"),
		`"type"`, fmt.Sprintf(`"lastTransitionTime": %q, "type"`, time.Now().Add(time.Minute).Format(time.RFC3339)), 1)
	for name, c := range map[string]struct {
		pod                         string
		protected, leaving, deleted []string
	}{
		"ready":               {pod: replicaJSON("db-1", "db", "primary", "a", "True"), protected: []string{"shop/db-1"}},
		"overlapping budgets": {pod: replicaJSON("overlap", "db", "primary", "a", "True"), protected: []string{"shop/overlap"}},
		"crashing":            {pod: replicaJSON("db-1", "db", "", "a", "False"), leaving: []string{"db-1"}, deleted: []string{"db-1"}},
		"only just unready":   {pod: justUnready, leaving: []string{"db-1"}},
		"Job":                 {pod: jobJSON("True"), protected: []string{"shop/backup"}},
		"unready Job":         {pod: jobJSON("False"), protected: []string{"shop/backup"}},
		"among large pods":    {pod: largePodsJSON() + replicaJSON("db-1", "db", "", "a", "True"), protected: []string{"shop/db-1"}},
		"terminating": {
			pod:     strings.Replace(jobJSON("True"), `"name"`, `"deletionTimestamp": "2026-01-01T00:00:00Z", "name"`, 1),
			leaving: []string{"backup"},
		},
		"unready engine": {pod: engineJSON("False")},
	} {
		t.Run(name, func(t *testing.T) {
			site, state := &budgetSite{t: t, local: c.pod}, &DrainState{CanEvict: true}
			leaving, err := newTestCluster(t, k3s.Agent, site).Drain(t.Context(), k3s.Agent, "a", state)
			require.NoError(t, err)
			require.Equal(t, c.leaving, leaving)
			require.Equal(t, c.deleted, site.deleted)
			var protected []string
			for _, p := range state.Protected {
				protected = append(protected, p.Name)
				require.NotEmpty(t, p.Budget)
				require.Equal(t, p.Name == "shop/backup", p.IsJob)
			}
			require.Equal(t, c.protected, protected)
		})
	}
}

func TestDrain_OverridesOnlyJobsInRollback(t *testing.T) {
	site := &budgetSite{t: t, local: jobJSON("True") + "," + replicaJSON("db-1", "db", "primary", "a", "True")}
	state := &DrainState{CanEvict: true, IsRollback: true}
	leaving, err := newTestCluster(t, k3s.Agent, site).Drain(t.Context(), k3s.Agent, "a", state)
	require.NoError(t, err)
	require.Equal(t, []string{"backup"}, leaving)
	require.Equal(t, []string{"backup"}, site.deleted)
	require.Len(t, state.Protected, 1)
	require.Equal(t, "shop/db-1", state.Protected[0].Name)
}

func TestDrain_TellsFailureFromOutage(t *testing.T) {
	drain := func(c *Cluster) error {
		_, err := c.Drain(t.Context(), k3s.Agent, "a", &DrainState{CanEvict: true, MustSucceed: true})
		return err
	}
	// Every response is an empty object, unless it is listed.
	cluster := func(statuses map[string]int, pods string) *Cluster {
		return newTestCluster(t, k3s.Agent, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(cmp.Or(statuses[path.Base(r.URL.Path)], http.StatusOK))
			if r.URL.Path == "/api/v1/pods" {
				fmt.Fprint(w, pods)
				return
			}
			fmt.Fprint(w, "{}")
		}))
	}
	const truncated = `{"items": [{"meta`
	for name, c := range map[string]*Cluster{
		"unreadable list":  cluster(nil, truncated),
		"refused cordon":   cluster(map[string]int{"a": http.StatusForbidden}, "{}"),
		"refused eviction": cluster(map[string]int{"eviction": http.StatusInternalServerError}, `{"items": [`+jobJSON("True")+`]}`),
	} {
		err := drain(c)
		require.Error(t, err, name)
		require.NotErrorIs(t, err, kubeapi.ErrNotReady, name)
	}
	require.ErrorIs(t, drain(cluster(map[string]int{"readyz": http.StatusInternalServerError}, truncated)), kubeapi.ErrNotReady)
	require.ErrorIs(t, drain(&Cluster{Root: t.TempDir()}), kubeapi.ErrNotReady, "K3s has never run")
	require.NoError(t, drain(cluster(map[string]int{"a": http.StatusNotFound}, "{}")), "the kubelet has not registered")
}

func TestListPods_KeepsNoAnnotations(t *testing.T) {
	c := newTestCluster(t, k3s.Server, &budgetSite{t: t, local: `{"metadata": {"annotations": {"a": "b"}, "managedFields": [{}]}}`})
	require.NoError(t, c.withClient(k3s.Server, func(client apiClient) error {
		pods, err := client.listPods(t.Context(), "a")
		require.Equal(t, []pod{{}}, pods)
		return err
	}))
}

func TestDrain_RemembersProtectedPodsWithoutAPI(t *testing.T) {
	c := newTestCluster(t, k3s.Agent, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/api/v1/pods" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprint(w, "{}")
	}))
	state := &DrainState{CanEvict: true, Protected: []ProtectedPod{{Name: "shop/db-1"}}}
	_, err := c.Drain(t.Context(), k3s.Agent, "a", state)
	require.Error(t, err)
	require.Len(t, state.Protected, 1)
}

func TestOverrideBudgets_DeletesOnlySoleReplicas(t *testing.T) {
	primary, pending := replicaJSON("db-1", "db", "primary", "a", "True"), replicaJSON("db-2", "db", "replica", "", "False")
	catchingUp := replicaJSON("db-2", "db", "replica", "b", "False")
	for name, c := range map[string]struct {
		site budgetSite
		want []string
	}{
		"only replica":           {budgetSite{claim: testClaim{"db-1", "db", "a"}}, []string{"db-1"}},
		"storage engine":         {budgetSite{local: engineJSON("True") + ","}, []string{"db-1"}},
		"Job":                    {budgetSite{local: jobJSON("True") + ","}, []string{"db-1"}},
		"other application":      {budgetSite{others: replicaJSON("web", "web", "", "b", "True")}, []string{"db-1"}},
		"replica on same node":   {budgetSite{others: pending, claim: testClaim{"db-2", "", "a"}}, []string{"db-1"}},
		"replica catches up":     {budgetSite{others: catchingUp}, nil},
		"replica's node is down": {budgetSite{others: pending, claim: testClaim{"db-2", "", "b"}}, nil},
		"replica has no pod yet": {budgetSite{claim: testClaim{"db-2", "db", "b"}}, nil},
		"same budget":            {budgetSite{others: replicaJSON("db-2", "other", "primary", "b", "True")}, nil},
		"node must stay anyway":  {budgetSite{local: replicaJSON("cache", "cache", "", "a", "True") + ",", others: catchingUp}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			c.site.t, c.site.local = t, c.site.local+primary
			deleted, err := newTestCluster(t, k3s.Server, &c.site).OverrideBudgets(t.Context(), "a")
			require.NoError(t, err)
			require.Equal(t, c.want, c.site.deleted)
			require.Len(t, deleted, len(c.want))
		})
	}
}

func TestReplicasStarting_WaitsForPodsOfLocalVolumes(t *testing.T) {
	ready, pending := replicaJSON("db-1", "db", "replica", "a", "True"), replicaJSON("db-1", "db", "replica", "", "False")
	for name, c := range map[string]struct {
		site budgetSite
		want bool
	}{
		"ready":                   {budgetSite{local: ready, claim: testClaim{"db-1", "db", "a"}}, false},
		"not scheduled yet":       {budgetSite{others: pending, claim: testClaim{"db-1", "", "a"}}, true},
		"operator has no pod yet": {budgetSite{claim: testClaim{"db-1", "db", "a"}}, true},
		"unused volume":           {budgetSite{claim: testClaim{"db-1", "", "a"}}, false},
		"volume of another node":  {budgetSite{others: pending, claim: testClaim{"db-1", "db", "b"}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			starting, err := newTestCluster(t, k3s.Server, &c.site).ReplicasStarting(t.Context(), "a")
			require.NoError(t, err)
			require.Equal(t, c.want, starting)
			require.Zero(t, c.site.budgetReads)
		})
	}
}
