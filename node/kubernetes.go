package node

import (
	"cmp"
	"time"

	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// holdsK3s says why this node may not start Kubernetes yet, "" if it may.
func (m *siteMember) holdsK3s(s *site.Snapshot) string {
	if wait := m.generation.Yields(); wait != "" {
		return wait
	}
	if wait := m.confirmation.Wait(s); wait != "" || m.agent.distro.State().Running {
		return wait
	}
	if epoch := s.State.Epoch; epoch != nil && epoch.Init == s.Self && s.State.CAHash() == "" {
		return checks.AwaitsTime(time.Since(m.begun))
	}
	return cmp.Or(m.rollout.Precedes(s), m.configuration.Precedes(s))
}

// isFresh tells whether Kubernetes has never run on this node, and is to.
func (m *siteMember) isFresh() bool {
	note, err := kubernetes.ReadNote(m.agent.path(kubernetes.NoteFile))
	_, state, _ := m.watch.Decisions()
	return err == nil && note.Epoch == 0 && state.Policy.Kubernetes && !m.agent.distro.State().Running
}

// downFor is longer than K3s takes to serve after a start.
const downFor = 3 * time.Minute

// isDown tells whether Kubernetes should have served on this master for long.
func (m *siteMember) isDown() bool {
	_, state, _ := m.watch.Decisions()
	now := m.agent.distro.State()
	return state.Policy.Kubernetes && state.Roles[m.self()].IsMaster() && !now.Serving &&
		time.Since(m.begun) >= downFor+now.Datastore.RewriteTime
}

// kubernetesReady is this node's own verdict on Kubernetes in its role.
func kubernetesReady(s k3s.State, role roles.Role) bool {
	return s.NodeReady && (s.Serving || !role.IsMaster())
}
