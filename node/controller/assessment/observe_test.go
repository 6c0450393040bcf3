package assessment

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestJudge_WaitsWhileK3sMayCompactItsDatastore(t *testing.T) {
	s := &site.Snapshot{Self: "n1"}
	s.State.Policy.Kubernetes = true
	s.State.Roles = map[roles.NodeID]roles.Role{"n1": roles.Master}
	in := Sight{Site: s, Connected: true, K3s: k3s.State{Running: true, Datastore: k3s.Datastore{RewriteTime: 10 * time.Minute}}}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // no kubelet answers, whatever runs on this host
	for age, want := range map[time.Duration]Condition{9 * time.Minute: Excused, 2 * time.Hour: Ill} {
		in.Age = age
		got, why := (*Judge)(nil).See(ctx, in).Condition()
		require.Equal(t, want, got, why)
	}
}
