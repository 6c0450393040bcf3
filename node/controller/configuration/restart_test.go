package configuration

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/controller/restart/restarttest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

const rebootText = newText + "stages: {initramfs: [{commands: [tune-disk]}]}\n"

// scenario is a site of one node that has a new configuration. It is a [restarttest.Scenario].
type scenario struct {
	node *fixture
	site *controllertest.SingleNodeSite
	rig  *restarttest.Rig
}

func newScenario(t *testing.T, text string) *scenario {
	s := &scenario{site: controllertest.NewSingleNodeSite(t)}
	s.rig = restarttest.New(t, s.site.Ledger, s)
	s.node = newFixtureIn(t, s.rig.RunDir)
	s.node.decide(1, text)
	s.Start(false)
	return s
}

func (s *scenario) Snapshot() (*site.Snapshot, error) {
	snapshot := *s.site.Snapshot()
	snapshot.Configuration = s.node.site.Configuration
	return &snapshot, nil
}

func (s *scenario) Start(booted bool) {
	if booted {
		s.node.bootedAt = time.Now()
	}
	s.node.start()
	s.rig.StartAgent(map[rollout.Kind]restart.Handler{rollout.KindConfiguration: s.node.Controller})
}

func (s *scenario) Reconcile() {
	t := s.node.t
	_, err := s.node.assessor.Reconcile(t.Context(), nil)
	require.NoError(t, err)
	_, err = s.node.Reconcile(t.Context(), s.rig.Snapshot())
	require.NoError(t, err)
}

func (s *scenario) Publish() {
	s.site.Publish(func(f *site.Facts) {
		s.rig.ReportFacts(f)
		s.node.ReportFacts(f)
		f.Ready = !s.node.k3sDown
	})
}

func (s *scenario) HasArrived() bool {
	return s.node.Settled() && s.node.facts().ID == s.node.site.Configuration.TargetRevision().ID()
}

// tick runs the coordinator and the node once, without carrying out a restart.
func (s *scenario) tick() {
	time.Sleep(5 * time.Second)
	s.rig.Plan()
	s.Reconcile()
	s.rig.Run()
	s.Publish()
}

func (s *scenario) tickUntilRestart() restart.Scope {
	for i := 0; i < 20 && s.rig.Due == restart.ScopeNone; i++ {
		s.tick()
	}
	return s.rig.Due
}

func TestConfiguration_SurvivesCrashes(t *testing.T) {
	for name, text := range map[string]string{"restarts the agent": newText, "reboots": rebootText} {
		t.Run(name, func(t *testing.T) {
			restarttest.CrashEverywhere(t, func(t *testing.T) (*restarttest.Rig, restarttest.Scenario) {
				s := newScenario(t, text)
				return s.rig, s
			})
		})
	}
}

func TestConfiguration_DrainsOnlyForReboot(t *testing.T) {
	for text, want := range map[string]restart.Scope{newText: restart.ScopeAgent, rebootText: restart.ScopeMachine} {
		synctest.Test(t, func(t *testing.T) {
			s := newScenario(t, text)
			require.Equal(t, want, s.tickUntilRestart())
			require.Equal(t, want == restart.ScopeMachine, s.rig.Cordoned)
		})
	}
}

func TestConfiguration_NeedsNoLeaseIfSiteDoesNotDependOnNode(t *testing.T) {
	for _, firstStart := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s := newScenario(t, newText)
			s.node.firstStart, s.node.k3sDown = firstStart, !firstStart
			s.site.Ledger.NoQuorum = true
			if s.node.k3sDown {
				s.Publish()
				s.Reconcile()
				require.False(t, s.node.Request().Unleased, "a brief outage does not replace the lease")
				time.Sleep(startDeadline)
			}
			require.Equal(t, restart.ScopeAgent, s.tickUntilRestart())
			require.Equal(t, newText, s.node.text())
			require.Zero(t, s.rig.Snapshot().RolloutState.Fence)
		})
	}
}

// The agent died after it had recorded the trial, and before it had replaced the file.
func TestConfiguration_RepeatsInterruptedTrialUnderSameLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t, newText)
		s.tickUntilRestart()
		require.NoError(t, os.WriteFile(s.node.file, []byte(oldText), 0o600))
		// Apply had not returned, so the sequence had not advanced.
		require.NoError(t, durable.WriteJSON(filepath.Join(s.rig.RunDir, restart.StateFile), map[string]any{
			"phase": "committed", "fence": 1, "subject": s.rig.Lease().Subject,
		}))
		s.Start(false)
		require.Equal(t, restart.ScopeAgent, s.tickUntilRestart())
		require.Equal(t, newText, s.node.text())
		require.EqualValues(t, 1, s.rig.Lease().Fence)
	})
}

func TestConfiguration_ReturnsStartedLeaseIfSuperseded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t, newText)
		id, subject := string(s.site.Self), rollout.Configuration("withdrawn")
		_, err := s.rig.Snapshot().CommitRollout(t.Context(), s.site.Ledger,
			rollout.GrantLease{ID: id, Subject: subject}, rollout.BeginRestart{ID: id, Fence: 1})
		require.NoError(t, err)
		require.Equal(t, restart.ScopeAgent, s.tickUntilRestart())
		require.EqualValues(t, 2, s.rig.Lease().Fence)
	})
}
