package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	shopClaims = "/api/v1/namespaces/shop/persistentvolumeclaims/"
	shopPods   = "/api/v1/namespaces/shop/pods/"
	shopJobs   = "/apis/batch/v1/namespaces/shop/jobs/"
)

// fakeStorage is an API server that stores objects by path, and records the writes.
type fakeStorage struct {
	mu      sync.Mutex
	objects map[string]string
	writes  []string
}

// put stores an object. metadata is empty or ends in a comma.
func (f *fakeStorage) put(at, uid, metadata, spec string) {
	f.objects[at] = fmt.Sprintf(`{"metadata": {%s "namespace": "shop", "name": %q, "uid": %q}, "spec": {%s}}`,
		metadata, path.Base(at), uid, spec)
}

// putVolume stores a claim and its volume. The claim's name is also its UID.
func (f *fakeStorage) putVolume(claim, metadata, key string, nodes ...string) {
	values, _ := json.Marshal(nodes)
	f.put(shopClaims+claim, claim, "", "")
	f.put(volumesPath+"/pv-"+claim, "pv", metadata, fmt.Sprintf(`
		"claimRef": {"namespace": "shop", "name": %[1]q, "uid": %[1]q},
		"nodeAffinity": {"required": {"nodeSelectorTerms": [
			{"matchExpressions": [{"key": %q, "operator": "In", "values": %s}]}]}}`, claim, key, values))
}

func (f *fakeStorage) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	object, exists := f.objects[r.URL.Path]
	body, _ := io.ReadAll(r.Body)
	var options struct{ Preconditions struct{ UID string } }
	_ = json.Unmarshal(body, &options)
	switch {
	case r.URL.Query().Has("limit"):
		var items []string
		for _, at := range slices.Sorted(maps.Keys(f.objects)) {
			if path.Dir(at) == r.URL.Path {
				items = append(items, f.objects[at])
			}
		}
		fmt.Fprintf(w, `{"items": [%s]}`, strings.Join(items, ","))
	case !exists:
		http.NotFound(w, r)
	case r.Method == http.MethodGet:
		fmt.Fprint(w, object)
	case r.Method == http.MethodPatch:
		f.writes = append(f.writes, path.Base(r.URL.Path)+" "+string(body))
	case !strings.Contains(object, fmt.Sprintf(`"uid": %q}, "spec"`, options.Preconditions.UID)):
		http.Error(w, "another UID", http.StatusConflict)
	default:
		f.writes = append(f.writes, "delete "+path.Base(r.URL.Path))
		if !strings.Contains(object, "finalizers") {
			delete(f.objects, r.URL.Path)
		}
	}
}

func newFakeStorage(t *testing.T) (*fakeStorage, *Cluster) {
	f := &fakeStorage{objects: map[string]string{}}
	return f, newTestCluster(t, k3s.Server, f)
}

func shopClaim(name string) Claim { return Claim{Namespace: "shop", Name: name, UID: name} }

func mounting(claim string) string {
	return fmt.Sprintf(`"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": %q}}]`, claim)
}

const hostnameKey = "kubernetes.io/hostname"

func TestLocalVolumes_OmitsVolumesThatOtherNodesCanUse(t *testing.T) {
	f, c := newFakeStorage(t)
	f.putVolume("db", "", hostnameKey, "n1")
	f.putVolume("mirrored", "", hostnameKey, "n1", "n2")
	f.putVolume("zonal", "", "topology.kubernetes.io/zone", "n1")
	f.put(volumesPath+"/nfs", "pv", "", `"claimRef": {"namespace": "shop", "name": "nfs", "uid": "nfs"}`)
	all, err := c.LocalVolumes(t.Context())
	require.NoError(t, err)
	require.Equal(t, []LocalVolume{{Claim: shopClaim("db"), Node: "n1", name: "pv-db", uid: "pv"}}, all)
}

func TestLocalVolumes_IgnoresMarkWhileReadyPodUsesVolume(t *testing.T) {
	for ready, lostWith := range map[string]string{"True": "", "False": "A"} {
		f, c := newFakeStorage(t)
		f.putVolume("db", `"annotations": {"`+lostWithAnnotation+`": "A"},`, hostnameKey, "n1")
		f.objects["/api/v1/pods/db-0"] = fmt.Sprintf(`{"metadata": {"namespace": "shop"}, "spec": {%s},
			"status": {"conditions": [{"type": "Ready", "status": %q}]}}`, mounting("db"), ready)
		all, err := c.LocalVolumes(t.Context())
		require.NoError(t, err)
		require.Equal(t, lostWith, all[0].LostWith)
	}
}

