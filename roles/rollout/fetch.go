package rollout

import "slices"

// Fetchers returns the IDs of the machines that have yet to stage their next image. The first one pulls it from the
// registry for all of them, and the next takes over if it stalls. They are in upgrade order, because the canary needs
// the image first. Machines whose attempt failed come last.
func Fetchers(s Input) []string {
	var ids, failed []string
	for _, m := range s.queue() {
		switch step, _ := s.step(m); {
		case !m.Alive, step != Staging && step != CatchingUp:
		case !m.Problem.IsZero():
			failed = append(failed, m.ID)
		default:
			ids = append(ids, m.ID)
		}
	}
	return slices.Concat(ids, failed)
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
