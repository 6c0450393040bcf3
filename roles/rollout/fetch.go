package rollout

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Fetchers returns the IDs of the machines that have yet to stage their next image or an application. The first one
// pulls it from the registry for all of them, and the next takes over if it stalls. They are in upgrade order, because the
// canary needs the image first. Machines whose attempt failed come last.
func Fetchers(s Input) []string {
	var ids, failed []string
	kept := s.State.KeptApplications()
	for _, m := range s.queue() {
		step, _ := s.step(m)
		lacksImage := step == Staging || step == CatchingUp
		isMissing := func(a Application) bool { return !slices.Contains(m.Applications, a.Digest) }
		switch {
		case !m.Alive, !lacksImage && !slices.ContainsFunc(kept, isMissing):
		case !m.Problem.IsZero(), !m.ApplicationProblem.IsZero():
			failed = append(failed, m.ID)
		default:
			ids = append(ids, m.ID)
		}
	}
	return slices.Concat(ids, failed)
}

// IsCatchUp reports whether a node that stages the image with this digest only follows its site: the site has accepted
// that image, or the node has yet to reach the site's version. Such a node must not refuse the image because of its own
// files, whereas any other may refuse a new release for the whole site.
func (s Input) IsCatchUp(id, digest string) bool {
	isStaged := s.State.Staged && s.State.Target.Matches(digest)
	hasRun := slices.ContainsFunc(s.masters(), func(m *Machine) bool {
		return m.Running.Digest == digest || m.Previous.Digest == digest
	})
	var versions []string // of the other masters; the digests of one version differ between platforms
	for _, m := range s.masters() {
		if m.ID != id && m.Running.Digest != "" {
			versions = append(versions, m.Running.Version)
		}
	}
	m := s.machine(id)
	isBehind := m != nil && len(versions) > 0 && !slices.Contains(versions, m.Running.Version)
	return isStaged || hasRun || isBehind
}

// IsFinalFailure reports whether a problem ends the attempts to stage a release, until a user starts or resumes a rollout.
func IsFinalFailure(problem condition.Condition) bool {
	return problem.Code == condition.ReleaseCorrupt || problem.Code == condition.ReleaseRenumbersUsers
}

// finalFailure returns the node's report that it has given up a download, or the zero condition.
func (m *Machine) finalFailure() condition.Condition {
	for _, problem := range []condition.Condition{m.Problem, m.ApplicationProblem} {
		if IsFinalFailure(problem) {
			return problem
		}
	}
	return condition.Condition{}
}

// IsStopped reports whether the rollout or a download awaits a [Resume] of the site, although it is not paused.
func (s Input) IsStopped() bool {
	isRollingBack := s.State.Undo && !s.State.Withdrawn
	hasGivenUp := IsFinalFailure(s.ReleaseFailure) ||
		slices.ContainsFunc(s.Machines, func(m *Machine) bool { return !m.finalFailure().IsZero() })
	return s.State.IsHalted() || isRollingBack || hasGivenUp
}

// PendingDigests returns the digests of the images that machines, including offline ones, have yet to run. The target
// is among them until all machines have upgraded.
func PendingDigests(s Input) (digests []string) {
	for _, m := range s.Machines {
		switch step, image := s.step(m); {
		case step == Done, step == Skipped, image.Digest == "", image.Digest == m.Running.Digest:
		case !slices.Contains(digests, image.Digest):
			digests = append(digests, image.Digest)
		}
	}
	return digests
}
