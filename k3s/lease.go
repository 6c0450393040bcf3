package k3s

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

const (
	// leaseDuration is the time after which Kubernetes considers a node unreachable.
	leaseDuration = 40 * time.Second
	// writeProbeInterval is the delay between test writes while the lease is stale.
	writeProbeInterval = 30 * time.Second
)

// leaseMonitor watches this node's Lease, which the kubelet renews every ten seconds while Kubernetes accepts writes.
type leaseMonitor struct {
	renewTime  time.Time // by the kubelet's clock
	observedAt time.Time // when renewTime was first read
	seenAt     time.Time // when the lease was last read, and current
	lastProbe  time.Time // time of the last test write
	diagnosis  condition.Condition
}

// check returns the reason why the kubelet has let its lease expire. An API server that cannot read the lease has no
// datastore, which is an error.
func (l *leaseMonitor) check(
	ctx context.Context, c *kubeapi.Client, role Role, node string,
) (condition.Condition, error) {
	path := "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/" + url.PathEscape(node)
	var lease coordinationv1.Lease
	err := c.GetJSON(ctx, path, &lease)
	if err != nil && !isClientError(err) {
		return condition.Condition{}, err
	}
	// A lease that is missing, or that the server refuses to return, has not been renewed.
	renewTime := ptr.Deref(lease.Spec.RenewTime, metav1.NewMicroTime(l.renewTime)).Time
	if !renewTime.Equal(l.renewTime) || l.observedAt.IsZero() {
		*l = leaseMonitor{renewTime: renewTime, observedAt: time.Now()}
	}
	// The kubelet can be configured to renew less often (nodeLeaseDurationSeconds).
	configured := time.Duration(ptr.Deref(lease.Spec.LeaseDurationSeconds, 0)) * time.Second
	if time.Since(l.observedAt) < max(leaseDuration, configured) {
		if err == nil {
			l.seenAt = time.Now()
		}
		return condition.Condition{}, nil
	}
	if time.Since(l.lastProbe) >= writeProbeInterval {
		l.lastProbe, l.diagnosis = time.Now(), diagnoseStaleLease(ctx, c, role, path)
	}
	return l.diagnosis, nil
}

// diagnoseStaleLease tests whether the lease can be written, by setting an annotation that has no effect.
func diagnoseStaleLease(ctx context.Context, c *kubeapi.Client, role Role, lease string) condition.Condition {
	patch := fmt.Appendf(nil, `{"metadata": {"annotations": {"muster/tried": %q}}}`, time.Now().UTC().Format(time.RFC3339))
	_, err := c.Do(ctx, http.MethodPatch, lease, patch)
	if err == nil || kubeapi.IsStatus(err, http.StatusNotFound) { // a running kubelet creates a missing lease
		return condition.KubeletUnresponsive.New("unit", shortUnitName(role))
	}
	reason := firstLine(err.Error())
	if statusErr, ok := errors.AsType[*kubeapi.StatusError](err); ok {
		reason = statusErr.Reason()
	}
	if kubeapi.IsWebhookFailure(reason) {
		return condition.AdmissionWebhookFailed.New("error", reason)
	}
	return condition.KubernetesWriteFailed.New("error", reason)
}
