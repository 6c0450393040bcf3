package site

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// FactsSettleDelay is how long a node must be online before its reported health is trusted. After a restart, its
// earlier facts may still circulate.
const FactsSettleDelay = 5 * time.Second

// Rollout returns the input of the rollout planner.
func (s *Snapshot) Rollout(now time.Time) rollout.Input {
	p := rollout.Input{
		State: s.RolloutState, Now: now, BlockedReason: s.restartBlocker(),
		Configuration: s.Configuration.TargetRevision().ID(), ConfigurationCanary: string(s.Configuration.Canary),
		PolicyPending: len(s.Settings.PendingPolicy) > 0, IsForming: s.State.CAHash() == "",
		ReleaseIsBundle: s.Settings.ReleaseIsBundle, Follow: s.Settings.Follow,
		Strategy: s.Settings.Strategy, Window: s.Settings.Window, DrainTimeout: s.Settings.DrainTimeout,
		Release: s.Settings.Release, ReleaseSerial: s.Settings.ReleaseSerial, ReleaseFailure: s.Settings.ReleaseFailure,
		Values: s.Settings.Values, ConfigurationPending: s.IsConfigurationPending(),
		WithoutKubernetes: !s.State.Policy.Kubernetes,
	}
	if due := s.State.Reassignments.Due; due.Role != roles.None && due.Successor == "" {
		p.Resizing = string(due.ID)
	}
	if s.IsCoordinator() {
		p.Coordinator = string(s.Self)
	}
	voters, watched := s.State.Voters(), WatchedNodes(s.State)
	replica := ledger.Status{Voter: s.IsCoordinator(), Voters: s.Voters}
	p.Machines = make([]*rollout.Machine, 0, len(watched))
	for i, id := range watched { // the members come first
		n, removed := s.nodes.all()[id], i < len(s.State.Members) && s.State.Members[i].Removed
		if removed || n == nil {
			continue
		}
		f, seenFor := &n.facts, now.Sub(n.since)
		m := s.machine(id, f)
		m.Master = m.Master || slices.Contains(voters, id)
		m.Alive = n.health.Alive && !n.health.Conflict
		m.AwaitsRedundancy = !s.MayStop(id, replica) && s.ExpectsRedundancy()
		if m.Master && m.Alive {
			p.ApplicationProgress = condition.First(p.ApplicationProgress, f.Rollout.ApplicationProgress)
			p.Workloads.Wait = condition.First(p.Workloads.Wait, f.Rollout.WorkloadWait)
			p.Gate = condition.First(p.Gate, f.Rollout.Gate)
		}
		settled := seenFor >= FactsSettleDelay
		if m.Master && m.Alive && settled {
			p.ApplicationDown = p.ApplicationDown || f.Rollout.ApplicationDown
		}
		m.Serving = f.Kubernetes.Serving && settled
		// A node that does not boot from a slot has no image to assess.
		imageIsGood := f.Verdict == api.VerdictGood || (f.Verdict == "" && f.Slot == "")
		ready := settled && f.IsAvailable() && imageIsGood
		if m.Alive && ready {
			m.HealthyFor = time.Second
			if lease := s.RolloutState.Leases[m.ID]; lease.Started && f.Rollout.SoakedFence == lease.Fence {
				m.HealthyFor = max(m.HealthyFor, s.Settings.Strategy.Soak)
			}
		}
		unexplained := m.Problem.IsZero() && m.UnhealthyReason.IsZero()
		if m.Alive && !settled && unexplained {
			m.UnhealthyReason = condition.TypeRolloutProgressing.Pending("The node has just become reachable.")
		}
		isNewMaster := s.State.Roles[id].IsMaster() && n.health.Installing
		m.Joining = m.Joining || (isNewMaster && IsJoiningEtcd(s.State, n.health))
		generation := s.State.RoleGenerations[id]
		hasNoNode := generation.IsPending() || (generation.N > 0 && n.health.Installing)
		isRejoining := m.Alive && hasNoNode
		if isRejoining || n.health.Drained || slices.Contains(s.State.Reassignments.Pending, id) {
			p.Reassigning = append(p.Reassigning, m.ID)
		}
		p.Machines = append(p.Machines, m)
	}
	p.Gate = condition.First(p.Gate, condition.WaitingForGateCheck.New()) // only the coordinator opens the gates
	if len(s.Settings.Gates) == 0 || s.RolloutState.SkipsGates {
		p.Gate = condition.Condition{}
	}
	slices.SortFunc(p.Machines, func(a, b *rollout.Machine) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return p
}

// HasHadCNI reports whether a master is Ready, or has been with its current data. Workers do not
// count, because a stolen one could keep the site from getting its CNI.
func (s *Snapshot) HasHadCNI() bool {
	return slices.ContainsFunc(s.State.Masters(), func(id roles.NodeID) bool {
		f, _ := s.Facts(id)
		return f.Kubernetes.NodeReady || f.Phase == api.PhaseUnready
	})
}

// NextImage returns the image that a master is fetching for the next rollout, and that master, or zero values. It
// ignores an image that has already been a target, because the command that started it may still be watching after the
// site has moved on.
func (s *Snapshot) NextImage() (next NextImage, by roles.NodeID) {
	for _, id := range s.State.Masters() {
		f, alive := s.LiveFacts(id)
		if digest := f.Rollout.Next.Digest; alive && digest != "" && s.RolloutState.Source(digest) == "" {
			return f.Rollout.Next, id
		}
	}
	return NextImage{}, ""
}

// Offer is an image on a USB drive in an online node.
type Offer struct {
	OfferedImage
	Node roles.NodeID
}

var (
	siteSourcePattern   = regexp.MustCompile("^site:sha256:[0-9a-f]{64}$")
	invalidVersionChars = regexp.MustCompile("[^0-9A-Za-z.+-]+")
)

// Offers returns the images on USB drives that have never been a target. An admin pastes their sources into a shell on
// a master, so source and version are restricted to keep a malicious member from injecting another source or a command.
//
// Source is empty unless the offer comes from this node or a master, because a worker could name its own image.
func (s *Snapshot) Offers() (all []Offer) {
	for _, m := range s.State.ActiveMembers() {
		f, alive := s.LiveFacts(m.ID)
		offer := f.Rollout.Offered
		if alive && siteSourcePattern.MatchString(offer.Source) && s.RolloutState.Source(offer.Digest) == "" {
			offer.Version = invalidVersionChars.ReplaceAllString(offer.Version, "_")
			if trusted := m.ID == s.Self || s.State.Roles[m.ID].IsMaster(); !trusted {
				offer.Source = ""
			}
			all = append(all, Offer{offer, m.ID})
		}
	}
	return all
}

// CommitRollout commits decisions unless the rollout record has changed since the snapshot. A lease is also neither
// granted nor started if a replacement, a restore or a new configuration was committed meanwhile.
func (s *Snapshot) CommitRollout(ctx context.Context, l Proposer, plan ...rollout.Decision) (committed bool, err error) {
	record, _, err := roles.Read[rollout.State](s.View, roles.KeyRollout)
	if err != nil {
		return false, err
	}
	record.Value = rollout.Apply(record.Value, plan...)
	var same decisions.Txn
	if slices.ContainsFunc(plan, isDisruptive) {
		same = IfUnchanged(s.View, roles.KeyReplacement, roles.KeyRestore, roles.KeyConfiguration)
	}
	return Commit(ctx, l, roles.KeyRollout, record, same)
}

// isDisruptive reports whether a decision allows a node, its K3s or the application to restart.
func isDisruptive(d rollout.Decision) bool {
	switch d.(type) {
	case rollout.GrantLease, rollout.ConfirmLease, rollout.BeginRestart, rollout.BeginTrial:
		return true
	}
	return false
}

// machine builds the rollout planner's view of a member from its facts.
func (s *Snapshot) machine(id roles.NodeID, f *Facts) *rollout.Machine {
	m := &rollout.Machine{
		ID: string(id), Name: cmp.Or(s.State.Names[id], f.Hostname, string(id)), Master: s.State.Roles[id].IsMaster(),
		UpgradeStatus: f.Rollout.UpgradeStatus, Configuration: f.Configuration,
		Request: f.RestartRequest, CompletedFence: f.CompletedFence,
		Applications: f.Application.Staged(), ApplicationProblem: f.Application.Problem,
		UnhealthyReason: condition.First(f.Rollout.Problem, f.Condition),
		Running:         rollout.Image{Digest: f.Image, Version: f.ImageVersion, K3s: f.Rollout.K3s},
	}
	if m.Request.Kind == rollout.KindK3sRestart && !m.Master {
		m.Request = rollout.RestartRequest{} // a worker restarts K3s without a lease, and this kind has the highest priority
	}
	if m.Request.Kind == rollout.KindReassignment && s.State.Reassignments.Due.ID != id {
		m.Request = rollout.RestartRequest{}
	}
	switch f.BudgetProblem.Code {
	case condition.RebootPostponed, condition.RebootAwaitsJob, condition.DrainFailed, condition.RestartHookFailed:
		m.Postponement = f.BudgetProblem
	}
	_, m.Leaving = s.State.Requests[id]
	if r := s.State.Replacement; r != nil {
		m.Leaving = m.Leaving || (r.Old == id && !r.Planned)
		m.Joining = r.Step == roles.StepJoin && r.Successor == id
	}
	// If the other slot's K3s version is unknown, it may be unable to read the current version's data.
	if f.Passive.Good && (!f.Passive.K3s.IsZero() || !s.State.Policy.Kubernetes) {
		m.Previous = rollout.Image{Digest: f.Passive.Image, Version: f.Passive.Version, K3s: f.Passive.K3s}
	}
	if m.Problem.IsZero() && f.Verdict == api.VerdictUndecided {
		m.Problem = condition.ImageOnTrial.New("image", cmp.Or(f.ImageVersion, f.Image))
	}
	return m
}

// restartBlocker returns the reason why no node may begin a restart, if there is one.
func (s *Snapshot) restartBlocker() condition.Condition {
	switch r := s.State.Replacement; {
	case s.State.Restore.InProgress():
		return condition.TypeRestartPending.Pending("No node restarts until the cluster is restored from a snapshot.")
	case s.State.IsReplacingMaster():
		return condition.TypeRestartPending.Pending("No node restarts until master {@node} is replaced ({reason}).",
			"node", r.Old, "reason", r.Reason)
	}
	for _, id := range s.State.Masters() {
		if f, alive := s.LiveFacts(id); alive && f.Kubernetes.Degraded {
			return condition.TypeRestartPending.Pending(
				"Only {@node} has the latest Kubernetes writes. No node restarts until both masters have them.", "node", id)
		}
	}
	return condition.Condition{}
}
