package rollout

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Input is the planner's input: the committed state, the machines' reported status and the time.
type Input struct {
	State    State
	Machines []*Machine
	// Coordinator is the ID of the coordinator. It restarts after the other masters, so that leadership changes only
	// once.
	Coordinator string
	// BlockedReason is set while no node may restart, for example because a master is being replaced.
	BlockedReason condition.Condition
	// Gate is set unless the conditions of upgrade.wait_for have just been seen to hold, or are skipped. No planned reboot
	// gets a lease then.
	Gate condition.Condition
	// Workloads is the coordinator's assessment. Other nodes know only what it waits for.
	Workloads Assessment
	// Configuration is the ID of the revision that all nodes should apply, or empty.
	Configuration string
	// ConfigurationCanary is the ID of the node that the user chose to try it first, or empty.
	ConfigurationCanary string
	// PolicyPending means that a change of the masters or of the virtual IP awaits the end of [Input.Deferral].
	PolicyPending bool
	// Reassigning holds the IDs of the nodes that are about to get another name or role, or are getting it.
	Reassigning []string
	// Resizing is the ID of the one whose promotion or demotion is due because of the number of masters, or empty.
	Resizing string
	// IsForming means that Kubernetes has yet to be initialised.
	IsForming bool
	Strategy  Strategy
	// Window is the site's maintenance window.
	Window Window
	// DrainTimeout extends the time that a lease holder has to begin its restart.
	DrainTimeout DrainTimeout
	// Release is the reference of the release that the site's configuration names, or empty. ReleaseFailure is why it
	// cannot be started.
	Release        string
	ReleaseFailure condition.Condition
	// ReleaseSerial changes with Release. It tells a return to an earlier reference from no change.
	ReleaseSerial uint64
	// ReleaseIsBundle is what is known of Release while it is due.
	ReleaseIsBundle bool
	// Follow is the tag or resource to which the configuration delegates its release, or empty.
	Follow string
	// Values is the ID of the application's values in the same configuration, or empty.
	Values string
	// ConfigurationPending means that the nodes have yet to apply that configuration.
	ConfigurationPending bool
	// WithoutKubernetes means that the site runs no Kubernetes, so an application is only staged.
	WithoutKubernetes bool
	// ApplicationProgress is what the application reconciler is doing or waiting for. It is for display only.
	ApplicationProgress condition.Condition
	// ApplicationDown means that the good application has served no client for minutes.
	ApplicationDown bool
	// Timers holds the coordinator's step timers.
	Timers StepTimers
	// Now is the wall-clock time. It is used for maintenance windows, hold expiry and release policies.
	Now time.Time

	cachedMasters masterSet // see masters
}

// Machine is a member of the site. An offline machine keeps its last reported status.
type Machine struct {
	UpgradeStatus

	ID, Name string
	Master   bool

	// Alive is the liveness according to gossip.
	Alive bool
	// HealthyFor is how long the machine has been healthy in its role, on an image that passed its health check, or 0
	// if it is unhealthy. The machine measures it, so it survives a change of coordinator.
	HealthyFor time.Duration
	// CompletedFence is the fencing token (Lease.Fence) of the last lease whose restart the machine has completed. If
	// the machine lost power before it tried the new image, the restart is not complete until it has tried the image on
	// the next boot.
	CompletedFence uint64

	// Request is the machine's pending restart request.
	Request RestartRequest
	// Postponement is set while the machine declines to reboot, because a PodDisruptionBudget protects one of its pods,
	// or its drain or its restart hook fails.
	Postponement condition.Condition
	// Serving means that its API server responds, even if the machine is unhealthy.
	Serving bool
	// AwaitsRedundancy means that the site would lose quorum without this master now, but not when all is healthy.
	AwaitsRedundancy bool
	// Joining means that it is a new master, which has yet to join etcd or to complete a replacement. Leaving means that
	// it is being removed from the site, so the planner does not wait for it.
	Joining, Leaving bool

	// Running is the booted image, and Previous the known-good image in the other slot. On a package installation the
	// image has only a K3s version and no digest.
	Running, Previous Image
	Configuration     ConfigurationStatus
	// Applications holds the digests (Application.Digest) of the applications that are complete in the node's store.
	Applications []string
	// ApplicationProblem is why the node cannot stage an application.
	ApplicationProblem condition.Condition
	// UnhealthyReason is why the node is not healthy. That need not block its step: a node without an API server can
	// still stage an image.
	UnhealthyReason condition.Condition
}

