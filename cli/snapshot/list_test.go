package snapshot

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

func TestOnlyHolder_SelectsOnlyAnUnambiguousMaster(t *testing.T) {
	node := func(name string, role roles.Role, snapshots ...string) *nodeSnapshots {
		n := &nodeSnapshots{Node: api.Node{ID: "id-" + name, Hostname: name, Role: role}}
		for _, snapshot := range snapshots {
			n.snapshots = append(n.snapshots, api.Snapshot{Name: snapshot})
		}
		return n
	}
	nodes := []*nodeSnapshots{
		node("w", roles.Worker, "copied", "planted"),
		node("m1", roles.MasterInit, "twice"),
		node("m2", roles.MasterHA, "twice", "copied"),
	}
	id, err := onlyHolder(nodes, "copied")
	require.NoError(t, err)
	require.Equal(t, "id-m2", id)
	for name, want := range map[string]string{"planted": "is on w;", "twice": "m1 and m2", "other": "no snapshot"} {
		_, err := onlyHolder(nodes, name)
		require.ErrorContains(t, err, want)
	}
}
