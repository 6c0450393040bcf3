package coordinator

import (
	"time"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/node/site"
)

// minRecheckInterval is the time between the first two checks after a change.
const minRecheckInterval = 4 * time.Second

// largeSite is a number of nodes beyond which one more or fewer is not worth an early check.
const largeSite = 8

// recheck schedules the checks of something in Kubernetes, which takes a while to follow a change in the site. The zero
// value is due.
type recheck struct {
	shape    siteShape
	interval time.Duration
	next     time.Time
}

// isDue reports whether to check now. It is true after each change, and then at intervals that double up to limit.
func (r *recheck) isDue(s *site.Snapshot, limit time.Duration) bool {
	if shape := shapeOf(s); shape != r.shape || r.next.IsZero() {
		*r = recheck{shape: shape, interval: minRecheckInterval}
	}
	if time.Now().Before(r.next) {
		return false
	}
	r.next = time.Now().Add(r.interval)
	r.interval = backoff.Policy{Min: minRecheckInterval, Max: limit}.Next(r.interval)
	return true
}

// siteShape is what Muster knows about the cluster's Nodes without asking Kubernetes.
type siteShape struct {
	term         time.Time
	nodes, ready int
	restarting   bool
}

func shapeOf(s *site.Snapshot) siteShape {
	shape := siteShape{
		term: s.LeaderSince, nodes: min(len(s.State.Roles), largeSite), restarting: len(s.RolloutState.Leases) > 0,
	}
	for id := range s.State.Roles {
		if f, alive := s.LiveFacts(id); alive && f.Kubernetes.NodeReady {
			shape.ready = min(shape.ready+1, largeSite)
		}
	}
	return shape
}
