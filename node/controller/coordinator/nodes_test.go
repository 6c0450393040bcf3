package coordinator

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
)

type nodeNames []string

func (n nodeNames) NodeNames(context.Context) ([]string, error) { return n, nil }

func TestNodeMonitor_ReportsNodesThatAreNotMembers(t *testing.T) {
	s := controllertest.NewLANSite(t)
	check := func(names ...string) condition.List {
		m := &NodeMonitor{Cluster: nodeNames(names)}
		result, err := m.Reconcile(t.Context(), s.SnapshotOf("m1"))
		require.NoError(t, err)
		return result.Conditions
	}
	s.Put(roles.RevokedKey(s.ID("stolen")), roles.Revoked{Hostname: "stolen"})
	require.Empty(t, check("m1", "m2", "stolen"), "its Node is about to be deleted")
	s.Put(roles.RevokedKey(s.ID("stolen")), roles.Revoked{Hostname: "stolen", Cleared: true})
	require.Equal(t, condition.KubeNodeNotMember.New("name", "stolen").List(), check("m1", "m2", "stolen"))
	require.Len(t, check(slices.Repeat([]string{"invented"}, 100)...), maxReportedNodes)
}
