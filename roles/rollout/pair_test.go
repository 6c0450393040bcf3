package rollout

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// pairSite is a site whose only master has staged the applications v1 and v2.
type pairSite struct{ Input }

// newPairSite returns a site that runs v1 with the values a. v1 forbids a rollback.
func newPairSite() *pairSite {
	master := &Machine{ID: "m", Master: true, Alive: true, HealthyFor: time.Hour, Applications: []string{"v1", "v2"}}
	s := &pairSite{Input{Machines: []*Machine{master}, Release: "v1", Values: "a"}}
	s.resolve()
	s.pass()
	return s
}

// plan applies decisions, runs the planner, and returns what Helm gets.
func (s *pairSite) plan(decisions ...Decision) Pair {
	s.State = Apply(s.State, decisions...)
	s.State = Apply(s.State, Next(s.Input)...)
	return s.State.DesiredApplication().Pair()
}

func (s *pairSite) resolve() Pair {
	a := Application{Digest: s.Release, Version: s.Release, Bundle: s.Release, NoRollback: s.Release == "v1"}
	return s.plan(s.StartRelease(Image{Digest: s.Release, Application: a}))
}

func (s *pairSite) pass() Pair { return s.plan(PassApplication{Desired: s.State.DesiredApplication()}) }

func (s *pairSite) fail() Pair { return s.plan(FailApplication{Desired: s.State.DesiredApplication()}) }

func (s *pairSite) valuesState() ReleaseState {
	state, _ := s.ValuesStatus()
	return state
}

func TestPair_KeepsValuesWithTheirRelease(t *testing.T) {
	s := newPairSite()
	s.Release, s.Values = "v2", "b"
	require.Equal(t, Pair{"v1", "a"}, s.plan(), "the registry is down")
	require.Equal(t, Pair{"v2", "b"}, s.resolve())
	require.Equal(t, Pair{"v1", "a"}, s.fail())
	require.Equal(t, Pair{"v1", "a"}, s.pass())
	require.Equal(t, ReleaseHalted, s.valuesState())

	s.Values = "c"
	require.Equal(t, Pair{"v2", "c"}, s.plan(), "other values may be the fix")
	s.pass()
	s.Values = "d"
	s.plan()
	s.pass()
	require.Equal(t, []string{"a", "d"}, s.State.UsedValues())
	require.Equal(t, Pair{"v1", "a"}, s.plan(Undo{}))
	require.Equal(t, Pair{"v1", "a"}, s.pass())
}

func TestPair_RollsBackValuesAlone(t *testing.T) {
	for _, target := range []string{"a bundle", "an OS image"} {
		s := newPairSite()
		if target == "an OS image" {
			s.State.Target.Application = Application{}
		}
		s.Values, s.ConfigurationPending = "b", true
		require.Equal(t, Pair{"v1", "a"}, s.plan(), target)
		s.ConfigurationPending = false
		require.Equal(t, Pair{"v1", "b"}, s.plan(), target)
		require.Equal(t, Pair{"v1", "a"}, s.fail(), target)
		require.Equal(t, Pair{"v1", "a"}, s.pass(), target)
		require.True(t, s.State.HasFailedApplication(), target)

		s.Values = "a"
		s.plan()
		require.Equal(t, ReleaseDone, s.valuesState(), target)
		require.False(t, s.State.IsHalted(), target)
		require.Empty(t, s.State.Application.Outcome(), target)
	}
}

func TestPair_WaitsForTheWindowUnlessItIsUnchanged(t *testing.T) {
	s := newPairSite()
	s.Window, s.Now = Window{Start: 2 * time.Hour, Length: time.Hour}, time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)
	require.NoError(t, Check(s.State, Apply(s.State, Repair{}), Author{Master: true}))
	s.plan(Repair{})
	require.Equal(t, PhaseApplication, Status(s.Input).Phase)
	s.plan(FailApplication{Desired: s.State.DesiredApplication(), Reason: reported("the printer is unplugged")})
	require.Equal(t, PhaseHalted, Status(s.Input).Phase)
	s.Values = "b"
	require.Equal(t, Pair{"v1", "a"}, s.plan())
	require.Equal(t, ReleaseDeferred, s.valuesState())
}

func TestPair_KeepsValuesWithAReleaseWhoseOSWasRolledBack(t *testing.T) {
	s := newPairSite()
	s.Release, s.Machines[0].Applications = "v2", nil
	s.resolve()
	s.plan(Halt{Reason: condition.HaltedByFaultyImage.New().List()}, Undo{})
	s.Values = "b"
	require.Equal(t, Pair{"v1", "a"}, s.plan())
	require.Equal(t, ReleaseHalted, s.valuesState())
}
