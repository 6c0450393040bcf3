package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
)

const (
	// maxEventAge is how old an event may be that still counts. Kubernetes tries again at least as often.
	maxEventAge = 20 * time.Minute
	// maxEvents bounds how many events are looked into, and how many sentences come of them.
	maxEvents = 5
	// podStartGracePeriod is how old a pod is at least that does not start. On a machine that starts, the first tries fail.
	podStartGracePeriod = time.Minute
)

// DiagnosePendingPods says why pods do not begin, where that is none of their own fault: a machine cannot make them, or a webhook keeps
// them out. All Nodes are Ready meanwhile. Each cause is one sentence, and one that has passed is none.
func (c *Cluster) DiagnosePendingPods(ctx context.Context) (all []string, err error) {
	err = c.withClient(k3s.Server, func(client apiClient) error {
		sandbox, err := client.sandboxFailures(ctx)
		webhook, webhookErr := client.webhookFailures(ctx)
		all = append(sandbox, webhook...)
		return errors.Join(err, webhookErr)
	})
	if err != nil {
		return nil, fmt.Errorf("look for pods that do not begin: %w", err)
	}
	return all, nil
}

// event is what is read of one here.
type event struct {
	InvolvedObject struct{ Namespace, Name string }
	Message        string
	LastTimestamp  time.Time
	Source         struct{ Host string }
}

// recentEvents returns the latest ones of that reason, one for each that by tells apart.
func (c apiClient) recentEvents(ctx context.Context, reason string, keyOf func(event) string) ([]event, error) {
	query := url.Values{"fieldSelector": {"reason=" + reason}, "limit": {"500"}}
	body, err := c.Get(ctx, "/api/v1/events?"+query.Encode())
	if err != nil {
		return nil, err
	}
	var list struct{ Items []event }
	if err := json.Unmarshal(sanitize.JSON(body, sanitize.Line), &list); err != nil {
		return nil, fmt.Errorf("read events: %w", err)
	}
	slices.SortFunc(list.Items, func(a, b event) int { return b.LastTimestamp.Compare(a.LastTimestamp) })
	var latest []event
	seen := map[string]bool{}
	for _, e := range list.Items {
		if key := keyOf(e); !seen[key] && time.Since(e.LastTimestamp) < maxEventAge && len(latest) < maxEvents {
			seen[key] = true
			latest = append(latest, e)
		}
	}
	return latest, nil
}

// sandboxID is in each message of a kubelet, and another each time.
var sandboxID = regexp.MustCompile(` for sandbox "[0-9a-f]{64}"`)

// sandboxFailures says which machines cannot make a pod, and why.
func (c apiClient) sandboxFailures(ctx context.Context) ([]string, error) {
	latest, err := c.recentEvents(ctx, "FailedCreatePodSandBox", func(e event) string { return e.Source.Host })
	var all []string
	for _, e := range latest {
		var p struct {
			Metadata struct{ CreationTimestamp time.Time }
			Status   struct{ Phase, PodIP string }
		}
		body, err := c.Get(ctx, podsPath(e)+"/"+url.PathEscape(e.InvolvedObject.Name))
		if err != nil || json.Unmarshal(body, &p) != nil || p.Status.Phase != "Pending" || p.Status.PodIP != "" {
			continue // it has begun, or is gone
		}
		if time.Since(p.Metadata.CreationTimestamp) < podStartGracePeriod {
			continue
		}
		reason := e.Message
		if _, cause, found := strings.Cut(reason, "desc = "); found { // what was called by whom is no news
			reason = cause
		}
		reason = sandboxID.ReplaceAllString(reason, "")
		if strings.Contains(reason, "no IP addresses available") {
			reason += "; pods that are gone hold them, until that machine restarts (`muster reboot`)" // k3s#4682
		}
		all = append(all, fmt.Sprintf("pods do not start on %s: %.400s", e.Source.Host, reason))
	}
	return all, err
}

// probePod is let in everywhere, unless a webhook keeps it out. It is never made.
const probePod = `{"metadata": {"generateName": "muster-trial-"}, "spec": {
	"securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
	"containers": [{"name": "trial", "image": "trial", "securityContext": {
		"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]}}`

// webhookFailure is in what the API server says of a webhook that does not answer.
const webhookFailure = "failed calling webhook"

// webhookFailures says which webhooks keep pods out that nobody answers for.
func (c apiClient) webhookFailures(ctx context.Context) ([]string, error) {
	latest, err := c.recentEvents(ctx, "FailedCreate", func(e event) string {
		return fmt.Sprint(strings.Contains(e.Message, "webhook"), e.InvolvedObject.Namespace)
	})
	var all []string
	for _, e := range latest {
		if !strings.Contains(e.Message, webhookFailure) {
			continue // what else keeps a pod out, somebody has meant
		}
		_, err := c.Do(ctx, http.MethodPost, podsPath(e)+"?dryRun=All", []byte(probePod))
		var statusErr *kubeapi.StatusError
		if errors.As(err, &statusErr) && strings.Contains(statusErr.Reason(), webhookFailure) { // one that answers may forbid the trial
			all = append(all, fmt.Sprintf("no pod can be made in namespace %s: %s", e.InvolvedObject.Namespace,
				k3s.WithRemediation(statusErr.Reason())))
		}
	}
	return all, err
}

func podsPath(e event) string {
	return "/api/v1/namespaces/" + url.PathEscape(e.InvolvedObject.Namespace) + "/pods"
}
