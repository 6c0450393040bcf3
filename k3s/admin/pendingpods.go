package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

const (
	// maxEventAge is the age up to which an event is current. Kubernetes retries at least this often.
	maxEventAge = 20 * time.Minute
	// maxEvents limits the number of events that are examined, and so the number of conditions.
	maxEvents = 5
	// maxFailureSize bounds the arguments of a sandbox failure, in bytes.
	maxFailureSize = 450
	// podStartGracePeriod is the minimum age of a pod that is reported as stuck. The first attempts after a boot fail.
	podStartGracePeriod = time.Minute
)

// DiagnosePendingPods returns the current causes for which pods do not start although all Nodes are Ready: a node
// cannot create sandboxes, or an admission webhook is unavailable.
func (c *Cluster) DiagnosePendingPods(ctx context.Context) (all condition.List, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		sandbox, err := client.sandboxFailures(ctx)
		webhook, webhookErr := client.webhookFailures(ctx)
		all = append(sandbox, webhook...)
		return errors.Join(err, webhookErr)
	})
	if err != nil {
		return nil, fmt.Errorf("diagnose pending pods: %w", err)
	}
	return all, nil
}

// recentEvents returns the latest events with this reason, at most one per key.
func (c apiClient) recentEvents(
	ctx context.Context, reason string, keyOf func(corev1.Event) string,
) (latest []corev1.Event, err error) {
	path := "/api/v1/events?" + url.Values{"fieldSelector": {"reason=" + reason}}.Encode()
	err = kubeapi.Each(ctx, c.Client, path, "", kubeapi.WholeObjects, func(e corev1.Event) {
		if time.Since(e.LastTimestamp.Time) >= maxEventAge {
			return
		}
		e.Message = sanitize.Line(e.Message)
		e.Source.Host = sanitize.Line(e.Source.Host)
		e.InvolvedObject.Namespace = sanitize.Line(e.InvolvedObject.Namespace)
		i := slices.IndexFunc(latest, func(other corev1.Event) bool { return keyOf(other) == keyOf(e) })
		if i < 0 {
			latest = append(latest, e)
		} else if e.LastTimestamp.After(latest[i].LastTimestamp.Time) {
			latest[i] = e
		}
		slices.SortStableFunc(latest, func(a, b corev1.Event) int { return b.LastTimestamp.Compare(a.LastTimestamp.Time) })
		latest = latest[:min(len(latest), maxEvents)]
	})
	return latest, err
}

// sandboxID matches the ID in a kubelet's messages, which differs for each attempt.
var sandboxID = regexp.MustCompile(` for sandbox "[0-9a-f]{64}"`)

// sandboxFailures returns a condition for each node that cannot create pod sandboxes.
func (c apiClient) sandboxFailures(ctx context.Context) (condition.List, error) {
	latest, err := c.recentEvents(ctx, "FailedCreatePodSandBox", func(e corev1.Event) string { return e.Source.Host })
	var all condition.List
	for _, e := range latest {
		var p pod
		err := c.GetJSON(ctx, podsPath(e)+"/"+url.PathEscape(e.InvolvedObject.Name), &p)
		if err != nil || p.Status.Phase != corev1.PodPending || p.Status.PodIP != "" {
			continue // the pod has started or was deleted
		}
		if time.Since(p.CreationTimestamp.Time) < podStartGracePeriod {
			continue
		}
		reason := e.Message
		if _, cause, found := strings.Cut(reason, "desc = "); found { // drop the RPC wrapping
			reason = cause
		}
		reason = sandboxID.ReplaceAllString(reason, "")
		failure := condition.PodSandboxFailed.New("name", e.Source.Host, "error", reason)
		if strings.Contains(reason, "no IP addresses available") { // k3s#4682
			failure = condition.PodAddressesExhausted.New("name", e.Source.Host, "error", reason)
		}
		all = append(all, failure.Bounded(maxFailureSize))
	}
	return all, err
}

// probePod passes all built-in admission checks, so only a webhook can reject it. It is only used in dry runs.
const probePod = `{"metadata": {"generateName": "muster-trial-"}, "spec": {
	"securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
	"containers": [{"name": "trial", "image": "trial", "securityContext": {
		"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]}}`

// webhookFailures returns a condition for each namespace in which an unavailable webhook rejects pods.
func (c apiClient) webhookFailures(ctx context.Context) (condition.List, error) {
	latest, err := c.recentEvents(ctx, "FailedCreate", func(e corev1.Event) string {
		return fmt.Sprint(strings.Contains(e.Message, "webhook"), e.InvolvedObject.Namespace)
	})
	var all condition.List
	for _, e := range latest {
		if !kubeapi.IsWebhookFailure(e.Message) {
			continue // other rejections are intentional
		}
		_, err := c.Do(ctx, http.MethodPost, podsPath(e)+"?dryRun=All", []byte(probePod))
		// A webhook that responds may still deny the probe.
		if statusErr, ok := errors.AsType[*kubeapi.StatusError](err); ok && kubeapi.IsWebhookFailure(statusErr.Reason()) {
			namespace := e.InvolvedObject.Namespace
			all = append(all, condition.PodAdmissionFailed.New("namespace", namespace, "error", statusErr.Reason()))
		}
	}
	return all, err
}

func podsPath(e corev1.Event) string {
	return "/api/v1/namespaces/" + url.PathEscape(e.InvolvedObject.Namespace) + "/pods"
}
