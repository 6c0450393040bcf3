package upgrade

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade/grub"
)

// fallbackState returns a machine that fell back from v1 to v0 in the passive slot.
func fallbackState(cause string) bootState {
	return bootState{
		boot:  Boot{Slot: Passive, Image: "v0"},
		env:   grub.Env{Good: []string{"v0"}, FellBack: "active:" + cause, Active: grub.Trial{ID: "v1", Tries: 2}},
		model: "box",
	}
}

func TestRecordOutcome_QuarantinesOnlyImageFaults(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		why         string
		change      func(*bootState)
		quarantined bool
		reason      condition.Code
	}{
		"boot attempts exhausted":    {why: grub.ReasonTries, quarantined: true, reason: condition.BootAttemptsExhausted},
		"its kernel cannot start":    {why: grub.ReasonRefused, quarantined: true, reason: condition.KernelNotBootable},
		"corrupt kernel":             {why: grub.ReasonHash, reason: condition.SlotHashMismatch},
		"a disk that cannot be read": {why: grub.ReasonUnreadable, reason: condition.SlotUnreadable},
		"the agent recorded a reason": {grub.ReasonTries, func(e *bootState) {
			e.history.Bad = &verdict{ID: "v1", Reason: condition.AgentUnresponsive.New()}
		}, true, condition.AgentUnresponsive},
		"a newer agent recorded a reason": {grub.ReasonTries, func(e *bootState) {
			e.history.Bad = &verdict{ID: "v1", Reason: condition.Condition{Code: "FromTheFuture"}}
		}, true, "FromTheFuture"},
		"inconclusive health check": {grub.ReasonTries, func(e *bootState) { e.history.Inconclusive = "v1" }, false, condition.BootAssessmentInconclusive},
		"manual rollback":           {grub.ReasonTries, func(e *bootState) { e.history.RolledBack = "v1" }, false, condition.BootAttemptsExhausted},
		"previously marked good": {grub.ReasonTries, func(e *bootState) {
			e.env.Good = []string{"v0", "v1"}
		}, false, condition.GoodImageNotBooting},
		"unquarantined": {grub.ReasonTries, func(e *bootState) {
			e.history.LastUpgrade = &LastUpgrade{To: "v1", Started: now.Add(-time.Hour)}
			e.history.Released = []release{{"v1", "box", "it was the switch", now}}
		}, false, condition.BootAttemptsExhausted},
		"unquarantined on another model": {grub.ReasonTries, func(e *bootState) {
			e.history.Released = []release{{"v1", "another", "it was the switch", now}}
		}, true, condition.BootAttemptsExhausted},
	} {
		e := fallbackState(c.why)
		if c.change != nil {
			c.change(&e)
		}
		require.True(t, e.recordOutcome(now), name)
		require.Equal(t, c.quarantined, e.history.findQuarantined("v1", "box") != nil, name)
		require.Equal(t, c.reason, e.history.FallbackReason.Code, name)
	}
}

func TestCheckUpgrade_ExplainsRefusal(t *testing.T) {
	good := bootState{boot: Boot{Slot: Active, Image: "v1"}, env: grub.Env{Good: []string{"v1"}}, model: "box"}
	onTrial, rolledBack, quarantined, recovery := good, good, good, good
	onTrial.env.Good = []string{"v0"}
	rolledBack.boot.rolledBack = true
	quarantined.history.Quarantined = []QuarantineEntry{{ID: "v2", Model: "box", Reason: condition.ImageContractViolated.New("violations", "no shell")}}
	recovery.boot = Boot{Slot: Recovery, Image: "recovery"}
	elsewhere := quarantined
	elsewhere.model = "another box"
	for name, c := range map[string]struct {
		known  bootState
		o      Options
		says   string // empty if the upgrade is allowed
		forced bool   // --force allows it
	}{
		"allowed":                      {known: good},
		"health check pending":         {known: onTrial, says: "has not passed its health check"},
		"it was rolled back":           {known: rolledBack, says: "muster node reboot"},
		"quarantined":                  {known: quarantined, says: "no shell", forced: true},
		"quarantined on another model": {known: elsewhere},

		"quarantine of the previous image pending": {known: fallbackState(grub.ReasonTries), says: "v1 was rolled back automatically", forced: true},
		"recovery upgrade allowed":                 {known: fallbackState(grub.ReasonTries), o: Options{Recovery: true}},
		"upgrade from recovery":                    {known: recovery},
		"recovery cannot replace itself":           {known: recovery, o: Options{Recovery: true}, says: "boot the active or passive slot"},
	} {
		err := c.known.checkUpgrade("v2", c.o)
		if c.says == "" {
			require.NoError(t, err, name)
			continue
		}
		require.ErrorIs(t, err, ErrRefused, name)
		require.ErrorContains(t, err, c.says, name)
		c.o.Force = true
		require.Equal(t, c.forced, c.known.checkUpgrade("v2", c.o) == nil, name)
	}
}

func TestBeginUpgrade_ClearsEarlierRecords(t *testing.T) {
	e := fallbackState(grub.ReasonTries)
	e.env.Good, e.env.NextEntry = []string{"v3", "v2", "v0"}, grub.EntryStateReset
	e.history = history{RolledBack: "v1", Inconclusive: "v1", Bad: &verdict{ID: "v1"}, FallbackReason: condition.AgentUnresponsive.New()}
	hist, env := e.beginUpgrade(LastUpgrade{To: "v1"})
	require.Equal(t, history{LastUpgrade: &LastUpgrade{To: "v1"}}, hist)
	require.Equal(t, grub.Env{Good: []string{"v0", "v3", "v2"}}, env, "the running image is the fallback")
	require.Equal(t, []string{"v3", "v2", "v0"}, e.env.Good)
}
