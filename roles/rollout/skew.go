package rollout

// masters are the few with whose K3s every machine's is compared. The numbers are Kubernetes' own: API servers are one
// minor version apart at most, and a kubelet is up to three older than they, and never newer (version skew policy).
type masters []*Machine

func older(a, b *Machine) bool { return a.Runs.Minor < b.Runs.Minor }
func newer(a, b *Machine) bool { return a.Runs.Minor > b.Runs.Minor }

// serving returns the first of those that serve beside m, nil if there is none.
func (all masters) serving(m *Machine, before func(a, b *Machine) bool) (first *Machine) {
	for _, o := range all {
		if o != m && o.Alive && o.Well > 0 && o.Runs.Minor > 0 && (first == nil || before(o, first)) {
			first = o
		}
	}
	return first
}

// between returns a master whose image m takes on its way to the target, for K3s on a master goes from one minor
// version to the next. That is so where a newer target came before all masters ran the one before (history S40).
func (all masters) between(m *Machine, target Image) *Machine {
	if !m.Master || target.Minor <= m.Runs.Minor+1 {
		return nil
	}
	if o := all.serving(m, newer); o != nil && o.Runs.Minor == m.Runs.Minor+1 && o.Runs.Digest != "" {
		return o
	}
	return nil
}

// misfits tells whether a machine that is back after a long time must not start its K3s: it does not fit that of the
// masters. It takes their image first, without a lease or a window, for it stops nothing that serves (history S39).
func (s *Site) misfits(m *Machine) bool {
	if m.Well > 0 || m.Runs.Minor == 0 {
		return false
	}
	oldest, newest := s.masters().serving(m, older), s.masters().serving(m, newer)
	switch {
	case oldest == nil, oldest.Runs.Digest == "": // a master that keeps its own system has no image to give
		return false
	case m.Master:
		return m.Runs.Minor < newest.Runs.Minor-1 || m.Runs.Minor > oldest.Runs.Minor+1
	}
	return m.Runs.Minor < newest.Runs.Minor-3 || m.Runs.Minor > oldest.Runs.Minor
}
