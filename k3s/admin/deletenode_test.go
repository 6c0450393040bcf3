package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
)

// fakeObjects is an API server that stores UIDs by path.
type fakeObjects struct {
	mu      sync.Mutex
	objects map[string]string
	deleted []string
}

func (f *fakeObjects) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	uid, there := f.objects[r.URL.Path]
	switch {
	case !there:
		http.NotFound(w, r)
	case r.Method == http.MethodGet:
		fmt.Fprintf(w, `{"metadata":{"uid":%q}}`, uid)
	default:
		var options struct{ Preconditions struct{ UID string } }
		if json.NewDecoder(r.Body).Decode(&options) != nil || r.Header.Get("Content-Type") != "application/json" ||
			options.Preconditions.UID != uid {
			http.Error(w, "another UID", http.StatusConflict)
			return
		}
		delete(f.objects, r.URL.Path)
		f.deleted = append(f.deleted, r.URL.Path)
	}
}

func TestDeleteNode_DeletesPasswordAndIgnoresMissingObjects(t *testing.T) {
	const node, secret = "/api/v1/nodes/kiosk-7", "/api/v1/namespaces/kube-system/secrets/kiosk-7.node-password.k3s"
	held := &fakeObjects{objects: map[string]string{node: "u1", secret: "u2"}}
	c := newTestCluster(t, k3s.Server, held)
	requests := 0
	still := func(context.Context) error { requests++; return nil }
	require.NoError(t, c.DeleteNode(t.Context(), "kiosk-7", still))
	require.Equal(t, []string{node, secret}, held.deleted)
	require.Equal(t, 1, requests)
	require.NoError(t, c.DeleteNode(t.Context(), "kiosk-7", still))
	require.Equal(t, 1, requests, "nothing is there to ask about")

	held.objects[node] = "u3"
	require.NoError(t, c.DeleteNode(t.Context(), "kiosk-7", still))
	require.Len(t, held.deleted, 3, "one that has no password")

	c = newTestCluster(t, k3s.Server, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "no", http.StatusForbidden)
	}))
	require.ErrorContains(t, c.DeleteNode(t.Context(), "kiosk-7", still),
		"delete Node kiosk-7: GET /api/v1/nodes/kiosk-7: 403")
}

// A caller that was paused after its read must not delete the new Node of a machine that rejoined with the same name.
func TestDeleteNode_KeepsNewerNodeOfSameName(t *testing.T) {
	const node = "/api/v1/nodes/kiosk-7"
	held := &fakeObjects{objects: map[string]string{node: "old"}}
	c := newTestCluster(t, k3s.Server, held)
	later := func(context.Context) error {
		held.mu.Lock()
		defer held.mu.Unlock()
		held.objects[node] = "new"
		return nil
	}
	require.NoError(t, c.DeleteNode(t.Context(), "kiosk-7", later))
	require.Equal(t, map[string]string{node: "new"}, held.objects)
	statusErr := func(context.Context) error { return errors.New("decision changed") }
	require.ErrorContains(t, c.DeleteNode(t.Context(), "kiosk-7", statusErr), "decision changed")
	require.Equal(t, map[string]string{node: "new"}, held.objects)
}
