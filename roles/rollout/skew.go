package rollout

import (
	"cmp"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// The Kubernetes version skew policy, in minor versions. A kubelet is never newer than an API server.
const maxAPIServerSkew, maxKubeletLag = 1, 3

// masterSet holds the masters, against which version skew is checked.
type masterSet []*Machine

func isOlder(a, b *Machine) bool { return a.Running.K3s.Before(b.Running.K3s) }
func isNewer(a, b *Machine) bool { return isOlder(b, a) }

// firstServing returns the healthy master other than m that sorts first under before, or nil.
func (all masterSet) firstServing(m *Machine, before func(a, b *Machine) bool) (first *Machine) {
	for _, o := range all {
		serving := o != m && o.isHealthy() && !o.Running.K3s.IsZero()
		if serving && (first == nil || before(o, first)) {
			first = o
		}
	}
	return first
}

// intermediateFor returns a master whose image m must run before the target, because a master must not skip its K3s.
// That happens if a new target is set before all masters run the previous one.
func (all masterSet) intermediateFor(m *Machine, target Image) *Machine {
	if !m.Master || !skew.Skips(m.Running.K3s, target.K3s) {
		return nil
	}
	if o := all.firstServing(m, isNewer); o != nil && o.Running.Digest != "" {
		if isNewer(o, m) && !skew.Skips(m.Running.K3s, o.Running.K3s) {
			return o
		}
	}
	return nil
}

// K3sConflict returns why the planner would halt a rollout of image because of its K3s, or the zero condition.
func (s Input) K3sConflict(image Image) (conflict condition.Condition) {
	s.State.Staged = false
	image.K3s = s.k3sIn(image)
	for _, m := range s.Machines {
		conflict = condition.First(conflict, s.k3sConflict(m, image))
	}
	return conflict
}

// k3sIn returns an image's K3s version. Only its content has that, so for an image that was not downloaded it is known
// only from an earlier target, or from a master's other slot.
func (s *Input) k3sIn(image Image) skew.Version {
	version := cmp.Or(image.K3s, s.State.findImage(image.Digest).K3s)
	for _, m := range s.masters() {
		if m.Previous.Digest != "" && image.Matches(m.Previous.Digest) {
			version = cmp.Or(version, m.Previous.K3s)
		}
	}
	return version
}

// k3sConflict returns why m's K3s rules out a target. These are the only checks of a target's K3s, wherever it came from.
func (s *Input) k3sConflict(m *Machine, target Image) condition.Condition {
	current := m.Running.K3s
	_, supported := target.ForPlatform(m.Platform)
	isAhead := func(o *Machine) bool { return o.Running.K3s.Minor > target.K3s.Minor }
	switch isBehind := !current.IsZero() && current.Minor < target.K3s.Minor; {
	case m.Master && isBehind && !supported:
		return condition.TargetLacksMasterArchitecture.New(
			"image", target.Version, "node", m.ID, "platform", m.Platform, "minor", current.Minor)
	case m.Running.Digest == "":
	case s.IsHeld(m.ID) && s.State.Staged: // a manual upgrade does not halt a rollout that has begun
	case isAhead(m) && slices.ContainsFunc(s.masters(), isAhead): // a worker that is ahead of all masters must go back
		return k3sDowngrade(current, target.K3s)
	case m.Master:
		return s.masters().k3sSkip(current, target)
	}
	return condition.Condition{}
}

// k3sSkip returns a condition if a master that runs current cannot reach the target, even through the image of another
// master ([masterSet.intermediateFor]).
func (all masterSet) k3sSkip(current skew.Version, target Image) condition.Condition {
	for _, o := range all {
		if o.Running.Digest != "" && current.Before(o.Running.K3s) {
			current = o.Running.K3s
		}
	}
	via, skipped := skew.Intermediate(current, target.K3s)
	if via == "" {
		return condition.Condition{}
	}
	return condition.TargetSkipsK3sVersion.New(
		"image", target.Version, "version", target.K3s, "current", current, "skipped", skipped, "next", via)
}

// k3sDowngrade returns a condition if to is an earlier minor version. That needs an older datastore, which would bring
// back deleted objects, so it is left to a user.
func k3sDowngrade(from, to skew.Version) condition.Condition {
	if to.IsZero() || to.Minor >= from.Minor {
		return condition.Condition{}
	}
	return condition.TargetDowngradesK3s.New("current", from.Minor, "minor", to.Minor)
}

// violatesSkew reports whether a long-offline machine or a new master must not start K3s, because its version is
// incompatible with the masters'. The machine first upgrades to their image. It needs no lease or maintenance window for
// that, because it runs no workloads yet.
func (s *Input) violatesSkew(m *Machine) bool {
	if m.HealthyFor > 0 || m.Running.K3s.IsZero() {
		return false
	}
	oldest, newest := s.masters().firstServing(m, isOlder), s.masters().firstServing(m, isNewer)
	minor := m.Running.K3s.Minor
	switch {
	case oldest == nil, oldest.Running.Digest == "": // a package installation has no image to offer
		return false
	case m.Joining && minor < oldest.Running.K3s.Minor:
		return true // etcd refuses a member whose version is below the cluster's (isCompatibleWithCluster)
	case m.Master:
		return minor < newest.Running.K3s.Minor-maxAPIServerSkew || minor > oldest.Running.K3s.Minor+maxAPIServerSkew
	}
	return minor < newest.Running.K3s.Minor-maxKubeletLag || minor > oldest.Running.K3s.Minor
}
