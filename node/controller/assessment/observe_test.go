package assessment

import (
	"context"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestBootAssessor_WaitsWhileK3sMayCompactDatastore(t *testing.T) {
	s := &site.Snapshot{Self: "n1"}
	s.State.Policy.Kubernetes = true
	s.State.Roles = map[roles.NodeID]roles.Role{"n1": roles.Master}
	in := HealthInput{Site: s, Connected: true, K3s: k3s.State{Running: true, Datastore: k3s.DatastoreStatus{RewriteTime: 10 * time.Minute}}}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // no kubelet responds, whatever runs on this host
	for age, want := range map[time.Duration]Health{9 * time.Minute: Inconclusive, 2 * time.Hour: Unhealthy} {
		in.Age = age
		got, reason := (*BootAssessor)(nil).BuildObservation(ctx, in).Health()
		require.Equal(t, want, got, reason)
	}
}

// A configuration that passed before K3s had read it could not be rolled back.
func TestObservation_NodeIsOutdatedUntilK3sRestarts(t *testing.T) {
	s := &site.Snapshot{Self: "n1"}
	s.State.Policy.Kubernetes = true
	s.State.Roles = map[roles.NodeID]roles.Role{"n1": roles.Master}
	state := k3s.State{Running: true, Serving: true, NodeReady: true, RestartReason: condition.K3sConfigChanged.New()}
	o := (*BootAssessor)(nil).BuildObservation(t.Context(), HealthInput{Site: s, Connected: true, K3s: state})
	require.Equal(t, state.RestartReason, o.NodeOutdated)
}

func TestHealthInput_IsCutOffAlsoAfterSeeingAPeer(t *testing.T) {
	in := HealthInput{Site: &site.Snapshot{Self: "n1", Others: []peer.ID{"offline"}}, PeerSeen: true}
	require.True(t, in.isCutOff())
	in.HasQuorum = true
	require.False(t, in.isCutOff(), "it has outlived the other of two masters")
	in.PeerSeen = false
	require.True(t, in.isCutOff(), "the tiebreaker may be on its own disk")
}

func TestObservation_MissingCNIPassesOnlyBeforeTheFirst(t *testing.T) {
	o := Observation{
		Member: true, Kubernetes: true, Role: roles.Master, Connected: true, Running: true, Kubelet: true, Serving: true,
		Waiting: condition.CNIMissing.New(),
	}
	for isFirst, want := range map[bool]Health{true: Healthy, false: Inconclusive} {
		o.AwaitsFirstCNI = isFirst
		got, _ := new(HealthCheck).Apply(t.Context(), o).Health() // running the user's check would panic
		require.Equal(t, want, got)
	}
}
