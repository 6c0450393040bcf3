package admin

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"text/template"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// The admission policies that limit a compromised worker or a tenant. Each has a binding of the same name. They run in
// the API server, so unlike a webhook they depend on no pod.
const (
	// agentPolicy limits [upstream.ControllerUser]. It needs Kubernetes 1.30.
	agentPolicy = "muster-agent-identity"
	// helmJobPolicy keeps the pods of [upstream.HelmJobPattern] on the masters. It needs Kubernetes 1.36.
	helmJobPolicy = "muster-helm-jobs"
	// portPolicy keeps a tenant's LoadBalancers off the ports that the nodes use. It needs Kubernetes 1.30.
	portPolicy = "muster-reserved-ports"
)

const admissionPath = "/apis/admissionregistration.k8s.io/v1/"

// policyPaths are the paths of the documents in policies.yaml.
var policyPaths = []string{
	policiesPath + "/" + agentPolicy,
	bindingsPath + "/" + agentPolicy,
	admissionPath + "mutatingadmissionpolicies/" + helmJobPolicy,
	admissionPath + "mutatingadmissionpolicybindings/" + helmJobPolicy,
	policiesPath + "/" + portPolicy,
	bindingsPath + "/" + portPolicy,
}

//go:embed policies.yaml
var policiesTemplate string

// renderPolicies returns the objects for policyPaths, given the masters' taints.
func renderPolicies(taints []corev1.Taint, vpnPort int) ([]string, error) {
	parsed, err := template.New("policies").Parse(policiesTemplate)
	if err != nil {
		return nil, err
	}
	var text strings.Builder
	err = parsed.Execute(&text, map[string]any{
		"ControllerUser": upstream.ControllerUser, "ControlPlaneLabel": upstream.ControlPlaneLabel,
		"HelmJobPattern": upstream.HelmJobPattern, "Taints": taints, "VPNPort": vpnPort,
	})
	return strings.Split(text.String(), "\n---\n"), err
}

// ApplyPolicies installs or repairs the admission policies, which take effect within two seconds, and deletes the pods
// of K3s's Helm jobs that escaped them. masters are the names of the masters' Nodes, and vpnPort is WireGuard's
// port. It returns a condition for each policy that this version of Kubernetes rejects.
func (c *Cluster) ApplyPolicies(ctx context.Context, masters []string, vpnPort int) (rejected condition.List, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		taints, err := client.lastingTaints(ctx, masters)
		if err != nil {
			return err
		}
		objects, err := renderPolicies(taints, vpnPort)
		if err != nil {
			return err
		}
		agents, agentsErr := client.applyPolicy(ctx, agentPolicy, objects)
		jobs, jobsErr := client.applyPolicy(ctx, helmJobPolicy, objects)
		ports, portsErr := client.applyPolicy(ctx, portPolicy, objects)
		rejected = slices.Concat(agents.List(), jobs.List(), ports.List())
		hasJobPolicy := jobs.IsZero() && jobsErr == nil
		return errors.Join(agentsErr, jobsErr, portsErr, client.deleteHelmPods(ctx, func(p pod) bool {
			return p.isLeftOnWorker(masters) || (hasJobPolicy && p.predatesPolicy(taints))
		}))
	})
	if err != nil {
		err = fmt.Errorf("apply the admission policies: %w", err)
	}
	return rejected, err
}

// RemovePolicies undoes [Cluster.ApplyPolicies].
func (c *Cluster) RemovePolicies(ctx context.Context) error {
	err := c.withClient(k3s.Server, func(client apiClient) error { return client.remove(ctx, policyPaths...) })
	if err != nil {
		return fmt.Errorf("remove the admission policies: %w", err)
	}
	return nil
}

// applyPolicy applies a policy and then its binding. It returns a condition instead of an error if a retry cannot help.
func (c apiClient) applyPolicy(ctx context.Context, name string, objects []string) (condition.Condition, error) {
	permanent := []int{http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusUnprocessableEntity}
	for i, path := range policyPaths {
		if !strings.HasSuffix(path, "/"+name) {
			continue
		}
		err := c.Apply(ctx, path, []byte(objects[i]))
		if status, ok := errors.AsType[*kubeapi.StatusError](err); ok && slices.Contains(permanent, status.Code) {
			return condition.AdmissionPolicyRejected.New("policy", name, "error", status.Reason()), nil
		}
		if err != nil {
			return condition.Condition{}, err
		}
	}
	return condition.Condition{}, nil
}

// lastingTaints returns the taints of the Nodes, sorted by key, except those by which Kubernetes tracks their state.
func (c apiClient) lastingTaints(ctx context.Context, names []string) (all []corev1.Taint, err error) {
	for _, name := range names {
		var n nodeObject
		if err := ignoreStatus(c.GetJSON(ctx, nodePath(name), &n), http.StatusNotFound); err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(n.Spec.Taints, isTransient)...)
	}
	slices.SortFunc(all, func(a, b corev1.Taint) int { return strings.Compare(a.Key, b.Key) })
	return slices.CompactFunc(all, func(a, b corev1.Taint) bool { return a.Key == b.Key }), nil
}

var helmJobName = regexp.MustCompile(upstream.HelmJobPattern)

// deleteHelmPods deletes the selected pods of K3s's Helm jobs. A Job that has not completed creates a new one.
func (c apiClient) deleteHelmPods(ctx context.Context, isSelected func(pod) bool) (errs error) {
	err := kubeapi.Each(ctx, c.Client, "/api/v1/pods", batchv1.JobNameLabel, kubeapi.WholeObjects, func(p pod) {
		if helmJobName.MatchString(p.Labels[batchv1.JobNameLabel]) && isSelected(p) {
			err := c.Delete(ctx, p.path(), string(p.UID))
			errs = errors.Join(errs, ignoreStatus(err, http.StatusNotFound, http.StatusConflict))
		}
	})
	return errors.Join(err, errs)
}

// isLeftOnWorker reports whether the pod has ended on a worker, whose kubelet can obtain its token until it is deleted.
func (p pod) isLeftOnWorker(masters []string) bool {
	hasEnded := p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
	return hasEnded && !slices.Contains(masters, p.Spec.NodeName)
}

// predatesPolicy reports whether the pod waits for a node, and lacks what helmJobPolicy would add now. It could be
// scheduled to the next worker that joins, or to no node at all.
func (p pod) predatesPolicy(taints []corev1.Taint) bool {
	isRepelled := slices.ContainsFunc(taints, func(t corev1.Taint) bool { return !isTolerated(t, p.Spec.Tolerations) })
	return p.Spec.NodeName == "" && (isRepelled || p.Spec.NodeSelector[upstream.ControlPlaneLabel] == "")
}

// NodeNames returns the names of the Nodes that are not being deleted.
func (c *Cluster) NodeNames(ctx context.Context) (names []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		return kubeapi.Each(ctx, client.Client, "/api/v1/nodes", "", kubeapi.OnlyMetadata, func(n object) {
			if n.DeletionTimestamp == nil {
				names = append(names, n.Name)
			}
		})
	})
	if err != nil {
		return nil, fmt.Errorf("list the Nodes: %w", err)
	}
	return names, nil
}
