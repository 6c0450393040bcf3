package commands

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

func TestIsReplaced_DetectsDemotionOrNewGeneration(t *testing.T) {
	req := 2
	for _, c := range []struct {
		what   string
		change api.Change
		since  *int
		done   bool
	}{
		{"a worker that never was a master", api.Change{Action: roles.RequestReplace, Role: roles.Worker}, nil, false},
		{
			"one whose place was given on",
			api.Change{Action: roles.RequestReplace, Role: roles.Worker, RoleGeneration: 1},
			nil, true,
		},
		{
			"a master, before anybody asks",
			api.Change{Action: roles.RequestReplace, Role: roles.MasterHA, RoleGeneration: 2},
			nil, false,
		},
		{"a master as it was", api.Change{Action: roles.RequestReplace, Role: roles.MasterHA, RoleGeneration: 2}, &req, false},
		{
			"a master that rejoins",
			api.Change{Action: roles.RequestReplace, Role: roles.MasterHA, RoleGeneration: 3},
			&req, true,
		},
		{"another change", api.Change{Action: roles.RequestRemove, Role: roles.MasterHA, RoleGeneration: 3}, &req, false},
	} {
		require.Equal(t, c.done, isReplaced(c.change, c.since), c.what)
	}
}

func TestChangeMember_NamesMachineThatWouldInheritRow(t *testing.T) {
	s := newConfigSite(t, "a")
	impostor := s.newNode("a")
	s.set(roles.MemberKey(s.worker.id), roles.Member{ID: s.worker.id, Hostname: "n1", Serial: "S1", MACs: "01"})
	s.set(roles.MemberKey(impostor.id), roles.Member{ID: impostor.id, Hostname: "n2", Serial: "S1", MACs: "02"})
	now := s.snapshot(s.master)
	now.State.Table = roles.NodeTable{"nuc3": {Serial: "S1", Role: roles.Master}}
	now.State.Rows = map[roles.NodeID]string{s.worker.id: "nuc3"}
	change, err := s.master.planChange(t.Context(), now, api.ChangeRequest{Action: roles.RequestRemove, Node: string(s.worker.id)})
	require.NoError(t, err)
	require.Contains(t, change.Effects[len(change.Effects)-1], string(impostor.id))
}
