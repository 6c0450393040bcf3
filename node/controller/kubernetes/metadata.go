package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// metadataResyncInterval is the time between two reads of a Node that was up to date. A snapshot restore can revert it.
const metadataResyncInterval = 5 * time.Minute

// NodeMetadata keeps the Node's labels and taints as configured, and reports conflicting K3s settings. K3s never removes
// a label, and sets taints only when the Node registers. A kubelet may not change its taints, so the node requests that
// from the coordinator in its facts, for as long as they differ.
type NodeMetadata struct {
	K3s     K3s
	Runner  SpecSource
	Cluster LabelCluster
	// Root is prepended to K3s's paths. It is empty except in tests.
	Root string

	labels   map[string]string // as of syncedAt
	taints   []flags.Taint
	syncedAt time.Time // zero unless the Node was up to date

	mu     sync.Mutex
	synced bool
	reason condition.Condition // why the Node is not up to date
}

// SpecSource provides the spec with which K3s runs; *Controller implements it.
type SpecSource interface {
	// AppliedSpec returns nil before K3s is started.
	AppliedSpec() *k3s.Spec
}

// LabelCluster sets the labels of the local Node; *admin.Cluster implements it.
type LabelCluster interface {
	SyncLabels(ctx context.Context, name string, labels map[string]string) (admin.TaintStatus, error)
}

// Reconcile implements [controller.Reconciler].
func (m *NodeMetadata) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	spec := m.Runner.AppliedSpec()
	if spec == nil {
		return controller.Result{}, nil
	}
	var conditions condition.List
	all, conflicts, err := spec.UserFlags(m.Root)
	for _, c := range conflicts {
		conditions = append(conditions, condition.K3sSettingConflict.New("flag", c.Flag, "first", c.First, "second", c.Second))
	}
	var reason condition.Condition
	var request *site.TaintRequest
	ready := m.K3s.State().KubeletWorks()
	switch {
	case !ready:
	case err != nil: // the missing source may have labels and taints that must stay
		reason = condition.KubeNodeNotUpdated.New("error", err)
	default:
		reason, request = m.sync(ctx, spec.NodeName, flags.ManagedLabels(all), flags.ManagedTaints(all))
	}
	synced := ready && reason.IsZero()
	if !synced {
		m.syncedAt = time.Time{}
	}
	m.mu.Lock()
	m.synced, m.reason = synced, reason
	m.mu.Unlock()
	facts := func(f *site.Facts) { f.Kubernetes.TaintRequest = request }
	return controller.Result{Conditions: append(conditions, reason.List()...), Facts: facts}, nil
}

// sync sets the labels. It returns why the Node is not up to date, and what the coordinator must do about that.
func (m *NodeMetadata) sync(
	ctx context.Context, name string, labels map[string]string, taints []flags.Taint,
) (condition.Condition, *site.TaintRequest) {
	unchanged := maps.Equal(labels, m.labels) && slices.Equal(taints, m.taints)
	if unchanged && time.Since(m.syncedAt) < metadataResyncInterval {
		return condition.Condition{}, nil
	}
	status, err := m.Cluster.SyncLabels(ctx, name, labels)
	if err != nil {
		return condition.KubeNodeNotUpdated.New("error", err), nil
	}
	if slices.Equal(status.Applied, taints) {
		m.labels, m.taints, m.syncedAt = labels, taints, time.Now()
		return condition.Condition{}, nil
	}
	request := &site.TaintRequest{Taints: flags.FormatTaints(taints)}
	if len(request.Taints) > site.MaxTaintRequestSize {
		return condition.KubeNodeNotUpdated.New("error",
			fmt.Errorf("the taints exceed %d characters in total", site.MaxTaintRequestSize)), nil
	}
	for _, taint := range status.Refused {
		if slices.Contains(status.Applied, taint) != slices.Contains(taints, taint) { // else an earlier request's
			return condition.KubeTaintRefused.New("name", name, "taint", taint.Key+":"+taint.Effect), request
		}
	}
	return condition.TypeNodeStarting.Pending("The node waits for the coordinator to update its taints."), request
}

// Outdated returns why the Node does not have the configured labels and taints, or the zero value if it has.
func (m *NodeMetadata) Outdated() condition.Condition {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.synced {
		return condition.Condition{}
	}
	return condition.First(m.reason, condition.ComponentNotReady.New())
}
