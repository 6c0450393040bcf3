package assessment

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
