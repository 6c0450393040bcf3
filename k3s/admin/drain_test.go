package admin

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
)

// fakeNode is an API server with one Node. pods maps each pod's name to its owner's kind.
type fakeNode struct {
	t             *testing.T
	unschedulable bool
	mark          any
	uncordonedAt  any
	pods          map[string]string
	disrupted     string // a pod that a PodDisruptionBudget protects
	evicted       []string
}

func (f *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/api/v1/nodes/kiosk-7" && r.Method == http.MethodGet:
		annotations := map[string]any{"other": "x"}
		if f.mark != nil {
			annotations[k3s.CordonAnnotation] = f.mark
		}
		f.respond(w, map[string]any{
			"metadata": map[string]any{"resourceVersion": "7", "annotations": annotations},
			"spec":     map[string]any{"unschedulable": f.unschedulable},
		})
	case r.URL.Path == "/api/v1/nodes/kiosk-7" && r.Method == http.MethodPatch:
		require.Equal(f.t, "application/merge-patch+json", r.Header.Get("Content-Type"))
		var patch struct {
			Metadata struct {
				ResourceVersion string
				Annotations     map[string]any
			}
			Spec struct{ Unschedulable *bool }
		}
		require.NoError(f.t, json.NewDecoder(r.Body).Decode(&patch))
		require.Equal(f.t, "7", patch.Metadata.ResourceVersion, "only as it was read")
		f.mark, f.unschedulable = patch.Metadata.Annotations[k3s.CordonAnnotation], patch.Spec.Unschedulable != nil
		f.uncordonedAt = patch.Metadata.Annotations[uncordonAnnotation]
		f.respond(w, map[string]any{})
	case r.URL.Path == "/api/v1/pods":
		require.Contains(f.t, r.URL.Query().Get("fieldSelector"), "spec.nodeName=kiosk-7", "more a node may not see")
		items := []any{}
		for name, owner := range f.pods {
			owners := []any{map[string]any{"kind": owner, "controller": true}}
			if owner == "" {
				owners = nil
			}
			items = append(items, map[string]any{
				"metadata": map[string]any{"name": name, "namespace": "default", "ownerReferences": owners},
				"status":   map[string]any{"conditions": conditions{{"type": "Ready", "status": statusTrue}}},
			})
		}
		f.respond(w, map[string]any{"items": items})
	case strings.HasSuffix(r.URL.Path, "/eviction"):
		name := strings.Split(r.URL.Path, "/")[6]
		if name == f.disrupted {
			refuseEviction(w)
			return
		}
		if isDryRun(f.t, r) {
			return
		}
		f.evicted = append(f.evicted, name)
		delete(f.pods, name)
		w.WriteHeader(http.StatusCreated)
		f.respond(w, map[string]any{})
	default:
		f.t.Errorf("%s %s", r.Method, r.URL)
		http.NotFound(w, r)
	}
}

func (f *fakeNode) respond(w http.ResponseWriter, v any) {
	require.NoError(f.t, json.NewEncoder(w).Encode(v))
}

func refuseEviction(w http.ResponseWriter) {
	w.WriteHeader(http.StatusTooManyRequests)
	fmt.Fprint(w, `{"details": {"causes": [{"reason": "DisruptionBudget", "message": "db-primary needs it"}]}}`)
}

func isDryRun(t *testing.T, r *http.Request) bool {
	var eviction struct{ DeleteOptions struct{ DryRun []string } }
	require.NoError(t, json.NewDecoder(r.Body).Decode(&eviction))
	return eviction.DeleteOptions.DryRun != nil
}

func TestDrain_EvictsOnlyPodsThatAreRecreated(t *testing.T) {
	for _, role := range []k3s.Role{k3s.Server, k3s.Agent} {
		t.Run(fmt.Sprint(role), func(t *testing.T) {
			node := &fakeNode{t: t, disrupted: "db", pods: map[string]string{
				"web": "ReplicaSet", "db": "StatefulSet", "logs": "DaemonSet", "static": "Node", "by-hand": "",
			}}
			c := newTestCluster(t, role, node)

			state := &DrainState{}
			step := func() []string {
				leaving, err := c.Drain(t.Context(), role, "kiosk-7", state)
				require.NoError(t, err)
				return leaving
			}
			require.Empty(t, step(), "the pods have nowhere to go")
			require.True(t, node.unschedulable)
			require.Len(t, state.Protected, 1)

			state.CanEvict = true
			require.Equal(t, []string{"web"}, step())
			require.Empty(t, step())
			require.Equal(t, []string{"web"}, node.evicted, "a closed budget keeps only its own pod")
			require.Equal(t, "default/db", state.Protected[0].Name)
			node.disrupted = ""
			require.Equal(t, []string{"db"}, step())
			require.Empty(t, step())
			require.Empty(t, state.Protected)
			require.True(t, state.WasBlocked)

			require.NoError(t, c.Uncordon(t.Context(), role, "kiosk-7"))
			require.False(t, node.unschedulable)
			require.Nil(t, node.mark)
			require.NotNil(t, node.uncordonedAt)
		})
	}
}

func TestDNSStarting_IsTrueUntilAPodThatStaysIsReady(t *testing.T) {
	const (
		ready   = `{"status": {"conditions": [{"type": "Ready", "status": "True"}]}}`
		unready = `{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}`
		evicted = `{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}`
	)
	for pods, want := range map[string]bool{"": false, unready + "," + ready: false, unready: true, evicted + ",{}": true} {
		c := newTestCluster(t, k3s.Server, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"items": [%s]}`, pods)
		}))
		starting, err := c.DNSStarting(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, starting, pods)
	}
}

func TestUncordon_KeepsCordonSetByUser(t *testing.T) {
	node := &fakeNode{t: t, unschedulable: true}
	c := newTestCluster(t, k3s.Server, node)
	left, err := c.Drain(t.Context(), k3s.Server, "kiosk-7", &DrainState{CanEvict: true})
	require.NoError(t, err)
	require.Empty(t, left)
	require.NoError(t, c.Uncordon(t.Context(), k3s.Server, "kiosk-7"))
	require.True(t, node.unschedulable)
}
