package site

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/lab"
)

// logClusterOnFailure makes a failed test log the state of Kubernetes, the objects of some further resources, and the
// end of each container's log.
func (s *testSite) logClusterOnFailure(resources ...string) {
	s.t.Helper()
	s.t.Logf("to inspect the cluster: %s lab kubectl --dir %s get pods -A", binaries.muster, s.Dir())
	s.t.Cleanup(func() {
		if !s.t.Failed() {
			return
		}
		s.logNodeFiles("var-lib-rancher/k3s/agent/containerd/containerd.log")
		s.logNodeFiles("var-log/pods/*/*/*.log") // unlike `kubectl logs`, these need no API server or kubelet

		ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // the test's context is already cancelled
		defer cancel()
		s.logKubectl(ctx, "get nodes,daemonsets,deployments,pods,services,endpointslices,pdb -A -o wide")
		s.logKubectl(ctx, "get events -A --field-selector type=Warning --sort-by .lastTimestamp")
		s.logKubectl(ctx, "describe nodes")
		for _, resource := range resources {
			s.logKubectl(ctx, "get -A -o yaml "+resource)
		}
		for _, command := range []string{"muster rollout status", "muster logs events"} {
			out, err := s.Exec(ctx, "n1", strings.Fields(command)...)
			s.t.Logf("%s (error: %v):\n%s", command, err, out)
		}
	})
}

func (s *testSite) logKubectl(ctx context.Context, args string) {
	var out, errOut strings.Builder
	err := s.Kubectl(ctx, lab.Command{Args: strings.Fields(args), Stdout: &out, Stderr: &errOut})
	s.t.Logf("kubectl %s (error: %v):\n%s%s", args, err, out.String(), errOut.String())
}

// logNodeFiles logs the last lines of the files that match a pattern in any node's directory.
func (s *testSite) logNodeFiles(pattern string) {
	const maxLines = 40
	for _, node := range s.names() {
		files, _ := filepath.Glob(filepath.Join(s.NodeDir(node), pattern)) // fails only for a malformed pattern
		for _, file := range files {
			text, _ := os.ReadFile(file) // the kubelet may have just removed it
			if lines := slices.Collect(strings.Lines(string(text))); len(lines) > 0 {
				s.t.Logf("%s:\n%s", file, strings.Join(lines[max(0, len(lines)-maxLines):], ""))
			}
		}
	}
}

// requireNoBrokenPods ends the test if a container keeps crashing, or has long been impossible to pull or create. It is
// for waits on a new installation: reboots also count as restarts.
func (s *testSite) requireNoBrokenPods() {
	s.t.Helper()
	const maxRestarts = 3
	stuckReasons := []string{"ImagePullBackOff", "CreateContainerConfigError", "CreateContainerError"}
	var pods corev1.PodList
	if s.kubeGet("/api/v1/pods", &pods) != nil {
		return // the caller's wait reports an API server that stays down
	}
	for _, pod := range pods.Items {
		isOverdue := time.Since(pod.CreationTimestamp.Time) > shortTimeout
		for _, c := range slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses) {
			isStuck := isOverdue && c.State.Waiting != nil && slices.Contains(stuckReasons, c.State.Waiting.Reason)
			if isStuck || c.RestartCount > maxRestarts {
				require.FailNow(s.t, "a pod cannot start", "%s/%s: %s", pod.Namespace, pod.Name, c.String())
			}
		}
	}
}
