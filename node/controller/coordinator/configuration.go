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
)

// ConfigPromoter records the site's configuration as the last good one, once every live member has applied it and
// the application works with its values. From then on, joining nodes apply it before they start Kubernetes.
type ConfigPromoter struct {
	controller.Env
}

// Info implements [controller.Controller].
func (*ConfigPromoter) Info() controller.Info {
	return controller.Info{
		Name: "config-promoter", Scope: controller.Coordinator, Period: 10 * time.Second,
		Description: "Marks the site's configuration as good once every live node has applied it.",
	}
}

// Reconcile implements [controller.Controller].
func (c *ConfigPromoter) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	wanted := s.Configuration.TargetRevision()
	application := s.RolloutState.Application.Good
	hasGoodValues := application.IsZero() || application.Values == s.Settings.Values
	isGood := s.Configuration.LastGood != s.Configuration.Target && s.IsConfigurationApplied() && hasGoodValues
	if !isGood {
		return nil, nil
	}
	record, _, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return nil, err
	}
	record.Value.LastGood = record.Value.Target
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyConfiguration, record, decisions.Txn{})
	if committed {
		c.Event("configuration", fmt.Sprintf("configuration %d is rolled out", wanted.Number),
			"all online nodes have applied it")
	}
	return nil, err
}
