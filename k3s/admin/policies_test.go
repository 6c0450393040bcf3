package admin

import (
	"fmt"
	"io"
	"net/http"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
)

// policyServer is an API server with the tainted master m1. Only e2e/site evaluates the policies.
type policyServer struct {
	// mutatingStatus, unless zero, is the response to writes of mutating policies.
	mutatingStatus int
	applied        map[string]string
	deleted        []string
}

func (s *policyServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const (
		pinned    = `"nodeSelector": {"node-role.kubernetes.io/control-plane": "true"}`
		tolerates = `"tolerations": [{"key": "dedicated", "operator": "Exists"}]`
	)
	jobPod := func(job, phase, spec string) string {
		return fmt.Sprintf(`{"metadata": {"name": %q, "namespace": "n", "labels": {"batch.kubernetes.io/job-name": %[1]q}},
			"status": {"phase": %q}, "spec": {%s}}`, job, phase, spec)
	}
	switch {
	case r.Method == http.MethodDelete:
		s.deleted = append(s.deleted, path.Base(r.URL.Path))
	case r.Method == http.MethodPatch && s.mutatingStatus != 0 && strings.Contains(r.URL.Path, "mutating"):
		w.WriteHeader(s.mutatingStatus)
	case r.Method == http.MethodPatch:
		body, _ := io.ReadAll(r.Body)
		s.applied[r.URL.Path] = string(body)
	case r.URL.Path == "/api/v1/nodes/m1":
		fmt.Fprint(w, `{"spec": {"taints": [{"key": "dedicated", "effect": "NoExecute"},
			{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]}}`)
	case r.URL.Path == "/api/v1/pods":
		fmt.Fprintf(w, `{"items": [%s]}`, strings.Join([]string{
			jobPod("helm-install-ended-on-worker", "Succeeded", `"nodeName": "w"`),
			jobPod("helm-delete-failed-on-worker", "Failed", `"nodeName": "w"`),
			jobPod("helm-install-ended-on-master", "Succeeded", `"nodeName": "m1"`),
			jobPod("helm-install-running", "Running", `"nodeName": "w"`),
			jobPod("helm-install-unpinned", "Pending", tolerates),
			jobPod("helm-install-repelled", "Pending", pinned),
			jobPod("helm-install-current", "Pending", pinned+", "+tolerates),
			jobPod("backup", "Succeeded", `"nodeName": "w"`),
		}, ","))
	default:
		http.NotFound(w, r)
	}
}

func applyPoliciesTo(t *testing.T, s *policyServer) (condition.List, error) {
	s.applied = map[string]string{}
	return newTestCluster(t, k3s.Server, s).ApplyPolicies(t.Context(), []string{"m1", "not-registered"}, 51999)
}

func TestApplyPolicies_ReplacesHelmPodsThatEscapedThem(t *testing.T) {
	s := &policyServer{}
	rejected, err := applyPoliciesTo(t, s)
	require.NoError(t, err)
	require.Empty(t, rejected)
	require.Equal(t, []string{
		"helm-install-ended-on-worker", "helm-delete-failed-on-worker", "helm-install-unpinned", "helm-install-repelled",
	}, s.deleted)
	for _, at := range policyPaths {
		var o struct {
			Kind     string
			Metadata struct{ Name string }
		}
		require.NoError(t, yaml.Unmarshal([]byte(s.applied[at]), &o))
		resource := strings.Replace(strings.ToLower(o.Kind)+"s", "policys", "policies", 1)
		require.Equal(t, admissionPath+resource+"/"+o.Metadata.Name, at)
	}
	require.Contains(t, s.applied[policyPaths[2]], `["dedicated"]`, "a master that is down must repel the pods")
	require.Contains(t, s.applied[policiesPath+"/"+portPolicy], "51999")
}

// Kubernetes serves mutating policies by default only since 1.36.
func TestApplyPolicies_ReportsRejectedPolicyAndContinues(t *testing.T) {
	s := &policyServer{mutatingStatus: http.StatusNotFound}
	rejected, err := applyPoliciesTo(t, s)
	require.NoError(t, err)
	want := condition.AdmissionPolicyRejected.New("policy", helmJobPolicy, "error", "404 Not Found")
	require.Equal(t, want.List(), rejected)
	require.Len(t, s.applied, 4)
	require.Equal(t, []string{"helm-install-ended-on-worker", "helm-delete-failed-on-worker"}, s.deleted)

	rejected, err = applyPoliciesTo(t, &policyServer{mutatingStatus: http.StatusTooManyRequests})
	require.Error(t, err)
	require.Empty(t, rejected)
}
