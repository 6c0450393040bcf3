package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
)

const policiesOffFile = "/usr/local/.muster/no-admission-policies"

// helmJob stands in for a job of K3s's Helm controller, which this site does not run. Account and node selector match.
const helmJob = `
apiVersion: batch/v1
kind: Job
metadata: {name: %s, namespace: kube-system}
spec:
  template:
    spec:
      serviceAccountName: helm-traefik
      nodeSelector: {kubernetes.io/os: linux}
      restartPolicy: OnFailure
      containers: [{name: helm, image: "` + testImage + `", args: [get, "http://10.43.0.1:443"]}]
`

// Root on a worker tries to reach the master through the credentials that K3s gives every agent. The master is tainted,
// so without the policies a Helm job could run only on the worker.
func TestLongStolenWorker_CannotTakeOverCluster(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.K3s = map[string]any{"args": []string{"--node-taint=dedicated=masters:NoSchedule"}}
	s := startSite(t, 2, config, withRealPods)
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	victim, own := s.assignments()[master], s.assignments()[worker]
	s.waitPoliciesEnforced()
	s.waitPodConnectivity()
	charts, err := s.kubectl("get", "helmchartconfigs", "--all-namespaces", "--output=name")
	require.NoError(t, err)
	require.Empty(t, charts, "a joining node must not make K3s run a job")

	annotate := func(key, value string) string {
		return fmt.Sprintf(`{"metadata": {"annotations": {%q: %s}}}`, key, value)
	}
	setCondition := func(kind, status string) string {
		return fmt.Sprintf(`{"status": {"conditions": [{"type": %q, "status": %q}]}}`, kind, status)
	}
	const (
		flannel = "flannel.alpha.coreos.com/"
		label   = `{"metadata": {"labels": {"node-restriction.kubernetes.io/trusted": "true"}}}`
	)
	for _, patch := range []string{
		label,
		`{"metadata": {"labels": null}}`,
		`{"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "none", "uid": "1"}]}}`,
		`{"metadata": {"finalizers": ["example.com/forever"]}}`,
		annotate("etcd.k3s.cattle.io/remove", `"true"`),
		annotate("k3s.io/internal-ip", "null"),
		annotate("muster/taints", `"quarantine:NoSchedule"`),
		annotate(flannel+"public-ip", `"`+own.Address+`"`),
		annotate(flannel+"public-ip", `""`),
		annotate(flannel+"public-ip", "null"),
		annotate(flannel+"public-ip-overwrite", `"`+own.Address+`"`),
		setCondition("Ready", "False"),
		setCondition("DiskPressure", "True"),
		setCondition("NetworkUnavailable", "True"),
		`{"status": {"addresses": [{"type": "InternalIP", "address": "` + own.Address + `"}]}}`,
		`{"status": {"allocatable": {"pods": "0"}}}`,
		`{"status": {"nodeInfo": {"bootID": "another"}}}`,
	} {
		// An expression that cannot be evaluated also causes a refusal, but with another message.
		assert.Contains(t, s.patchAsAgent(worker, victim.Hostname, patch), "K3s's agents may not", patch)
	}
	for _, patch := range []string{
		annotate(flannel+"backend-data", `"{}"`),
		annotate("a-later-flannel.example/key", `"value"`),
		setCondition("NetworkUnavailable", "False"),
	} {
		assert.Empty(t, s.patchAsAgent(worker, victim.Hostname, patch), patch)
	}

	pod := s.runHelmJob("helm-install-first")
	require.Equal(t, victim.Hostname, pod.Spec.NodeName)
	require.ErrorContains(t, s.requestToken(worker, pod), "forbidden")

	require.NoError(t, s.apply("{apiVersion: v1, kind: Node, metadata: {name: invented}}"))
	s.waitCondition(readyTimeout, master, condition.KubeNodeNotMember, "invented")
	_, err = s.kubectl("delete", "node", "invented")
	require.NoError(t, err)

	// With the policies off both attacks succeed, which shows that the checks above can fail.
	s.run(master, "touch", policiesOffFile)
	s.waitCondition(shortTimeout, master, condition.AdmissionPoliciesOff)
	s.eventually(shortTimeout, "the policies are off", func() error {
		if refusal := s.patchAsAgent(worker, own.Hostname, label); refusal != "" {
			return errors.New(refusal)
		}
		if s.checkHelmJobPolicy(master) == nil {
			return errors.New("Helm jobs are still kept on the masters")
		}
		return nil
	})
	pod = s.runHelmJob("helm-install-second")
	require.NoError(t, s.requestToken(worker, pod))

	s.run(master, "rm", policiesOffFile)
	s.waitPoliciesEnforced()
	s.eventually(shortTimeout, "the completed pod is deleted from the worker", func() error {
		if s.requestToken(worker, pod) == nil {
			return errors.New("the worker can still obtain its token")
		}
		return nil
	})
	s.eventually(readyTimeout, "the site is healthy", func() error { return s.checkNoConditions(master, worker) })
}

