package planner

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// FormationGracePeriod is how long the init master of an epoch without a CA hash must be unreachable before another
// master takes over. It outlasts a reboot after a power cut, because superseding an epoch forces the old init master to
// wipe its data.
const FormationGracePeriod = 60 * time.Second

// initMaster returns the master that initialises the cluster, or "" if none can. Once a cluster epoch exists, that is
// the epoch's init node. Before then, it is the node that already has the role, or else the enrolled initial master
// with the lowest ID, so that a brief outage changes nothing. A master is skipped only if it is unusable or has been
// unreachable for FormationGracePeriod.
func initMaster(in roles.Input, masters []roles.NodeID) roles.NodeID {
	if in.State.Epoch != nil {
		return in.State.Epoch.Init
	}
	founding := slices.DeleteFunc(slices.Clone(masters), func(id roles.NodeID) bool {
		return !slices.Contains(in.State.FoundingMasters, id)
	})
	if holder := initHolder(in.State); holder != "" {
		if !in.State.Policy.Kubernetes {
			return holder
		}
		founding = slices.Insert(founding, 0, holder)
	}
	for _, id := range founding {
		if isUsable(in, id) && in.DeadFor(id) < FormationGracePeriod {
			return id
		}
	}
	return ""
}

// initHolder returns the member with the role master/clusterinit or master, or "".
func initHolder(s roles.State) roles.NodeID {
	for _, m := range s.ActiveMembers() {
		if role := s.Roles[m.ID]; role == roles.MasterInit || role == roles.Master {
			return m.ID
		}
	}
	return ""
}

// isUsable reports whether a master has no identity conflict and has, or can get, an address.
func isUsable(in roles.Input, id roles.NodeID) bool {
	if in.Health[id].Conflict {
		return false
	}
	_, addressed := in.State.Addresses[id]
	_, blocked := blockingAddress(in, id)
	return addressed || !blocked
}

// planEpoch starts the first epoch, or supersedes one whose init master was lost before it committed a CA hash. The
// ledger accepts a CA hash only for the current epoch, so an init master that was merely partitioned has its hash
// refused and wipes its data.
func (p *planner) planEpoch(masters []roles.NodeID) {
	if !p.State.Policy.Kubernetes {
		return
	}
	if p.State.Epoch == nil {
		init := initMaster(p.Input, masters)
		if _, addressed := p.State.Addresses[init]; addressed && isUsable(p.Input, init) {
			p.decide(roles.StartEpoch{N: 1, Init: init})
		} else {
			p.wait("", condition.InitMasterUnavailable.New("masters", condition.IDs(masters)))
		}
		return
	}
	if epoch := *p.State.Epoch; epoch.CAHash == "" {
		p.superviseInit(epoch, masters)
	}
}

func (p *planner) superviseInit(epoch roles.Epoch, masters []roles.NodeID) {
	gone := !slices.Contains(masters, epoch.Init) // it was removed or replaced, or lost its slot before it got a role
	dead := p.DeadFor(epoch.Init)
	if !gone && dead == 0 {
		return
	}
	if !p.State.Policy.HA {
		p.wait(epoch.Init, condition.OnlyMasterLost.New())
		return
	}
	if !gone && dead < FormationGracePeriod {
		p.wait(epoch.Init, condition.TypeSiteForming.Pending("The master that initialises the cluster has been unreachable "+
			"for {duration}. Another master will take over after {timeout}.",
			"duration", dead, "timeout", FormationGracePeriod))
		return
	}
	for _, id := range masters {
		if _, addressed := p.State.Addresses[id]; !addressed || id == epoch.Init {
			continue
		}
		if isUsable(p.Input, id) && p.IsAlive(id) {
			p.decide(roles.StartEpoch{N: epoch.N + 1, Init: id, Supersedes: epoch.N})
			return
		}
	}
	p.wait(epoch.Init, condition.InitMasterLost.New())
}
