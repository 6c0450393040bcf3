package rollout

import "fmt"

// desiredImage returns the image that a machine takes next. That is the one that it runs if it has arrived, or if it stays as
// it is; then stays says why.
func (s *Site) desiredImage(m *Machine) (image Image, skipReason string) {
	target := &s.State.Target
	hold, held := s.activeHold(m.ID)
	image, supported := target.ForPlatform(m.Platform)
	switch {
	case m.Running.Digest == "":
		return m.Running, "it does not run from an image"
	case held:
		return m.Running, fmt.Sprintf("%s; `muster rollout resume %s` takes it along again", hold, m.Name)
	case s.violatesSkew(m):
		image, supported = s.matchingImage(s.masters().firstServing(m, isOlder), m)
	case target.Digest == "":
		return m.Running, ""
	case !target.Only.matches(m):
		return m.Running, "it does not have the labels that the target asks for"
	case s.State.Undo && !target.Matches(m.Running.Digest):
		return m.Running, ""
	case s.State.Undo && m.Previous.Digest == "":
		return m.Running, "it has no other good image to go back to"
	case s.State.Undo:
		image = m.Previous
	case target.Matches(m.Running.Digest):
		return m.Running, ""
	case m.NeedsIntermediate && target.Intermediate.Digest == "":
		return m.Running, fmt.Sprintf("it runs %s, and %s asks for a newer one first without a name for it",
			m.Running.Version, target.Version)
	case m.NeedsIntermediate:
		image, supported = target.Intermediate.ForPlatform(m.Platform)
	case s.masters().intermediateFor(m, target.Image) != nil:
		image, supported = s.matchingImage(s.masters().intermediateFor(m, target.Image), m)
	}
	if !supported {
		return m.Running, fmt.Sprintf("%s has nothing for its processor (%s)", image.Version, m.Platform)
	}
	if m.Master && image.K3sMinor > 0 && image.K3sMinor < m.Running.K3sMinor {
		// To go back would take a datastore from before, and with it back what was removed since: a person
		// decides that (history S37).
		return m.Running, fmt.Sprintf(
			"K3s 1.%d has changed its data, and 1.%d would not read it: start an image with K3s 1.%d",
			m.Running.K3sMinor, image.K3sMinor, m.Running.K3sMinor)
	}
	for _, bad := range s.State.Quarantine {
		if bad.Digest == image.Digest && bad.Model == m.Model {
			return m.Running, fmt.Sprintf("%s is in quarantine: %s", image.Version, bad.Reason)
		}
	}
	return image, ""
}

// matchingImage returns what m runs once it has the image of another machine, whose processor may be another one.
func (s *Site) matchingImage(o, m *Machine) (_ Image, supported bool) {
	if o.Platform == m.Platform {
		return o.Running, true
	}
	image := s.State.findImage(o.Running.Digest)
	if image.Platforms == nil {
		return o.Running, false
	}
	return image.ForPlatform(m.Platform)
}

// isUpgrading tells whether a machine is on its way, or would be if it had its turn.
func (s *Site) isUpgrading(m *Machine) bool {
	image, _ := s.desiredImage(m)
	return s.isUnavailable(m) || m.Alive && image.Digest != m.Running.Digest
}