// UpgradeStatus is what a node reports about its own upgrade. It is a part of the node's facts, and the planner gets it
// as it is. Any member can assert these fields, so one that needs a role or the ledger's consent does not belong here.
type UpgradeStatus struct {
	// Model is the hardware model; an image may be faulty on only one model.
	Model string `json:"model,omitempty"`
	// Platform is the node's OCI platform, as in Image.Platforms.
	Platform string `json:"platform,omitempty"`
	// Staged is the digest ("sha256:…") of a fully downloaded image that is not set to boot yet.
	Staged string `json:"staged,omitempty"`
	// Rejected is the digest of the last image that the node found faulty.
	Rejected string `json:"rejected,omitempty"`
	// FailedAttempt is the [State.Attempt] in which the node has given up on the target ([IsFinalFailure]), or 0.
	FailedAttempt uint64 `json:"failed_attempt,omitempty"`
	// DrainedFence is the fencing token of a provisional lease under which the node has finished its drain.
	DrainedFence uint64 `json:"drained_fence,omitempty"`
	// RollbackReason is why the node rolled back from its last image.
	RollbackReason condition.Condition `json:"rollback_reason,omitzero"`
	// Problem is what blocks the node's step: a full disk, an unreachable registry, a pod that may not be evicted.
	Problem condition.Condition `json:"problem,omitzero"`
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

// needsDownload reports whether the machine must fetch an image before it can boot it.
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

// Name returns a machine's display name, or its ID if it is no longer a member.
func (s *Input) Name(id string) string {
	if m := s.machine(id); m != nil {
		return m.Name
	}
	return id
}

// activeHold returns a node's hold, or the site's for "", and reports whether it is in effect.
func (s *Input) activeHold(id string) (HoldInfo, bool) {
	hold, has := s.State.Holds[id]
	return hold, has && hold.appliesAt(s.Now)
}

// IsHeld reports whether the node with this ID has a hold that has not expired.
func (s *Input) IsHeld(id string) bool {
	_, held := s.activeHold(id)
	return held
}

func (s *Input) isLeased(m *Machine) bool { return s.State.Leases[m.ID].Fence != 0 }

func (s *Input) runsTarget(m *Machine) bool { return s.State.Target.Matches(m.Running.Digest) }

// isUnavailable reports whether a machine holds a lease, or is unhealthy on the target image. Held machines are
// excluded. So are those that are unhealthy on an older image, because the target may fix them.
func (s *Input) isUnavailable(m *Machine) bool {
	isUnhealthy := m.Alive && m.HealthyFor == 0
	failsOnTarget := isUnhealthy && s.runsTarget(m) && !s.State.Undo
	return (s.isLeased(m) || failsOnTarget) && !s.IsHeld(m.ID)
}

// anyModel is the model that [Input.isProven] matches with every machine.
const anyModel = ""

// isProven reports whether a machine of a model runs the image successfully: it is healthy and has no lease.
func (s *Input) isProven(digest, model string) bool {
	return slices.ContainsFunc(s.Machines, func(m *Machine) bool {
		return s.hasProved(m, digest) && (model == anyModel || m.Model == model)
	})
}

// isProvenOnPlatform is like isProven, for the machines of one platform.
func (s *Input) isProvenOnPlatform(digest, platform string) bool {
	return slices.ContainsFunc(s.Machines, func(m *Machine) bool { return s.hasProved(m, digest) && m.Platform == platform })
}

func (s *Input) hasProved(m *Machine, digest string) bool {
	return m.Running.Digest == digest && m.isHealthy() && !s.isLeased(m)
}

// isHealthy reports whether the machine is online and healthy.
func (m *Machine) isHealthy() bool { return m.Alive && m.HealthyFor > 0 }
