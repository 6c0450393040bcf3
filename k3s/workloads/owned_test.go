package workloads

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

// clientWith returns a client of an API server that has these objects, by "RESOURCE/NAME", in every namespace.
func clientWith(t *testing.T, objects map[string]string) *Client {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, rest, isNamespaced := strings.Cut(r.URL.Path, "/namespaces/")
		_, key, _ := strings.Cut(rest, "/")
		if last := path.Base(r.URL.Path); !isNamespaced && last != "apis" && strings.HasSuffix(last, "s") { // of all namespaces
			key, isNamespaced = last, true
		}
		var items []string
		switch {
		case !isNamespaced:
			for _, kind := range []string{"Pod", "Job", "Deployment", "PodSet"} {
				items = append(items, fmt.Sprintf(`{"name": "%ss", "kind": %q, "namespaced": true}`, strings.ToLower(kind), kind))
			}
			fmt.Fprintf(w, `{"resources": [%s]}`, strings.Join(items, ","))
		case !strings.Contains(key, "/"):
			for name, text := range objects {
				if path.Dir(name) == key {
					items = append(items, text)
				}
			}
			fmt.Fprintf(w, `{"items": [%s]}`, strings.Join(items, ","))
		case objects[key] == "":
			http.NotFound(w, r)
		default:
			fmt.Fprint(w, objects[key])
		}
	}))
	t.Cleanup(server.Close)
	client := &Client{Kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	require.NoError(t, os.WriteFile(client.Kubeconfig, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	return client
}

func TestObserveOwned_FollowsOwnersToTheRoot(t *testing.T) {
	objects := map[string]string{}
	apiVersions := map[string]string{"Pod": "v1", "Job": "batch/v1", "PodSet": "db.example/v1"}
	add := func(kind, name, ownerKind, owner, status string) {
		objects[strings.ToLower(kind)+"s/"+name] = fmt.Sprintf(`{"apiVersion": %q, "kind": %q, "status": {%s},
			"metadata": {"namespace": "shop", "name": %q, "uid": %[4]q,
				"ownerReferences": [{"apiVersion": %q, "kind": %q, "name": %q, "uid": %[7]q, "controller": true}]}}`,
			apiVersions[kind], kind, status, name, apiVersions[ownerKind], ownerKind, owner)
	}
	const pending = `"phase": "Pending"`
	add("PodSet", "set", "PodSet", "root", "")
	add("Pod", "member", "PodSet", "set", pending)
	add("Pod", "evicted", "PodSet", "set", `"phase": "Failed"`)
	add("PodSet", "cycle", "PodSet", "cycle", "")
	add("Pod", "foreign", "PodSet", "cycle", pending)
	add("Job", "backup", "PodSet", "root", `"active": 1`)
	add("Pod", "backup-1", "Job", "backup", pending)
	add("Job", "init", "PodSet", "root", `"active": 1`)
	add("Pod", "init-1", "Job", "init",
		pending+`, "containerStatuses": [{"state": {"waiting": {"reason": "ErrImagePull"}}}]`)
	add("Pod", "leaving", "PodSet", "root", pending)
	objects["pods/leaving"] = strings.Replace(
		objects["pods/leaving"], `"metadata": {`, `"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", `, 1)
	s, err := clientWith(t, objects).open()
	require.NoError(t, err)
	defer s.api.Close()

	owned, pods, err := s.observeOwned(t.Context(), []metav1.ObjectMeta{{Namespace: "shop", UID: "root"}}, "")
	require.NoError(t, err)
	var names []string
	for _, o := range owned {
		require.NotEmpty(t, o.NotReady)
		names = append(names, o.Name)
	}
	require.Equal(t, []string{"init", "member"}, names)
	require.Len(t, pods["root"], 3, "with the one that is being deleted")
}

func TestObserveAddons_RequiresCompleteJobsAndOmitsWhatIsAbsent(t *testing.T) {
	const job = `{"apiVersion": "batch/v1", "kind": "Job", "status": {%s}}`
	addons, err := clientWith(t, map[string]string{
		"jobs/helm-install-traefik":     fmt.Sprintf(job, `"active": 1, "ready": 1`),
		"jobs/helm-install-traefik-crd": fmt.Sprintf(job, `"conditions": [{"type": "Complete", "status": "True"}]`),
	}).ObserveAddons(t.Context())
	require.NoError(t, err)
	require.Len(t, addons, 2)
	require.NotEmpty(t, addons[0].NotReady)
	require.Empty(t, addons[1].NotReady)
}
