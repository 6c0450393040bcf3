package admin

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
)

func TestDiagnosePendingPods_ReportsSandboxAndWebhookFailures(t *testing.T) {
	now := time.Now().UTC()
	output := func(name, host, message string, ago time.Duration) string {
		return fmt.Sprintf(`{"involvedObject": {"namespace": "shop", "name": %q}, "message": %q, "source": {"host": %q},
			"lastTimestamp": %q}`, name, message, host, now.Add(-ago).Format(time.RFC3339))
	}
	const webhook = `Internal error occurred: failed calling webhook "pods.example.com": no endpoints available`
	unmade := func(reason string) string {
		return "Failed to create pod sandbox: rpc error: code = Unknown desc = failed to setup network for sandbox \"" +
			strings.Repeat("ab", 32) + "\": " + reason
	}
	events := map[string][]string{
		"reason=FailedCreatePodSandBox": {
			output("till", "kiosk-2", unmade("no IP addresses available in range set"), time.Minute),
			output("old", "kiosk-2", unmade("another"), 2*time.Minute),
			output("runs", "kiosk-3", unmade("it was slow"), time.Minute),
			output("new", "kiosk-6", unmade("flannel has just started"), 0),
			output("gone", "kiosk-4", unmade("it was slow"), time.Minute),
			output("till", "kiosk-5", unmade("long ago"), maxEventAge+time.Minute),
		},
		"reason=FailedCreate": {
			output("till-5d", "", "Error creating: "+webhook, time.Minute),
			output("quota", "", "exceeded quota", 0),
		},
	}
	refusal := webhook
	c := newTestCluster(t, k3s.Server, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Method + " " + r.URL.Path {
		case "GET /api/v1/events":
			fmt.Fprintf(w, `{"items": [%s]}`, strings.Join(events[r.URL.Query().Get("fieldSelector")], ","))
		case "GET /api/v1/namespaces/shop/pods/till":
			fmt.Fprint(w, `{"status": {"phase": "Pending"}}`)
		case "GET /api/v1/namespaces/shop/pods/new":
			fmt.Fprintf(w, `{"metadata": {"creationTimestamp": %q}, "status": {"phase": "Pending"}}`, now.Format(time.RFC3339))
		case "GET /api/v1/namespaces/shop/pods/runs":
			fmt.Fprint(w, `{"status": {"phase": "Pending", "podIP": "10.42.1.7"}}`)
		case "POST /api/v1/namespaces/shop/pods":
			require.Equal(t, "All", r.URL.Query().Get("dryRun"))
			w.WriteHeader(http.StatusInternalServerError)
			fmt.Fprintf(w, `{"message": %q}`, refusal)
		default:
			http.NotFound(w, r)
		}
	}))
	all, err := c.DiagnosePendingPods(t.Context())
	require.NoError(t, err)
	require.Equal(t, condition.List{
		condition.PodAddressesExhausted.New(
			"name", "kiosk-2", "error", "failed to setup network: no IP addresses available in range set"),
		condition.PodAdmissionFailed.New("namespace", "shop", "error", webhook),
	}, all)

	refusal = `admission webhook "pods.example.com" denied the request: no image from there`
	all, err = c.DiagnosePendingPods(t.Context())
	require.NoError(t, err)
	require.Len(t, all, 1)
}
