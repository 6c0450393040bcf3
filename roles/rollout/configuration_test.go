package rollout

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
)

func requestsC2(m *Machine) { m.Request = RestartRequest{Subject: Configuration("c2")} }

// withC2 gives the site the configuration c2. canary may be empty.
func withC2(canary string) func(*Input) {
	return func(s *Input) { s.Configuration, s.ConfigurationCanary = "c2", canary }
}

func withStatus(status ConfigurationStatus) func(*Machine) {
	return func(m *Machine) { m.Configuration = status }
}

func grantC2(id string) []Decision {
	return []Decision{GrantLease{ID: id, Subject: Configuration("c2")}}
}

func TestNext_ConfigurationWaitsForTheCanary(t *testing.T) {
	for name, c := range map[string]struct {
		canary func(*Machine)
		want   []Decision
	}{
		"has not responded":      {func(*Machine) {}, nil},
		"requests a lease":       {requestsC2, grantC2("m3")},
		"is on trial":            {withStatus(ConfigurationStatus{ID: "c2", Pending: "c2"}), nil},
		"rejected an older one":  {withStatus(ConfigurationStatus{Rejected: "c1"}), nil},
		"has applied it":         {withStatus(ConfigurationStatus{ID: "c2"}), grantC2("w1")},
		"has refused it":         {withStatus(ConfigurationStatus{Rejected: "c2"}), grantC2("w1")},
		"is offline":             {dead, grantC2("w1")},
		"is not a member at all": {func(m *Machine) { m.ID = "other" }, grantC2("w1")},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, c.want, Next(testSite(withC2("m3"), withMachine("w1", requestsC2), withMachine("m3", c.canary))))
		})
	}
}

func TestNext_CanaryDoesNotDelayOtherRequests(t *testing.T) {
	for _, subject := range []Subject{Configuration("local"), Reboot(""), K3sRestart()} {
		s := testSite(withC2("w1"), withMachine("m2", func(m *Machine) { m.Request.Subject = subject }))
		require.Equal(t, []Decision{GrantLease{ID: "m2", Subject: subject}}, Next(s))
	}
}

func TestNext_RevokesAPendingLeaseWhenTheCanaryReturns(t *testing.T) {
	s := testSite(withC2("w2"), withMachine("w1", requestsC2), withMachine("w2", dead, requestsC2))
	s.State = Apply(s.State, Next(s)...)
	s.machine("w2").Alive = true
	require.Equal(t, append([]Decision{ReleaseLease{"w1"}}, grantC2("w2")...), Next(s))
}

func TestNext_MastersYieldTheConfigurationToWorkers(t *testing.T) {
	s := testSite(withC2(""), withMachine("m2", requestsC2))
	s.Timers.Advance(s, time.Hour) // the request is new, however long ago the last run was
	require.Empty(t, Next(s))
	requestsC2(s.machine("w2"))
	require.Equal(t, grantC2("w2"), Next(s))

	applied := withStatus(ConfigurationStatus{ID: "c2"})
	s = testSite(withC2(""), withMachine("m2", requestsC2), withMachine("w1", applied), withMachine("w2", dead))
	require.Equal(t, grantC2("m2"), Next(s), "no worker is left to wait for")
}

// Whatever status workers report, and however often they change it, they delay a master by workerRequestTimeout at most.
func TestNext_WorkersCannotProlongTheMastersWait(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := testSite(withC2(""), withMachine("m2", requestsC2))
		id := rapid.SampledFrom([]string{"", "c1", "c2"})
		for range 1 + workerRequestTimeout/time.Second {
			for _, worker := range []*Machine{s.machine("w1"), s.machine("w2")} {
				worker.Alive = rapid.Bool().Draw(t, "alive")
				worker.Configuration = ConfigurationStatus{
					ID: id.Draw(t, "current"), Pending: id.Draw(t, "on trial"), Rejected: id.Draw(t, "rejected"),
				}
			}
			s.Timers.Advance(s, time.Second)
		}
		require.Equal(t, grantC2("m2"), Next(s))
		s.State, s.Timers = Apply(s.State, Next(s)...), StepTimers{}
		require.Empty(t, Next(s), "a new coordinator does not revoke the lease")
	})
}

func TestNext_WorkerCannotForceItsWayPastTheCanary(t *testing.T) {
	s := testSite(withC2("w2"), withMachine("w1", requestsC2, func(m *Machine) { m.Request.Force = true }))
	require.Empty(t, Next(s))
	require.Equal(t, waitingFor(condition.WaitingForConfigTrial, "w2"), RequestWaitReason(s, "w1"))
}
