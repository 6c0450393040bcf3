package checks

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// RingTrial records how the site does with a fleet's change, because no laptop watches it for a whole day. It runs on
// every master, so that it also sees a failure that leaves the site without a coordinator.
type RingTrial struct {
	controller.Env

	Monitor *Monitor

	observer  health.RingObserver
	isRunning bool
}

// Info implements [controller.Controller].
func (*RingTrial) Info() controller.Info {
	return controller.Info{
		Name: "ring-trial", Scope: controller.Member, Period: evaluationPeriod / 2, MinInterval: time.Second,
		WatchesPeers: true,
		Description:  "Records for how long the site has run a fleet's change without a check becoming worse.",
	}
}

// IsIdle implements [controller.Idler].
func (r *RingTrial) IsIdle(*site.Snapshot) bool { return !r.isRunning }

// Reconcile implements [controller.Controller].
func (r *RingTrial) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	r.isRunning = false
	if !s.State.Roles[s.Self].IsMaster() {
		return nil, nil
	}
	record, _, err := roles.Read[roles.Fleet](s.View, roles.KeyFleet)
	trial := &record.Value.Trial
	r.isRunning = trial.IsRunning()
	if err != nil || !r.isRunning {
		return nil, err
	}
	configuration, err := r.Monitor.Configuration.Configuration(ctx, nil)
	if err != nil {
		return nil, err
	}
	isInEffect := configuration.State == api.ConfigurationDone || configuration.State == api.ConfigurationNone
	next, isDue := r.observer.Observe(time.Now(), *trial, r.Monitor.Health(), isInEffect)
	if !isDue {
		return nil, nil
	}
	trial.Observation = next
	isCommitted, err := site.Commit(ctx, r.Ledger, roles.KeyFleet, record, decisions.Txn{})
	if isCommitted && trial.HasFailed() {
		r.Event("configuration", "checks have become worse since the fleet's last change, so later rings do not get it",
			strings.Join(next.Regressions, ", "))
	}
	if errors.Is(err, ledger.ErrNoQuorum) { // it has its own condition, and the observer keeps the result
		return nil, nil
	}
	return nil, err
}
