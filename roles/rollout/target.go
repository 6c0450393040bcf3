package rollout

import (
	"slices"
	"time"
)

// Target is the operating system that a site is to run, and how it gets there. It is one decision: nobody tells the
// machines one by one.
type Target struct {
	Image
	// Intermediate is the image that comes first where machines are too old for the target (see Machine.Old).
	Intermediate Image `json:"intermediate,omitzero"`

	// Only are the machines that follow the target. The others stay as they are.
	Only Selector `json:"only,omitempty"`
	// First are the machines that go before the others of their role. The canary is one of them.
	First Selector `json:"first,omitempty"`
	// MaxUnavailable is how many workers may be away at once. Masters always restart one at a time.
	MaxUnavailable IntOrPercent `json:"max_unavailable"`
	// LimitRate is how fast each machine fetches the image, in bytes a second; 0 is as fast as it comes.
	LimitRate int64 `json:"limit_rate,omitempty"`
	// Soak is for how long a machine has to be well on its new image before its turn is over.
	Soak time.Duration `json:"soak"`
	// DrainTimeout is for how long pods may take to leave a machine before it restarts all the same. Negative is for
	// ever: the machine gives its turn back, and has another one later. 0 is two minutes.
	DrainTimeout time.Duration `json:"drain_timeout"`
	// Window is when a machine may begin. "Now" is a target without one.
	Window Window `json:"window"`
	// UndoOnFailure takes back the machines that moved when one did not stay with the image. Otherwise
	// the rollout just halts.
	UndoOnFailure bool `json:"undo_on_failure,omitempty"`
}

// NewTarget returns a target as it is where nobody says how the site is to get there.
func NewTarget(image Image) Target {
	return Target{Image: image, MaxUnavailable: IntOrPercent{Count: 1}, Soak: time.Minute}
}

// Image is an operating system that a machine can boot.
type Image struct {
	// Digest is "sha256:…". That of an image for several processors names all of them, and no machine runs it.
	Digest string `json:"digest"`
	// Platforms has what each of them ("linux/arm64") runs, by its digest. Without it the image is for every machine.
	Platforms map[string]string `json:"platforms,omitempty"`
	// Version is what people call it.
	Version string `json:"version"`
	// K3sMinor is the minor version of its K3s: 34 for v1.34.2+k3s1. It is 0 where Kubernetes does not run.
	K3sMinor int `json:"k3s_minor,omitempty"`
	// Source is where machines get it, "" where nobody said.
	Source string `json:"source,omitempty"`
}

// Matches tells whether a machine that runs an image of this digest runs this one.
func (i Image) Matches(digest string) bool {
	if len(i.Platforms) == 0 {
		return i.Digest == digest
	}
	for _, runs := range i.Platforms {
		if runs == digest {
			return true
		}
	}
	return false
}

// ForPlatform returns what a platform runs of it, and whether there is anything.
func (i Image) ForPlatform(platform string) (_ Image, supported bool) {
	if len(i.Platforms) > 0 {
		i.Digest, supported = i.Platforms[platform]
		i.Platforms = nil
		return i, supported
	}
	return i, true
}

// Selector picks the machines that have all of these labels. An empty one picks every machine.
type Selector map[string]string

// MatchesAny tells whether it picks one of the machines.
func (s Selector) MatchesAny(machines []*Machine) bool {
	return slices.ContainsFunc(machines, s.matches)
}

func (s Selector) matches(m *Machine) bool {
	for label, value := range s {
		if got, has := m.Labels[label]; !has || got != value {
			return false
		}
	}
	return true
}

// IntOrPercent is a number of workers, or a part of all workers of the site. At least one may always be away,
// or nothing would move, and never more than maxLeases.
type IntOrPercent struct{ Count, Percent int }

func (s IntOrPercent) resolve(workers int) int {
	return min(max(1, s.Count, workers*s.Percent/100), maxLeases)
}
