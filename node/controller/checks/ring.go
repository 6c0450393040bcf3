package checks

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// RingTrial records for how long the site has run a fleet's change without a check becoming worse. No laptop watches it
// for a whole day. It runs on every master, so that it also sees a failure that leaves the site without a coordinator.
type RingTrial struct {
	controller.Env

	Monitor *Monitor

	observer health.RingObserver
}

// Reconcile implements [controller.Reconciler].
func (r *RingTrial) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	record, _, err := roles.Read[roles.Fleet](s.View, roles.KeyFleet)
	trial := &record.Value.Trial
	if err != nil || !trial.IsRunning() {
		return controller.Result{}, err
	}
	result := controller.Result{Next: EvaluationPeriod / 2}
	configuration, err := r.Monitor.Configuration.Configuration(ctx, nil)
	if err != nil {
		return result, err
	}
	isInEffect := configuration.State == api.ConfigurationDone || configuration.State == api.ConfigurationNone
	next, isDue := r.observer.Observe(time.Now(), *trial, r.Monitor.Health(), isInEffect)
	if !isDue {
		return result, nil
	}
	trial.Observation = next
	isCommitted, err := site.Commit(ctx, r.Ledger, roles.KeyFleet, record, decisions.Txn{})
	if isCommitted && trial.HasFailed() {
		r.Event("configuration", "checks have become worse since the fleet's last change, so later rings do not get it",
			strings.Join(next.Regressions, ", "))
	}
	if errors.Is(err, ledger.ErrNoQuorum) { // it has its own condition, and the observer keeps the result
		return result, nil
	}
	return result, err
}
