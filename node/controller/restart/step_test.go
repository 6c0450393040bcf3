package restart

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/roles/rollout"
)

// TestStep_FollowsRestartSequence documents the sequence. Each row is a state and an observation, then the next state and the action that
// leads to it.
func TestStep_FollowsRestartSequence(t *testing.T) {
	var (
		none    rollout.Subject
		reboot  = rollout.Reboot("")
		trial   = rollout.Reboot("v2")
		upgrade = rollout.Subject{Kind: rollout.KindUpgrade, ID: "v2"}
		config  = rollout.Configuration("7")
		k3s     = rollout.K3sRestart()
	)
	at := func(p phase, subject rollout.Subject) state { return state{Phase: p, Fence: 1, Subject: subject} }
	rebooting := func(s state) state { s.Pending = ScopeMachine; return s }
	offered := func(subject rollout.Subject) rollout.Lease { return rollout.Lease{Fence: 1, Subject: subject} }
	started := func(subject rollout.Subject) rollout.Lease {
		return rollout.Lease{Fence: 1, Subject: subject, Started: true}
	}
	type o = observation

	for _, row := range []struct {
		name     string
		from     state
		observed observation
		to       state
		action   action
	}{
		// A reboot from start to end.
		{"a request is published", state{}, o{request: reboot}, state{Phase: requested}, actionNone},
		{"the lease is granted", state{Phase: requested}, o{request: reboot, lease: offered(reboot)}, at(granted, reboot), actionNone},
		{"the node prepares", at(granted, reboot), o{request: reboot, lease: offered(reboot)}, at(prepared, reboot), actionPrepare},
		{"it commits", at(prepared, reboot), o{request: reboot, lease: offered(reboot), last: actionPrepare}, at(committed, reboot), actionCommit},
		{"it applies", at(committed, reboot), o{request: reboot, lease: started(reboot)}, at(restarting, reboot), actionApply},
		{"it reboots", rebooting(at(restarting, reboot)), o{lease: started(reboot)}, rebooting(at(restarting, reboot)), actionRestart},
		{"it has booted", at(restarting, reboot), o{lease: started(reboot)}, at(restarted, reboot), actionNone},
		{"it is not ready", at(restarted, reboot), o{lease: started(reboot), settled: true, k3sStable: true}, at(restarted, reboot), actionNone},
		{"K3s is not stable", at(restarted, reboot), o{lease: started(reboot), settled: true, ready: true}, at(restarted, reboot), actionNone},
		{"it is healthy", at(restarted, reboot), o{lease: started(reboot), settled: true, ready: true, k3sStable: true}, at(healthy, reboot), actionNone},
		{"the lease is released", at(healthy, reboot), o{}, state{}, actionNone},

		// Until the commit, either side can withdraw.
		{"the lease is withdrawn", at(prepared, reboot), o{request: reboot}, state{Phase: requested}, actionNone},
		{"the request is cancelled", at(prepared, reboot), o{lease: offered(reboot), last: actionPrepare}, state{}, actionNone},
		{"a K3s request goes first", at(granted, config), o{request: k3s, lease: offered(config)}, state{Phase: requested}, actionNone},
		{"the site cannot spare the node", at(granted, k3s), o{request: k3s, lease: offered(k3s), blocked: true}, at(granted, k3s), actionNone},
		{"an upgrade needs no request", state{}, o{request: none, lease: offered(upgrade)}, at(granted, upgrade), actionNone},

		// Failures and crashes.
		{"a failed commit prepares again", at(prepared, upgrade), o{lease: offered(upgrade)}, at(prepared, upgrade), actionPrepare},
		{"the commit's reply was lost", at(prepared, upgrade), o{lease: started(upgrade)}, at(committed, upgrade), actionNone},
		{"the state file was lost", state{}, o{lease: started(upgrade)}, at(committed, upgrade), actionNone},
		{"a fresh commit stops K3s", at(committed, k3s), o{request: k3s, lease: offered(k3s), last: actionCommit}, at(restarting, k3s), actionApply},
		{"an old commit does not", at(committed, k3s), o{request: k3s, lease: started(k3s)}, at(restarted, k3s), actionNone},
		{"a repeated request needs another lease", at(restarted, config), o{request: config, lease: started(config)}, at(restarted, config), actionNone},
		{"a completed lease is not used again", at(healthy, config), o{request: config, lease: started(config)}, at(healthy, config), actionNone},
		{"a failing reboot is abandoned", rebooting(at(restarting, reboot)), o{lease: started(reboot), failingFor: rebootRetryTimeout}, at(restarting, reboot), actionAbandonReboot},
		{"unless it tries an image", rebooting(at(restarting, trial)), o{lease: started(trial), failingFor: rebootRetryTimeout}, rebooting(at(restarting, trial)), actionRestart},
		{"a reboot stops with its lease", rebooting(at(restarting, trial)), o{request: trial}, state{Phase: requested}, actionNone},
		{"an armed upgrade does not", rebooting(at(restarting, upgrade)), o{}, rebooting(state{}), actionNone},

		// Changes without a lease of their own.
		{"an unleased change is applied", state{}, o{unleased: rollout.KindConfiguration}, state{}, actionApplyUnleased},
		{"also while a lease is stuck", at(committed, upgrade), o{lease: started(upgrade), unleased: rollout.KindConfiguration}, at(committed, upgrade), actionApplyUnleased},
		{"K3s is corrected during a trial", at(restarted, upgrade), o{request: k3s, lease: started(upgrade), onTrial: true}, at(restarted, upgrade), actionCorrectK3s},
		{"after the trial it needs a lease", at(restarted, reboot), o{request: k3s, lease: started(reboot), settled: true, k3sStable: true}, at(healthy, reboot), actionNone},
	} {
		to, action := step(row.from, row.observed)
		assert.Equal(t, row.to, to, row.name)
		assert.Equal(t, row.action, action, row.name)
	}
}
