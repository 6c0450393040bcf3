package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ConfigPromoter records the site's configuration as the last good one, once every live member has applied it and
// the application works with its values. From then on, joining nodes apply it before they start Kubernetes. It also ends
// the effect of `config apply --now`, so that a node that returns later waits for the maintenance window.
type ConfigPromoter struct {
	controller.Env
}

// Info implements [controller.Controller].
func (*ConfigPromoter) Info() controller.Info {
	return controller.Info{
		Name: "config-promoter", Scope: controller.Coordinator, Period: 10 * time.Second,
		Description:  "Marks the site's configuration as good once every live node has applied it.",
		WatchesPeers: true,
	}
}

// Reconcile implements [controller.Controller].
func (c *ConfigPromoter) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	wanted := s.Configuration.TargetRevision()
	application := s.RolloutState.Application.Good
	hasGoodValues := application.IsZero() || application.Values == s.Settings.Values
	isGood := s.Configuration.LastGood != s.Configuration.Target && s.IsConfigurationApplied() && hasGoodValues
	isUrgent := s.Configuration.Now && isUnderway(s)
	if !isGood && isUrgent == s.Configuration.Now {
		return nil, nil
	}
	record, _, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return nil, err
	}
	if record.Value.Now = isUrgent; isGood {
		record.Value.LastGood = record.Value.Target
	}
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyConfiguration, record, decisions.Txn{})
	if committed && isGood {
		c.Event("configuration", fmt.Sprintf("configuration %d is rolled out", wanted.Number),
			"all online nodes have applied it")
	}
	return nil, err
}

// isUnderway reports whether the live nodes are still applying the target revision or its release.
func isUnderway(s *site.Snapshot) bool {
	now := s.Rollout(time.Now())
	if values, _ := now.ValuesStatus(); now.ConfigurationPending || (values == rollout.ReleaseProgressing && !now.IsReleaseDue()) {
		return true
	}
	if s.Settings.Release == "" {
		return false
	}
	state, _ := now.ReleaseStatus()
	return state == rollout.ReleaseProgressing
}