func TestOwnVolumes_CombinesDiskMountsAndCluster(t *testing.T) {
	f, c := newFakeStorage(t)
	const mounts = "/var/lib/kubelet/pods/1/volumes/kubernetes.io~local-volume/"
	for _, dir := range []string{upstream.StorageDir + "/pv-db_shop_db", mounts + "pv-db", mounts + "pv-static"} {
		require.NoError(t, os.MkdirAll(c.Root+dir, 0o755))
	}
	f.putVolume("static", "", hostnameKey, "n1")
	f.putVolume("unused", "", hostnameKey, "n1")
	f.putVolume("other", "", hostnameKey, "n2")
	check := func(when string, wantMore bool, want ...string) {
		names, mayHaveMore := c.OwnVolumes(t.Context(), "n1")
		require.Equal(t, want, names, when)
		require.Equal(t, wantMore, mayHaveMore, when)
	}
	f.objects["/readyz"] = "ok"
	check("on a master", false, "shop/db", "shop/static", "shop/unused")
	f.put(volumesPath+"/pv-bad", "pv", "", `"claimRef": 1`)
	check("with an unreadable list", true, "pv-static", "shop/db")
	require.NoError(t, os.Remove(c.Root+k3s.KubeconfigPath(k3s.Server)))
	check("on a worker", false, "pv-static", "shop/db")
}

func TestMarkVolumesLost_KeepsMarkOfEarlierNode(t *testing.T) {
	f, c := newFakeStorage(t)
	f.putVolume("db", "", hostnameKey, "n1")
	f.putVolume("older", `"annotations": {"`+lostWithAnnotation+`": "A"},`, hostnameKey, "n1")
	f.putVolume("other", "", hostnameKey, "n2")
	outdated := errors.New("the name has a new owner")
	err := c.MarkVolumesLost(t.Context(), "n1", "B", func(context.Context) error { return outdated })
	require.ErrorIs(t, err, outdated)
	require.NoError(t, c.MarkVolumesLost(t.Context(), "n1", "B", func(context.Context) error { return nil }))
	require.Equal(t, []string{`pv-db {"metadata":{"annotations":{"muster/lost-with-node":"B"},"uid":"pv"}}`}, f.writes)
}

func TestDeleteVolumes_DeletesClaimsThenTheirUsersThenVolumes(t *testing.T) {
	f, c := newFakeStorage(t)
	f.putVolume("db", `"finalizers": ["csi"],`, hostnameKey, "n1")
	f.putVolume("wal", "", hostnameKey, "n1")
	f.putVolume("unconfirmed", "", hostnameKey, "n1")
	f.put(shopPods+"db-1", "1", "", mounting("db"))
	f.put(shopPods+"other", "2", "", mounting("unconfirmed"))
	template := `"template": {"spec": {` + mounting("db") + `}}`
	f.put(shopJobs+"join", "3", `"ownerReferences": [{"kind": "Cluster", "controller": true}],`, template)
	f.put(shopJobs+"from-chart", "4", "", template)
	run := func(wantDone bool, wantWrites ...string) {
		t.Helper()
		f.writes = nil
		done, err := c.DeleteVolumes(t.Context(), []Claim{shopClaim("db"), shopClaim("wal")})
		require.NoError(t, err)
		require.Equal(t, wantWrites, f.writes)
		require.Equal(t, wantDone, done)
	}
	run(false, "delete db", "delete wal", "delete join", "delete db-1")

	f.put(shopPods+"db-1", "5", "", mounting("db")) // by an operator with a stale cache
	run(true, "delete db-1", "delete pv-db", `pv-db {"metadata":{"finalizers":null,"uid":"pv"}}`, "delete pv-wal")
}

func TestDeleteVolumes_KeepsReplacementOfSameName(t *testing.T) {
	f, c := newFakeStorage(t)
	f.putVolume("db", "", hostnameKey, "n1")
	f.put(shopPods+"db-1", "1", "", mounting("db"))
	done, err := c.DeleteVolumes(t.Context(), []Claim{{Namespace: "shop", Name: "db", UID: "earlier"}})
	require.NoError(t, err)
	require.True(t, done)
	require.Empty(t, f.writes)
}

func TestBindings_NamesVolumesAndCSIDrivers(t *testing.T) {
	f, c := newFakeStorage(t)
	f.putVolume("db", "", hostnameKey, "n1")
	f.putVolume("given-up", "", hostnameKey, "n2")
	f.put("/apis/storage.k8s.io/v1/csinodes/n2", "a", "", `"drivers": null`)
	f.put("/apis/storage.k8s.io/v1/csinodes/n3", "b", "", `"drivers": [{"name": "driver.longhorn.io"}]`)
	bound, err := c.Bindings(t.Context(), []Claim{shopClaim("given-up")})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"n1": "the local volume pv-db", "n3": "the CSI driver driver.longhorn.io"}, bound)
}

func TestUnmarkOwnVolumes_NeedsTheNameAndTheFiles(t *testing.T) {
	f, c := newFakeStorage(t)
	mark := `"annotations": {"` + lostWithAnnotation + `": "A"},`
	f.putVolume("adopted", mark, hostnameKey, "n1")
	f.putVolume("missing", mark, hostnameKey, "n1")
	f.putVolume("renamed", mark, hostnameKey, "n2")
	for _, claim := range []string{"adopted", "renamed"} {
		require.NoError(t, os.MkdirAll(c.Root+upstream.StorageDir+"/pv-"+claim+"_shop_"+claim, 0o700))
	}
	require.NoError(t, c.UnmarkOwnVolumes(t.Context(), "n1"))
	require.Equal(t, []string{`pv-adopted {"metadata":{"annotations":{"` + lostWithAnnotation + `":null},"uid":"pv"}}`}, f.writes)
}
