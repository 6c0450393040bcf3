package node

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

func TestAgentStatus_ShowsSlotAndImageOnTrial(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.opts.Slots = trialSlots{}
	a.start()
	a.waitUntil("the trial", func() bool { return a.has(condition.ImageOnTrial) })
	onTrial, _ := a.status().Conditions.Find(condition.ImageOnTrial)
	require.Equal(t, condition.ImageOnTrial.New("image", "v2"), onTrial.Condition)
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	require.Equal(t, api.VerdictUndecided, a.status().Verdict)
	a.waitUntil("its checks pass", func() bool { return len(a.observation(t.Context()).Failures) == 0 })
	a.waitUntil("its settings", func() bool { return a.observation(t.Context()).Strategy.Soak != 0 })
	strategy := rollout.Strategy{MaxUnavailable: rollout.IntOrPercent{Count: 1}, Soak: time.Minute}
	require.Equal(t, assessment.Observation{Member: true, Role: roles.Master, Strategy: strategy, Masters: 1, Connected: true},
		a.observation(t.Context()))
	a.waitUntil("its own row", func() bool { rows := a.nodes(); return len(rows) == 1 && rows[0].ImageVersion == "v2" })
	row := a.nodes()[0]
	require.Equal(t, "active", row.Slot)
	require.Equal(t, "sha256:"+trialImage, row.Image)
	var msg bytes.Buffer
	require.NoError(t, api.WriteStatus(&msg, a.status()))
	require.Contains(t, msg.String(), "v2, health check pending")
}

func TestObservation_IsInconclusiveUntilStateIsLoaded(t *testing.T) {
	var a siteState
	how := func() assessment.Health {
		c, _ := a.observation(t.Context()).Health()
		return c
	}
	require.Equal(t, assessment.Inconclusive, how(),
		"a stage may take minutes, and a member with a dead K3s looks like a newcomer until then")
	a.joining.Store(true)
	require.Equal(t, assessment.Healthy, how())
}

const trialImage = "2222222222222222222222222222222222222222222222222222222222222222"

// trialSlots is a machine whose image stays on trial throughout a test.
type trialSlots struct{ assessment.Slots }

func (trialSlots) Booted() (upgrade.Boot, error) {
	return upgrade.Boot{Slot: upgrade.Active, Image: trialImage}, nil
}
func (trialSlots) IsOnTrial() (bool, error)     { return true, nil }
func (trialSlots) SetMenuPassword(string) error { return nil }
func (trialSlots) SetSiteLevel(int) error       { return nil }
func (trialSlots) MarkBooted(int) error         { return nil }

// MarkGood never records the result, so the trial goes on even if the node has been healthy for long enough.
func (trialSlots) MarkGood(upgrade.Options) error { return upgrade.ErrBusy }

func (trialSlots) WithImage(string, func(string) error) error { return nil }
func (trialSlots) State(context.Context, bool) (upgrade.State, error) {
	return upgrade.State{Slots: map[string]upgrade.SlotState{
		upgrade.Active: {Version: "v2", Digest: "sha256:" + trialImage, FeatureLevel: 1},
	}}, nil
}
