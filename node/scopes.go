package node

import (
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

var (
	kubernetesNodes = controller.Scope{
		Name:     "Kubernetes nodes",
		Includes: func(s *site.Snapshot) bool { return s.State.Policy.Kubernetes },
	}
	kubernetesMasters = controller.Scope{
		Name:     "masters with Kubernetes",
		Includes: func(s *site.Snapshot) bool { return s.State.Policy.Kubernetes && s.IsMaster() },
	}
	multiNodeSites = controller.Scope{
		Name:     "nodes of a site with several nodes",
		Includes: func(s *site.Snapshot) bool { return !s.IsSingleNode() },
	}
)

func (a *Agent) servingCoordinator() controller.Scope {
	return controller.Scope{
		Name: "coordinator, while its API server serves",
		Includes: func(s *site.Snapshot) bool {
			return s.IsCoordinator() && s.State.Policy.Kubernetes && a.distro.State().Serving
		},
	}
}

// withRelays needs no snapshot.
func (a *Agent) withRelays() controller.Scope {
	return controller.Scope{
		Name:     "machines with relays",
		Includes: func(*site.Snapshot) bool { return len(a.opts.Config.P2P.Relays) > 0 },
	}
}

// bootedFromSlot needs no snapshot.
func (a *Agent) bootedFromSlot() controller.Scope {
	return controller.Scope{
		Name:     "machines with the Muster OS image",
		Includes: func(*site.Snapshot) bool { return a.bootAssessor != nil },
	}
}
