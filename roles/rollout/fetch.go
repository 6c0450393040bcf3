package rollout

import "slices"

// Fetchers are the machines that lack the image which they take next, by their IDs. The first one asks the registry for
// all of them, and the next one when nothing comes. That is the order of their turns: the canary needs the image first.
// Machines that have tried in vain come last.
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

// PendingDigests are the digests of the images that machines of the site still have to get, those that are off included. The
// target is among them until all have arrived.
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
