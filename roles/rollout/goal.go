package rollout

import "fmt"

// goal returns the image that a machine takes next. That is the one that it runs if it has arrived, or if it stays as
// it is; then stays says why.
func (s *Site) goal(m *Machine) (image Image, stays string) {
	target := &s.State.Target
	hold, held := s.held(m.ID)
	image, serves := target.On(m.Platform)
	switch {
	case m.Runs.Digest == "":
		return m.Runs, "it does not run from an image"
	case held:
		return m.Runs, fmt.Sprintf("%s; `muster rollout resume %s` takes it along again", hold, m.Name)
	case s.misfits(m):
		image, serves = s.like(s.masters().serving(m, older), m)
	case target.Digest == "":
		return m.Runs, ""
	case !target.Only.picks(m):
		return m.Runs, "it does not have the labels that the target asks for"
	case s.State.Undo && !target.Is(m.Runs.Digest):
		return m.Runs, ""
	case s.State.Undo && m.Before.Digest == "":
		return m.Runs, "it has no other good image to go back to"
	case s.State.Undo:
		image = m.Before
	case target.Is(m.Runs.Digest):
		return m.Runs, ""
	case m.Old && target.Via.Digest == "":
		return m.Runs, fmt.Sprintf("it runs %s, and %s asks for a newer one first without a name for it",
			m.Runs.Version, target.Version)
	case m.Old:
		image, serves = target.Via.On(m.Platform)
	case s.masters().between(m, target.Image) != nil:
		image, serves = s.like(s.masters().between(m, target.Image), m)
	}
	if !serves {
		return m.Runs, fmt.Sprintf("%s has nothing for its processor (%s)", image.Version, m.Platform)
	}
	if m.Master && image.Minor > 0 && image.Minor < m.Runs.Minor {
		// To go back would take a datastore from before, and with it back what was removed since: a person
		// decides that (history S37).
		return m.Runs, fmt.Sprintf(
			"K3s 1.%d has changed its data, and 1.%d would not read it: start an image with K3s 1.%d",
			m.Runs.Minor, image.Minor, m.Runs.Minor)
	}
	for _, bad := range s.State.Quarantine {
		if bad.Digest == image.Digest && bad.Model == m.Model {
			return m.Runs, fmt.Sprintf("%s is in quarantine: %s", image.Version, bad.Reason)
		}
	}
	return image, ""
}

// like returns what m runs once it has the image of another machine, whose processor may be another one.
func (s *Site) like(o, m *Machine) (_ Image, serves bool) {
	if o.Platform == m.Platform {
		return o.Runs, true
	}
	image := s.State.given(o.Runs.Digest)
	if image.Platforms == nil {
		return o.Runs, false
	}
	return image.On(m.Platform)
}

// moves tells whether a machine is on its way, or would be if it had its turn.
func (s *Site) moves(m *Machine) bool {
	image, _ := s.goal(m)
	return s.away(m) || m.Alive && image.Digest != m.Runs.Digest
}
