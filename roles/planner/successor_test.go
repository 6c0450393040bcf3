package planner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

func TestSuccessor_PrefersSeniorityToALateMachinesClaims(t *testing.T) {
	in := roles.Input{State: smallSite(), Health: alive("a", "c", "w", "x", "y"), Self: "a", ObservedFor: time.Hour}
	in.State.Members = append(in.State.Members,
		roles.Member{ID: "y", Hostname: "y", JoinIndex: 2, Admission: roles.AdmittedOnLAN},
		roles.Member{ID: "x", Hostname: "x", JoinIndex: 3, Admission: roles.AdmittedOnLAN})
	in.Health["b"] = roles.Health{Alive: true}
	in.State = roles.Apply(in.State, Next(in).Decisions...)
	in.State.Members[len(in.State.Members)-1].StaticRole = roles.Master
	in.Health["w"] = roles.Health{Alive: true, HasVolumes: true}
	in.Health["y"] = roles.Health{Alive: true, HasVolumes: true}
	in.Health["x"] = roles.Health{Alive: true, K8sReady: true}
	require.Equal(t, []roles.NodeID{"w", "y", "x"}, masterSlot{in, "b"}.successors())

	in.State.Members[len(in.State.Members)-1].Admission = roles.AdmittedInFirstHour
	require.Equal(t, []roles.NodeID{"x", "w", "y"}, masterSlot{in, "b"}.successors())
}
