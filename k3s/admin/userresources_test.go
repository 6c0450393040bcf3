package admin

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/upstream"
)

// fakeResourceAPI is an API server that stores objects, each with a field manager, by list path.
type fakeResourceAPI struct {
	t       *testing.T
	objects map[string][]map[string]any
	made    map[string]bool
}

func newObject(namespace, name, manager string) map[string]any {
	return map[string]any{"metadata": map[string]any{
		"namespace": namespace, "name": name, "managedFields": []any{map[string]string{"manager": manager}},
	}}
}

func (f *fakeResourceAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	resp := func(v any) { require.NoError(f.t, json.NewEncoder(w).Encode(v)) }
	kind := func(name, kind string, verbs ...string) map[string]any {
		return map[string]any{"name": name, "kind": kind, "verbs": verbs}
	}
	switch path := r.URL.Path; {
	case path == "/apis":
		group := func(version string) any {
			return map[string]any{"preferredVersion": map[string]string{"groupVersion": version}}
		}
		resp(map[string]any{"groups": []any{group("apps/v1"), group("metrics.k8s.io/v1beta1")}})
	case path == "/api/v1":
		resp(map[string]any{"resources": []any{
			kind("pods", "Pod", "list", "create"), kind("pods/log", "Pod", "get"),
			kind("events", "Event", "list", "create"), kind("persistentvolumes", "PersistentVolume", "list", "create"),
			kind("persistentvolumeclaims", "PersistentVolumeClaim", "list", "create"),
		}})
	case path == "/apis/apps/v1":
		resp(map[string]any{"resources": []any{kind("deployments", "Deployment", "list", "create")}})
	case strings.HasPrefix(path, "/apis/metrics.k8s.io"):
		http.Error(w, "nobody answers for it", http.StatusServiceUnavailable)
	case strings.HasPrefix(path, "/apis/admissionregistration.k8s.io/v1/") && r.Method == http.MethodPost:
		if f.made[path] {
			http.Error(w, "it is there", http.StatusConflict)
			return
		}
		f.made[path] = true
	case strings.HasPrefix(path, "/apis/admissionregistration.k8s.io/v1/") && r.Method == http.MethodDelete:
		if list := strings.TrimSuffix(path, "/"+freezePolicy); f.made[list] {
			delete(f.made, list)
			return
		}
		http.NotFound(w, r)
	case path == upstream.HelmChartsPath:
		resp(map[string]any{"items": f.objects[path]})
	default:
		require.Contains(f.t, r.Header.Get("Accept"), "PartialObjectMetadataList", "%s: no secret is read", path)
		all := f.objects[path]
		if r.URL.Query().Get("continue") == "" && len(all) > 1 {
			resp(map[string]any{"metadata": map[string]string{"continue": "1"}, "items": all[:1]})
			return
		}
		resp(map[string]any{"items": all[min(1, len(all)-1)*min(1, len(r.URL.Query().Get("continue"))):]})
	}
}

func TestUserResources_ListsUserObjectsAndOmitsSystemObjects(t *testing.T) {
	objects := &fakeResourceAPI{t: t, made: map[string]bool{}, objects: map[string][]map[string]any{
		"/api/v1/pods": {
			newObject("kube-system", "coredns-1", "k3s"), newObject("default", "shop", "kubectl-run"),
		},
		"/api/v1/persistentvolumes": {newObject("", "pvc-1", "k3s")},
		"/apis/apps/v1/deployments": {
			newObject("kube-system", "coredns", "deploy@kiosk-7"), newObject("kube-system", "traefik", "helm"),
		},
		"/apis/apps/v1/replicasets":  {},
		"/api/v1/serviceaccounts":    {},
		"/apis/apps/v1/statefulsets": {},
	}}
	c := newTestCluster(t, k3s.Server, objects)
	found, err := c.UserResources(t.Context())
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"Pod default/shop", "PersistentVolume pvc-1"}, found)

	for range 2 {
		require.NoError(t, c.SetWriteFreeze(t.Context(), true))
		require.Len(t, objects.made, 2)
	}
	for range 2 {
		require.NoError(t, c.SetWriteFreeze(t.Context(), false))
		require.Empty(t, objects.made)
	}
}

