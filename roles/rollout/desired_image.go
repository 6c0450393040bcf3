package rollout

import "github.com/muster-edge/muster/api/condition"

// desiredImage returns the image that a node runs next. That is its running image if it is up to date, or if the
// rollout skips it; skipReason then explains why.
func (s *Input) desiredImage(m *Machine) (image Image, skipReason condition.List) {
	target := &s.State.Target
	hold, held := s.activeHold(m.ID)
	image, supported := target.ForPlatform(m.Platform)
	switch {
	case m.Running.Digest == "" && !target.Application.IsZero() && !target.HasOS():
		return m.Running, nil
	case m.Running.Digest == "":
		return m.Running, condition.TypeUpgradeSkipped.Pending("The node does not run from an OS image.").List()
	case held:
		return m.Running, append(condition.NodeHeld.New("node", m.ID).List(), hold.conditions()...)
	case s.violatesSkew(m):
		image, supported = s.matchingImage(s.masters().firstServing(m, isOlder), m)
	case !target.HasOS():
		return m.Running, nil
	case s.State.Undo && (!s.State.undoesOS(m) || !target.Matches(m.Running.Digest)):
		return m.Running, nil
	case s.State.Undo && m.Previous.Digest == "":
		return m.Running, condition.TypeUpgradeSkipped.Warning("The node has no other good image to roll back to.").List()
	case s.State.Undo:
		image = m.Previous
	case target.Matches(m.Running.Digest):
		return m.Running, nil
	case s.masters().intermediateFor(m, *target) != nil:
		image, supported = s.matchingImage(s.masters().intermediateFor(m, *target), m)
	}
	if !supported {
		return m.Running, condition.TypeUpgradeSkipped.Warning("{image} has no build for the node's architecture ({platform}).",
			"image", image.Version, "platform", m.Platform).List()
	}
	if downgrade := k3sDowngrade(m.Running.K3s, image.K3s); m.Master && !downgrade.IsZero() {
		return m.Running, downgrade.List() // even for an undo
	}
	for _, bad := range s.State.Quarantine {
		if bad.Digest == image.Digest && bad.Model == m.Model {
			return m.Running, condition.List{condition.TargetQuarantined.New("image", image.Version), bad.Reason}
		}
	}
	return image, nil
}

// matchingImage returns the image that o runs, resolved for m's platform.
func (s *Input) matchingImage(o, m *Machine) (_ Image, supported bool) {
	if o.Platform == m.Platform {
		return o.Running, true
	}
	image := s.State.findImage(o.Running.Digest)
	if image.Platforms == nil {
		return o.Running, false
	}
	return image.ForPlatform(m.Platform)
}

// isUpgrading reports whether a machine is upgrading, or is online and has an upgrade pending.
func (s *Input) isUpgrading(m *Machine) bool {
	image, _ := s.desiredImage(m)
	return s.isUnavailable(m) || (m.Alive && image.Digest != m.Running.Digest)
}
