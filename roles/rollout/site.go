package rollout

import (
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Input is all that is known to whoever plans: the decisions, what the machines say of themselves, and the time.
type Input struct {
	State    State
	Machines []*Machine
	// Coordinator is the ID of the coordinator. It restarts after the other masters, so that its office changes hands
	// once and not with each of them.
	Coordinator string
	// BlockedReason is set while no node may restart, for example because a master is being replaced.
	BlockedReason condition.Condition
	// Configuration is the ID of the revision that all nodes are to take, or empty.
	Configuration string
	// ConfigurationCanary is the ID of the node that the user chose to try it first, or empty.
	ConfigurationCanary string
	// Timers is the coordinator's measure of time.
	Timers StepTimers
	// Now is the wall clock's time. Only windows and the ends of holds ask for it.
	Now time.Time

	cachedMasters masterSet // see masters
}

// Machine is a member of the site. What it says of itself is its last word, also while it is off.
type Machine struct {
	ID, Name string
	Master   bool
	// Untrusted is set for a worker that has shown nothing but the site's token. It can halt a rollout, but it cannot
	// roll back the other nodes.
	Untrusted bool
	Labels    map[string]string
	// Model is its hardware's: an image may be bad on one and good on the others. Platform is its processor's, as in
	// Image.Platforms.
	Model, Platform string

	// Alive is the verdict of gossip.
	Alive bool
	// HealthyFor is for how long the machine has done what its role asks of it, on an image that proved good, by its own
	// clock: a new coordinator does not begin to count again (history S38). It is 0 while the machine is not well.
	HealthyFor time.Duration
	// CompletedFence is the fence of the lease from which it has returned. A holder that lost power before it tried the image of
	// its lease tries it now, and has not returned.
	CompletedFence uint64

	// Request is the restart that it asks for.
	Request RestartRequest
	// Serving says that its API server answers, also while the machine is not well.
	Serving bool
	// Joining says that it takes a lost master's place now, which is done once it is well. Leaves says that it is on its
	// way out of the site: nobody waits for it.
	Joining, Leaving bool

	// Running is the image that it runs, Previous the good one in its other slot. A machine that keeps its own system has an
	// image without a digest, and of that K3s's version alone.
	Running, Previous Image
	Configuration     ConfigurationStatus
	// Staged is the digest of the image that lies beside them, whole and not armed.
	Staged string
	// Rejected is the digest of an image that the node found faulty.
	Rejected string
	// RollbackReason is why the node last rolled back.
	RollbackReason condition.Condition
	// NeedsIntermediate says that it runs something older than the target can follow on. Target.Via comes first.
	NeedsIntermediate bool
	// Problem is what blocks the node's step: a full disk, an unreachable registry, a pod that may not be evicted.
	Problem condition.Condition
	// UnhealthyReason is why the node is not healthy. That need not block its step: a node without an API server can
	// still stage an image.
	UnhealthyReason condition.Condition
}

func (s *Input) masters() masterSet {
	if s.cachedMasters == nil {
		for _, m := range s.Machines {
			if m.Master {
				s.cachedMasters = append(s.cachedMasters, m)
			}
		}
	}
	return s.cachedMasters
}

// needsDownload tells whether a machine has to fetch an image before it can restart into it.
func (m *Machine) needsDownload(image Image) bool {
	return m.Staged != image.Digest && m.Previous.Digest != image.Digest
}

// unhealthyCause returns the node's own explanation of why it is not healthy.
func (m *Machine) unhealthyCause() condition.Condition {
	return condition.First(m.UnhealthyReason, m.Problem, condition.NoCauseReported.New("node", m.ID))
}

// cause returns a condition that the node reported, in a form that fits the ledger. The list is empty for none.
func (m *Machine) cause(c condition.Condition) condition.List {
	return bounded(c.About(m.ID), MaxReasonLength).List()
}

func (s *Input) machine(id string) *Machine {
	for _, m := range s.Machines {
		if m.ID == id {
			return m
		}
	}
	return nil
}

// Name is how people call a machine. One that is no member any more has only its ID.
func (s *Input) Name(id string) string {
	if m := s.machine(id); m != nil {
		return m.Name
	}
	return id
}

// activeHold tells whether a hold lasts. The one of "" is the site's.
func (s *Input) activeHold(id string) (HoldInfo, bool) {
	hold, has := s.State.Holds[id]
	return hold, has && (hold.Until.IsZero() || s.Now.Before(hold.Until))
}

// isUnavailable tells whether the site has to do without a machine because of a rollout: it restarts, or it did and is ill
// now. The site no longer waits for one that is held. A machine that is ill on an older image does not count: the
// target may be its cure.
func (s *Input) isUnavailable(m *Machine) bool {
	if _, leased := s.State.Leases[m.ID]; !leased {
		unhealthy := m.Alive && m.HealthyFor == 0 && s.State.Target.Matches(m.Running.Digest)
		if !unhealthy || s.State.Undo {
			return false
		}
	}
	_, held := s.activeHold(m.ID)
	return !held
}

// isProven tells whether an image does well on a machine that somebody let restart into it, or on one of a model.
func (s *Input) isProven(digest, model string) bool {
	for _, m := range s.Machines {
		_, leased := s.State.Leases[m.ID]
		proves := m.Running.Digest == digest && m.isHealthy() && !leased
		if proves && (model == "" || m.Model == model) {
			return true
		}
	}
	return false
}

// isHealthy reports whether the machine is online and healthy.
func (m *Machine) isHealthy() bool { return m.Alive && m.HealthyFor > 0 }
