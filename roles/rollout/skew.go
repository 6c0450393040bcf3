package rollout

// masterSet are the few with whose K3s every machine's is compared. The numbers are Kubernetes' own: API servers are one
// minor version apart at most, and a kubelet is up to three older than they, and never newer (version skew policy).
type masterSet []*Machine

func isOlder(a, b *Machine) bool { return a.Running.K3sMinor < b.Running.K3sMinor }
func isNewer(a, b *Machine) bool { return a.Running.K3sMinor > b.Running.K3sMinor }

// firstServing returns the first of those that serve beside m, nil if there is none.
func (all masterSet) firstServing(m *Machine, before func(a, b *Machine) bool) (first *Machine) {
	for _, o := range all {
		serving := o != m && o.isHealthy() && o.Running.K3sMinor > 0
		if serving && (first == nil || before(o, first)) {
			first = o
		}
	}
	return first
}

// intermediateFor returns a master whose image m takes on its way to the target, for K3s on a master goes from one minor
// version to the next. That is so where a newer target came before all masters ran the one before (history S40).
func (all masterSet) intermediateFor(m *Machine, target Image) *Machine {
	if !m.Master || target.K3sMinor <= m.Running.K3sMinor+1 {
		return nil
	}
	if o := all.firstServing(m, isNewer); o != nil && o.Running.K3sMinor == m.Running.K3sMinor+1 && o.Running.Digest != "" {
		return o
	}
	return nil
}

// violatesSkew tells whether a machine that is back after a long time must not start its K3s: it does not fit that of the
// masters. It takes their image first, without a lease or a window, for it stops nothing that serves (history S39).
func (s *Input) violatesSkew(m *Machine) bool {
	if m.HealthyFor > 0 || m.Running.K3sMinor == 0 {
		return false
	}
	oldest, newest := s.masters().firstServing(m, isOlder), s.masters().firstServing(m, isNewer)
	switch {
	case oldest == nil, oldest.Running.Digest == "": // a master that keeps its own system has no image to give
		return false
	case m.Master:
		return m.Running.K3sMinor < newest.Running.K3sMinor-1 || m.Running.K3sMinor > oldest.Running.K3sMinor+1
	}
	return m.Running.K3sMinor < newest.Running.K3sMinor-3 || m.Running.K3sMinor > oldest.Running.K3sMinor
}
