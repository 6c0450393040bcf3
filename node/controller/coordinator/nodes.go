package coordinator

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

const (
	// maxNodeCheckInterval is the time between two listings of the Nodes in a site that does not change.
	maxNodeCheckInterval = time.Minute
	// maxReportedNodes limits the conditions, because a worker can register any number of Nodes.
	maxReportedNodes = 5
)

// NodeMonitor reports Kubernetes Nodes that are not members of the site. K3s lets any agent register further names.
type NodeMonitor struct {
	Cluster interface {
		NodeNames(context.Context) ([]string, error)
	}

	checks     recheck
	nonMembers condition.List
}

// Reconcile implements [controller.Reconciler].
func (m *NodeMonitor) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	// A restore brings back former Nodes, and deletes them before it ends.
	if s.State.Restore.InProgress() {
		m.checks = recheck{}
		m.nonMembers = nil
		return controller.Result{}, nil
	}
	if !m.checks.isDue(s, maxNodeCheckInterval) {
		return controller.Result{Conditions: m.nonMembers}, nil
	}
	names, err := m.Cluster.NodeNames(ctx)
	if err != nil {
		return controller.Result{Conditions: m.nonMembers}, err
	}
	known := slices.AppendSeq(slices.Clone(s.State.RevokedNames), maps.Values(s.State.Names))
	for _, generation := range s.State.RoleGenerations {
		known = append(known, generation.FormerName)
	}
	m.nonMembers = nil
	for _, name := range names {
		if !slices.Contains(known, name) && len(m.nonMembers) < maxReportedNodes {
			m.nonMembers = append(m.nonMembers, condition.KubeNodeNotMember.New("name", name))
		}
	}
	return controller.Result{Conditions: m.nonMembers}, nil
}
