package failover

import (
	"cmp"
	"slices"
	"sync"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// report holds what a master publishes in its facts.
type report struct {
	mu         sync.Mutex
	conditions condition.List
	answering  []roles.NodeID
}

// update replaces the report, and reports whether that is worth publishing at once. A change of arguments is not,
// because the text of an error can differ on every retry.
func (r *report) update(all condition.List, answering []roles.NodeID) (changed bool) {
	// Facts hold only a few, so those that need no action come last.
	rank := map[condition.Code]int{condition.WorkloadsFailedOver: 1, condition.NodeOutOfService: 1}
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b condition.Condition) int { return cmp.Compare(rank[a.Code], rank[b.Code]) })

	r.mu.Lock()
	defer r.mu.Unlock()
	same := slices.EqualFunc(all, r.conditions, func(a, b condition.Condition) bool {
		return a.Code == b.Code && a.Node == b.Node
	})
	changed = !same || !slices.Equal(answering, r.answering)
	r.conditions = all
	r.answering = answering
	return changed
}

// ReportFacts adds the controller's conditions, so that every node can show them, and the answers to its probes.
func (c *Controller) ReportFacts(f *site.Facts) {
	c.report.mu.Lock()
	defer c.report.mu.Unlock()
	f.Failover = c.report.conditions
	f.Answering = c.report.answering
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
