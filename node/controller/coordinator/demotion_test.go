package coordinator

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// undeletableNodes is a cluster that fails to delete Nodes.
type undeletableNodes struct{ *fakeEtcdCluster }

var errNodeRemains = errors.New("the Node remains")

func (undeletableNodes) DeleteNode(context.Context, string, func(context.Context) error) error {
	return errNodeRemains
}

// A master's Node has the role labels, and may have labels under node-restriction.kubernetes.io that attract privileged
// pods. A kubelet can set neither on a new Node, but would keep both on the old one.
func TestReplacement_DemotedMasterCannotRejoinWithItsLabels(t *testing.T) {
	s := newLANSite(t)
	s.withEtcd()
	s.Put(roles.RoleKey(s.ID("m2")), roles.RoleRecord{Role: roles.Worker, RoleGeneration: 1})
	s.Publish("m2", site.Facts{Kubernetes: site.KubernetesFacts{RoleGeneration: 1}})
	mayRejoin := func() bool { return !s.SnapshotOf("m1").State.RoleGenerations[s.ID("m2")].IsPending() }

	r := &Replacement{
		Env: controllertest.Env(s), Raft: s, Cluster: undeletableNodes{s.cluster}, K3s: &controllertest.K3s{Serving: true},
	}
	_, err := r.reconcileCluster(t.Context(), s.SnapshotOf("m1"))
	require.ErrorIs(t, err, errNodeRemains)
	require.False(t, mayRejoin())

	s.changeCluster("m1")
	require.Equal(t, []string{"m2"}, s.cluster.deletedNodes)
	require.True(t, mayRejoin())
}
