package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// RaiseFeatureLevel raises the site's feature level to the highest that every member supports. Until then, no node
// writes records that a member could not read. The level is never lowered, because records written since remain.
//
// A member that lies can only delay the level, or harm itself: the level is the lowest of all, this node's included.
func RaiseFeatureLevel(ctx context.Context, env controller.Env, s *site.Snapshot) (controller.Result, error) {
	if len(s.State.Members) == 0 {
		return controller.Result{}, nil
	}
	record, _, err := roles.Read[roles.Feature](s.View, roles.KeyFeature)
	if err != nil {
		return controller.Result{}, err
	}
	members := slices.Clone(s.State.Members)
	for _, id := range s.State.FoundingMasters { // a founder that has not enrolled yet may also run an older version
		if _, enrolled := s.State.Member(id); !enrolled {
			members = append(members, roles.Member{ID: id})
		}
	}
	level, known := commonLevel(members, s.Facts)
	if !known || level <= record.Value.Level {
		return controller.Result{Conditions: offlineBlockers(s, members, record.Value.Level)}, nil
	}
	record.Value.Level = level
	committed, err := site.Commit(ctx, env.Ledger, roles.KeyFeature, record, decisions.Txn{})
	if err != nil {
		return controller.Result{}, fmt.Errorf("raise the feature level to %d: %w", level, err)
	}
	if committed {
		env.Event("feature", fmt.Sprintf("the site's feature level was raised to %d", level), "all nodes support it")
	}
	return controller.Result{}, nil
}

// offlineBlockerAge is how long a member must be offline before it is reported as blocking the feature level.
const offlineBlockerAge = 24 * time.Hour

// offlineBlockers returns the members that keep the site below this node's feature level by being offline.
func offlineBlockers(s *site.Snapshot, members []roles.Member, current int) (blockers condition.List) {
	if own, _ := s.Facts(s.Self); own.FeatureLevel <= current {
		return nil
	}
	health := s.Health(time.Now())
	for _, m := range members {
		if f, _ := s.Facts(m.ID); !m.Removed && f.FeatureLevel <= current && health[m.ID].DeadFor >= offlineBlockerAge {
			blockers = append(blockers, condition.FeatureLevelBlocked.New("node", m.ID).About(string(m.ID)))
		}
	}
	return blockers
}

// commonLevel returns the highest feature level that all members support, or false while the facts of one are missing.
func commonLevel(members []roles.Member, factsOf func(roles.NodeID) (site.Facts, bool)) (level int, known bool) {
	for _, member := range members {
		if member.Removed {
			continue
		}
		f, ok := factsOf(member.ID)
		if !ok || f.FeatureLevel < 1 {
			return 0, false
		}
		if !known || f.FeatureLevel < level {
			level, known = f.FeatureLevel, true
		}
	}
	return level, known
}
