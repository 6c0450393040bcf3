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
