package node

import (
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// K3sBlockedReason implements [kubernetes.Gate].
func (m *siteMember) K3sBlockedReason(s *site.Snapshot) condition.Condition {
	if wait := m.generation.K3sBlockedReason(); !wait.IsZero() {
		return wait
	}
	if wait := m.startupGate.BlockedReason(s); !wait.IsZero() || m.agent.distro.State().Running {
		return wait
	}
	if wait := m.agent.dataMounter.K3sBlockedReason(); !wait.IsZero() {
		return wait
	}
	if epoch := s.State.Epoch; epoch != nil && epoch.Init == s.Self && s.State.CAHash() == "" {
		return checks.TimeSyncWaitReason(time.Since(m.startedAt))
	}
	return condition.First(m.osUpgrade.K3sBlockedReason(s), m.configuration.K3sBlockedReason(s))
}

// IsFirstK3sStart implements [configuration.Node].
func (m *siteMember) IsFirstK3sStart() bool {
	marker, err := kubernetes.ReadDataMarker(m.agent.path(kubernetes.DataMarkerFile))
	_, state, _ := m.watch.Decisions()
	hasNoData := err == nil && marker.Epoch == 0
	return hasNoData && state.Policy.Kubernetes && !m.agent.distro.State().Running
}

// k3sDownThreshold is longer than K3s takes to serve after a start.
const k3sDownThreshold = 3 * time.Minute

// IsK3sDown implements [configuration.Node].
func (m *siteMember) IsK3sDown() bool {
	_, state, _ := m.watch.Decisions()
	now := m.agent.distro.State()
	isServer := state.Policy.Kubernetes && state.Roles[m.self()].IsMaster()
	return isServer && !now.Serving && time.Since(m.startedAt) >= k3sDownThreshold+now.Datastore.RewriteTime
}

// isKubernetesReady reports whether the node is Ready and, on a master, the API server is serving.
func isKubernetesReady(s k3s.State, role roles.Role) bool {
	return s.NodeReady && (s.Serving || !role.IsMaster())
}
