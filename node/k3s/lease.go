package k3s

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/muster-edge/muster/node/k3s/kubeapi"
)

const (
	// leaseDuration is when Kubernetes itself takes a node for dead.
	leaseDuration = 40 * time.Second
	// writeProbeInterval is between two tries to write to Kubernetes, while the lease is not renewed.
	writeProbeInterval = 30 * time.Second
)

// leaseMonitor is what this node's kubelet renews in Kubernetes every ten seconds, as long as anything can be written there.
type leaseMonitor struct {
	renewTime  string    // as the kubelet's clock had it
	observedAt time.Time // when the observer first read that
	lastProbe  time.Time // when the observer last wrote, to find out why the kubelet does not
	reason     string
}

// check says why the kubelet has not renewed its lease for as long as that lasts, "" while it does. An API server that
// cannot read the lease has no datastore: that is an error.
func (l *leaseMonitor) check(ctx context.Context, c *kubeapi.Client, role Role, node string) (string, error) {
	path := "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/" + url.PathEscape(node)
	body, err := c.Get(ctx, path)
	var statusErr *kubeapi.StatusError
	if errors.As(err, &statusErr) && statusErr.Code < http.StatusInternalServerError {
		return "", nil // the kubelet has yet to make it
	}
	if err != nil {
		return "", err
	}
	var now struct {
		Spec struct {
			RenewTime            string
			LeaseDurationSeconds int
		}
	}
	if err := json.Unmarshal(body, &now); err != nil {
		return "", fmt.Errorf("read the lease of Node %s: %w", node, err)
	}
	if now.Spec.RenewTime != l.renewTime || l.observedAt.IsZero() {
		*l = leaseMonitor{renewTime: now.Spec.RenewTime, observedAt: time.Now()}
	}
	// A kubelet may be told to renew it less often (nodeLeaseDurationSeconds).
	if time.Since(l.observedAt) < max(leaseDuration, time.Duration(now.Spec.LeaseDurationSeconds)*time.Second) {
		return "", nil
	}
	if time.Since(l.lastProbe) >= writeProbeInterval {
		l.lastProbe, l.reason = time.Now(), diagnoseStaleLease(ctx, c, role, path)
	}
	return l.reason, nil
}

// diagnoseStaleLease writes to the lease what changes nothing about it, as the kubelet should.
func diagnoseStaleLease(ctx context.Context, c *kubeapi.Client, role Role, lease string) string {
	patch := fmt.Appendf(nil, `{"metadata": {"annotations": {"muster/tried": %q}}}`, time.Now().UTC().Format(time.RFC3339))
	_, err := c.Do(ctx, http.MethodPatch, lease, patch)
	if err == nil {
		return "this node's kubelet hangs: Kubernetes takes writes, and the kubelet does not renew its lease; " +
			restartCommand(role) + " starts it anew, and pods run on"
	}
	reason := firstLine(err.Error())
	var statusErr *kubeapi.StatusError
	if errors.As(err, &statusErr) {
		reason = statusErr.Reason()
	}
	return "nothing can be written to Kubernetes: " + WithRemediation(reason)
}

// WithRemediation adds to why the API server takes no object what helps, where that is a webhook whose server is gone. It is
// asked before the object is kept that would bring its server back (rancher#53053).
func WithRemediation(reason string) string {
	if !strings.Contains(reason, "failed calling webhook") {
		return reason
	}
	return reason + "; have the server of that webhook run, or delete the webhook: " +
		"`kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations` lists them"
}

// restartCommand is the command for that, which leaves pods alone.
func restartCommand(role Role) string {
	return "`systemctl restart " + strings.TrimSuffix(unitName(role), ".service") + "`"
}
