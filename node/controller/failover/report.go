package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// report is what a master last published: its conditions, so that every node can show them, and the answers to its probes.
type report struct {
	conditions condition.List
	answering  []roles.NodeID
	at         time.Time
}

// update returns the new facts, or nil to keep the previous ones. A change of arguments alone waits for settledInterval,
// because the text of an error can differ on every retry.
func (r *report) update(all condition.List, answering []roles.NodeID) func(*site.Facts) {
	// Facts hold only a few, so those that need no action come last.
	rank := map[condition.Code]int{condition.WorkloadsFailedOver: 1, condition.NodeOutOfService: 1}
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b condition.Condition) int { return cmp.Compare(rank[a.Code], rank[b.Code]) })

	same := slices.EqualFunc(all, r.conditions, func(a, b condition.Condition) bool {
		return a.Kind() == b.Kind() && a.Node == b.Node
	})
	if same && slices.Equal(answering, r.answering) && time.Since(r.at) < settledInterval {
		return nil
	}
	*r = report{conditions: all, answering: answering, at: time.Now()}
	return func(f *site.Facts) {
		f.Failover = all
		f.Answering = answering
	}
}

// RemoteConditions returns the conditions that another node has published as the coordinator. Only masters are believed:
// a worker could otherwise talk a user into powering off a node.
func RemoteConditions(s *site.Snapshot) (all condition.List) {
	for _, id := range s.State.Masters() {
		if f, alive := s.LiveFacts(id); alive && id != s.Self {
			all = append(all, f.Failover...)
		}
	}
	// A node that has returned does not call itself offline.
	return slices.DeleteFunc(all, func(c condition.Condition) bool { return c.Node == string(s.Self) })
}
