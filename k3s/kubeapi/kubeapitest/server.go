package kubeapitest

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Server is a fake API server that stores objects without validation. It supports merge patches, UIDs, conflicts and
// finalizers.
type Server struct {
	mu sync.Mutex
	// objects is keyed by "clusterroles/NAME" or "rolebindings/NAMESPACE/NAME".
	objects map[string]map[string]any
	lastUID int
	// failStatus is the status returned for every write, or 0 to accept writes.
	failStatus int
	changes    []string
}

// Serve starts the server and writes a kubeconfig for it to the given path.
func (s *Server) Serve(t testing.TB, kubeconfig string) {
	t.Helper()
	server := httptest.NewTLSServer(s)
	t.Cleanup(server.Close)
	require.NoError(t, os.MkdirAll(filepath.Dir(kubeconfig), 0o755))
	require.NoError(t, os.WriteFile(kubeconfig, Kubeconfig(t, server, "secret"), 0o600))
}

// FailWrites makes all writes fail with status, or succeed again if status is 0.
func (s *Server) FailWrites(status int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failStatus = status
}

// Changes returns the writes since the last call, such as "PATCH clusterrolebindings/x".
func (s *Server) Changes() (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all, s.changes = s.changes, nil
	return all
}

// Put stores an object as if another client had created it.
func (s *Server) Put(t testing.TB, key, text string) {
	t.Helper()
	var object map[string]any
	require.NoError(t, json.Unmarshal([]byte(text), &object))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.store(key, object)
}

// Delete removes an object.
func (s *Server) Delete(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, key)
}

// Snapshot returns the current objects, like a snapshot of the datastore.
func (s *Server) Snapshot() map[string]map[string]any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.objects) // writes replace objects and never mutate them
}

// Restore replaces all objects with the result of Snapshot.
func (s *Server) Restore(all map[string]map[string]any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects = maps.Clone(all)
}

// Get decodes an object into value and reports whether it exists.
func (s *Server) Get(t testing.TB, key string, value any) bool {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	text, err := json.Marshal(s.objects[key])
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, value))
	return s.objects[key] != nil
}

func (s *Server) store(key string, object map[string]any) {
	s.lastUID++
	metadata, _ := object["metadata"].(map[string]any)
	metadata = mergePatch(metadata, map[string]any{"uid": fmt.Sprint(s.lastUID), "name": key[strings.LastIndex(key, "/")+1:]})
	if parts := strings.Split(key, "/"); len(parts) == 3 {
		metadata["namespace"] = parts[1]
	}
	if s.objects == nil {
		s.objects = map[string]map[string]any{}
	}
	s.objects[key] = mergePatch(object, map[string]any{"metadata": metadata})
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	parts := strings.Split(strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/apis/"), "/api/"), "/")
	key := strings.Join(parts[min(2, len(parts)):], "/") // after group and version
	below, namespaced := strings.CutPrefix(key, "namespaces/")
	if namespace, rest, ok := strings.Cut(below, "/"); namespaced && ok {
		kind, name, _ := strings.Cut(rest, "/")
		key = kind + "/" + namespace + "/" + name
	}
	object, exists := s.objects[key]
	var body map[string]any
	if r.Method != http.MethodGet {
		_ = json.NewDecoder(r.Body).Decode(&body) // a DELETE may have no body
		if s.failStatus != 0 {
			http.Error(w, "refused", s.failStatus)
			return
		}
	}
	switch {
	case r.Method == http.MethodPost:
		name, _ := body["metadata"].(map[string]any)["name"].(string)
		if key += "/" + name; s.objects[key] != nil {
			http.Error(w, "there is one", http.StatusConflict)
			return
		}
		s.store(key, body)
	case r.Method == http.MethodGet && !exists && !strings.Contains(key, "/"):
		list := []any{}
		for _, each := range slices.Sorted(maps.Keys(s.objects)) {
			if strings.HasPrefix(each, key+"/") {
				list = append(list, s.objects[each])
			}
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"items": list})
		return
	case !exists:
		http.NotFound(w, r)
		return
	case r.Method == http.MethodGet:
		_ = json.NewEncoder(w).Encode(object)
		return
	case r.Method == http.MethodPatch:
		s.objects[key] = mergePatch(object, body)
	case r.Method == http.MethodDelete:
		if finalizers, _ := object["metadata"].(map[string]any)["finalizers"].([]any); len(finalizers) == 0 {
			delete(s.objects, key)
		}
	}
	s.changes = append(s.changes, r.Method+" "+key)
}

// mergePatch applies a JSON merge patch (RFC 7386) without modifying its arguments.
func mergePatch(object, patch map[string]any) map[string]any {
	next := maps.Clone(object)
	if next == nil {
		next = map[string]any{}
	}
	for key, value := range patch {
		inner, deeper := value.(map[string]any)
		before, _ := next[key].(map[string]any)
		switch {
		case value == nil:
			delete(next, key)
		case deeper:
			next[key] = mergePatch(before, inner)
		default:
			next[key] = value
		}
	}
	return next
}