// patchAsAgent patches the status of a Node from a worker, in a dry run, with the certificate that all agents share. It
// returns the reason for a refusal, or "".
func (s *testSite) patchAsAgent(worker, node, patch string) string {
	s.t.Helper()
	const files = k3sAgentDir + "client-k3s-controller"
	out := s.run(worker, "curl", "--silent", "--show-error", "--insecure", "--cert", files+".crt", "--key", files+".key",
		"--request", "PATCH", "--header", "Content-Type: application/strategic-merge-patch+json", "--data", patch,
		"https://127.0.0.1:6444/api/v1/nodes/"+node+"/status?dryRun=All")
	var response struct{ Message string }
	require.NoError(s.t, json.Unmarshal([]byte(out), &response))
	return response.Message
}

// runHelmJob runs a [helmJob], and returns its completed pod.
func (s *testSite) runHelmJob(name string) (pod corev1.Pod) {
	s.t.Helper()
	require.NoError(s.t, s.apply(fmt.Sprintf(helmJob, name)))
	s.eventually(readyTimeout, name+" completes", func() error {
		pods, err := s.pods("kube-system", "job-name="+name)
		for _, pod = range pods {
			if pod.Status.Phase == corev1.PodSucceeded {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("its pod's status is %+v", pod.Status))
	})
	return pod
}

// requestToken requests the token of a pod's account with a node's kubelet certificate.
func (s *testSite) requestToken(name string, pod corev1.Pod) error {
	_, err := s.kubectlOn(name, "--kubeconfig", upstream.KubeletKubeconfig, "--namespace", pod.Namespace,
		"create", "token", pod.Spec.ServiceAccountName,
		"--bound-object-kind=Pod", "--bound-object-name", pod.Name, "--bound-object-uid", string(pod.UID))
	return err
}

// waitPoliciesEnforced waits until the API server of each master enforces both admission policies.
func (s *testSite) waitPoliciesEnforced() {
	s.t.Helper()
	for _, master := range s.masters() {
		s.eventually(shortTimeout, master+" enforces the admission policies", func() error {
			return errors.Join(s.checkAgentPolicy(master), s.checkHelmJobPolicy(master))
		})
	}
}

func (s *testSite) checkAgentPolicy(master string) error {
	header := http.Header{"Content-Type": {"application/merge-patch+json"}, "Impersonate-User": {upstream.ControllerUser}}
	out, err := s.dryRun(master, http.MethodPatch, "/api/v1/nodes/"+s.rows()[master].Hostname+"/status", header,
		`{"metadata": {"labels": {"forged": "true"}}}`)
	if err == nil && !strings.Contains(out, "muster-agent-identity") {
		return fmt.Errorf("the response to a forged label is %.300s", out)
	}
	return err
}

func (s *testSite) checkHelmJobPolicy(master string) error {
	out, err := s.dryRun(master, http.MethodPost, "/api/v1/namespaces/kube-system/pods",
		http.Header{"Content-Type": {"application/json"}},
		`{"metadata": {"name": "probe", "labels": {"batch.kubernetes.io/job-name": "helm-install-probe"}},
		  "spec": {"containers": [{"name": "helm", "image": "helm"}]}}`)
	if err != nil {
		return err
	}
	var pod corev1.Pod
	if json.Unmarshal([]byte(out), &pod) != nil || pod.Spec.NodeSelector[masterLabel] != "true" {
		return fmt.Errorf("the response to a Helm job's pod is %s", out)
	}
	return nil
}

// dryRun sends a write to a master's API server as a dry run, and returns the response's body.
func (s *testSite) dryRun(master, method, path string, header http.Header, body string) (string, error) {
	transport, err := s.apiTransport(s.rows()[master])
	if err != nil {
		return "", err
	}
	defer transport.CloseIdleConnections()
	url := localAPIServer + path + "?dryRun=All"
	request, err := http.NewRequestWithContext(s.t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	request.Header = header
	response, err := (&http.Client{Transport: transport, Timeout: kubeTimeout}).Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	out, err := io.ReadAll(response.Body)
	return string(out), err
}
