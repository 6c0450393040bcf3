package coordinator

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// ConfigPromoter notes on the coordinator that all members do well with the site's configuration: newcomers take it from
// then on before they start Kubernetes.
type ConfigPromoter struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)
}

// Run notes it once no member that lives has another one.
func (c *ConfigPromoter) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	wanted := s.Configuration.TargetRevision()
	if !s.IsCoordinator() || wanted.Number == 0 || s.Configuration.LastGood == s.Configuration.Target {
		return nil, nil
	}
	taken, failed := false, s.RolloutState.Failure(rollout.Configuration(wanted.ID())).Node != ""
	for _, m := range s.State.Members {
		f, alive := s.LiveFacts(m.ID)
		if m.Removed || !alive || f.Configuration.Local {
			continue
		}
		if f.Configuration.Rejected == wanted.ID() && !failed {
			continue // it cannot have it, and says why; nobody else minds
		}
		if f.Configuration.ID != wanted.ID() || f.Configuration.Pending != "" {
			return nil, nil
		}
		taken = true
	}
	if !taken {
		return nil, nil
	}
	record, _, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return nil, err
	}
	record.Value.LastGood = record.Value.Target
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyConfiguration, record, decisions.Txn{})
	if committed {
		c.Event("configuration", fmt.Sprintf("configuration %d is that of the site", wanted.Number),
			"every machine that lives has it")
	}
	return nil, err
}
