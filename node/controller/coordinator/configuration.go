package coordinator

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// PromoteConfiguration marks the site's configuration as good, once every live node has applied it and the application
// works with its values. From then on, joining nodes apply it before they start Kubernetes.
func PromoteConfiguration(ctx context.Context, env controller.Env, s *site.Snapshot) (controller.Result, error) {
	wanted := s.Configuration.TargetRevision()
	application := s.RolloutState.Application.Good
	hasGoodValues := application.IsZero() || application.Values == s.Settings.Values
	isGood := s.Configuration.LastGood != s.Configuration.Target && s.IsConfigurationApplied() && hasGoodValues
	if !isGood {
		return controller.Result{}, nil
	}
	record, _, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return controller.Result{}, err
	}
	record.Value.LastGood = record.Value.Target
	committed, err := site.Commit(ctx, env.Ledger, roles.KeyConfiguration, record, decisions.Txn{})
	if committed {
		env.Event("configuration", fmt.Sprintf("configuration %d is rolled out", wanted.Number),
			"all online nodes have applied it")
	}
	return controller.Result{}, err
}
