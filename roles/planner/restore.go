package planner

import "github.com/muster-edge/muster/roles"

// planRestore ends a restore that is through, and reports whether one is under way.
func (p *planner) planRestore() bool {
	r := p.State.Restore
	switch {
	case !r.InProgress():
		return false
	case r.Step == roles.RestoreCancelling, r.Step == roles.RestoreServing && p.IsAlive(r.Node): // else it may be lost
		p.decide(roles.FinishRestore{N: r.N})
	case p.IsAlive(r.Node):
		p.wait("", "the cluster goes back to the snapshot %s of %s (`muster cluster restore --cancel` calls that off)",
			r.Snapshot, p.State.DisplayName(r.Node))
	default:
		p.wait("", "the cluster goes back to a snapshot of %s, which is away: power it on, or `muster cluster restore --cancel` on another master",
			p.State.DisplayName(r.Node))
	}
	return true
}
