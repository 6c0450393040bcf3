package planner

import (
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// planRestore finishes a completed or cancelled restore, and reports whether one is in progress.
func (p *planner) planRestore() bool {
	r := p.State.Restore
	switch {
	case !r.InProgress():
		return false
	case !r.IsCancellable(): // it is being cancelled, or the other masters have lost their data to a new epoch
		p.decide(roles.FinishRestore{N: r.N})
	case r.Step == roles.RestoreServing && p.IsAlive(r.Node): // an unreachable source may be lost
		p.decide(roles.FinishRestore{N: r.N})
	case p.IsAlive(r.Node):
		p.wait("", condition.ClusterRestoring.New("snapshot", r.Snapshot, "master", r.Node))
	default:
		p.wait("", condition.RestoreSourceUnreachable.New("master", r.Node))
	}
	return true
}
