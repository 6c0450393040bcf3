package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// FeatureLevel raises the site's feature level to what every member knows, on the coordinator. Until then nobody writes what
// a member could not read. It is never lowered: what was written since stays.
type FeatureLevel struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)
}

// Run looks at what the members know.
func (f *FeatureLevel) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsCoordinator() || len(s.State.Members) == 0 {
		return nil, nil
	}
	record, _, err := roles.Read[roles.Feature](s.View, roles.KeyFeature)
	if err != nil {
		return nil, err
	}
	members := slices.Clone(s.State.Members)
	for _, id := range s.State.FoundingMasters { // one that has yet to enrol itself may run an older version, too
		if _, enrolled := s.State.Member(id); !enrolled {
			members = append(members, roles.Member{ID: id})
		}
	}
	level, known := commonLevel(members, s.Facts)
	if !known || level <= record.Value.Level {
		return offlineBlockers(s, members, record.Value.Level), nil
	}
	record.Value.Level = level
	committed, err := site.Commit(ctx, f.Ledger, roles.KeyFeature, record, decisions.Txn{})
	if err != nil {
		return nil, fmt.Errorf("raise the feature level to %d: %w", level, err)
	}
	if committed {
		f.Event("feature", fmt.Sprintf("feature level %d", level), "every member knows it")
	}
	return nil, nil
}

// offlineBlockers names members that have been away for a day, if they keep the site from what this version knows.
func offlineBlockers(s *site.Snapshot, members []roles.Member, current int) (waiting []string) {
	own, _ := s.Facts(s.Self)
	for id, h := range s.Health(time.Now()) {
		in := slices.ContainsFunc(members, func(m roles.Member) bool { return m.ID == id && !m.Removed })
		if f, _ := s.Facts(id); in && own.FeatureLevel > current && f.FeatureLevel <= current && h.DeadFor >= 24*time.Hour {
			waiting = append(waiting, fmt.Sprintf("what is new in this version of Muster waits for %s, which is off: "+
				"`muster node remove %[1]s --yes` if it never comes back", s.State.DisplayName(id)))
		}
	}
	slices.Sort(waiting)
	return waiting
}

// commonLevel returns the highest feature level that all members know, or false
// as long as one of them has not been heard.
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