func TestUserResources_IncludesHelmReleasesWithoutHelmChart(t *testing.T) {
	record := func(namespace, release, manager string) map[string]any {
		o := newObject(namespace, "sh.helm.release.v1."+release+".v1", manager)
		o["metadata"].(map[string]any)["labels"] = map[string]string{"owner": "helm", "name": release}
		return o
	}
	installed := func(namespace, release string) map[string]any {
		o := newObject(namespace, release, "helm")
		o["metadata"].(map[string]any)["annotations"] = map[string]string{
			"meta.helm.sh/release-name": release, "meta.helm.sh/release-namespace": namespace,
		}
		return o
	}
	shop := newObject("kube-system", "shop", "deploy@n1")
	shop["spec"] = map[string]string{"targetNamespace": "shop"}
	for name, c := range map[string]struct {
		object map[string]any
		used   bool
	}{
		"record of a bundled chart":     {record("kube-system", "traefik", "Helm"), false},
		"record changed by a plugin":    {record("kube-system", "traefik", "helm-set-status"), false},
		"object of a bundled chart":     {installed("kube-system", "traefik"), false},
		"CRD without annotations":       {newObject("", "gateways", "helm"), false},
		"record of a manifest's chart":  {record("shop", "shop", "Helm"), false},
		"object of a manifest's chart":  {installed("shop", "shop"), false},
		"user's record in kube-system":  {record("kube-system", "cilium", "Helm"), true},
		"user's object in kube-system":  {installed("kube-system", "cilium"), true},
		"same name in other namespace":  {record("default", "traefik", "Helm"), true},
		"bundled record, user's change": {record("kube-system", "traefik", "kubectl-edit"), true},
	} {
		t.Run(name, func(t *testing.T) {
			objects := &fakeResourceAPI{t: t, objects: map[string][]map[string]any{
				"/api/v1/pods":          {c.object}, // the kind does not matter
				upstream.HelmChartsPath: {newObject("kube-system", "traefik", "deploy@n1"), shop},
			}}
			found, err := newTestCluster(t, k3s.Server, objects).UserResources(t.Context())
			require.NoError(t, err)
			require.Equal(t, c.used, len(found) > 0, found)
		})
	}
}

func TestUserResources_OmitsBundleButNotItsVolumes(t *testing.T) {
	with := func(name, manager, field string, values map[string]string) map[string]any {
		o := newObject("shop", name, manager)
		o["metadata"].(map[string]any)[field] = values
		return o
	}
	owned := map[string]string{"meta.helm.sh/release-name": "till", "meta.helm.sh/release-namespace": "shop"}
	record := map[string]string{"owner": "helm", "name": "till", "muster/chart": "51d0"}
	objects := &fakeResourceAPI{t: t, objects: map[string][]map[string]any{
		"/api/v1/pods": { // the kind does not matter
			with("sh.helm.release.v1.till.v1", "Helm", "labels", record),
			with("migrate", "helm", "annotations", map[string]string{"helm.sh/hook": "pre-install"}),
		},
		"/apis/apps/v1/deployments": {with("till", "helm", "annotations", owned)},
	}}
	c := newTestCluster(t, k3s.Server, objects)
	found, err := c.UserResources(t.Context())
	require.NoError(t, err)
	require.Empty(t, found)

	objects.objects["/api/v1/persistentvolumeclaims"] = []map[string]any{with("data", "helm", "annotations", owned)}
	found, err = c.UserResources(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{"PersistentVolumeClaim shop/data"}, found)
}

func TestWrittenByUser_TreatsUnknownManagerAsUser(t *testing.T) {
	for manager, isUser := range map[string]bool{
		"k3s": false, "k3s-kubelet": false, "kube-controller-manager": false, "service-cidr-controller": false,
		"deploy@n1": false, "muster": false,
		"kubectl-client-side-apply": true, "kubectl": true, "helm": true, "argocd": true, "Mozilla": true, "": true,
	} {
		t.Run(fmt.Sprintf("%q", manager), func(t *testing.T) {
			var o object
			o.Namespace = "default"
			o.ManagedFields = append(o.ManagedFields, metav1.ManagedFieldsEntry{Manager: manager})
			require.Equal(t, isUser, o.writtenByUser())
		})
	}
}

func TestWrittenByUser_IgnoresTheStatus(t *testing.T) {
	var ingress object
	ingress.ManagedFields = []metav1.ManagedFieldsEntry{{Manager: "traefik", Subresource: "status"}}
	require.False(t, ingress.writtenByUser())
	ingress.ManagedFields[0].Subresource = "scale"
	require.True(t, ingress.writtenByUser())
}
