package rollout

import (
	"cmp"
	"time"

	"github.com/muster-edge/muster/k3s/skew"
)

// DefaultRingWait is the default of upgrade.ring_wait. A check takes about a minute to fail.
const DefaultRingWait = 2 * time.Minute

// Strategy is how a site rolls out its target. Its fields are keys of upgrade in the site's configuration.
type Strategy struct {
	// MaxUnavailable is how many workers may be unavailable at once. Masters always restart one at a time.
	MaxUnavailable IntOrPercent `json:"max_unavailable,omitzero"`
	// LimitRate limits each machine's download, in bytes per second. 0 is unlimited.
	LimitRate int64 `json:"limit_rate,omitempty"`
	// Soak is how long a machine or the application must be healthy with a change, in nanoseconds.
	Soak time.Duration `json:"soak,omitempty"`
	// UndoOnFailure rolls back all upgraded machines after a failure. Otherwise the rollout only halts.
	UndoOnFailure bool `json:"undo_on_failure,omitempty"`
}

// DefaultHealthCheckDuration is long enough to tell a healthy node from one in a crash loop, which also appears healthy,
// but only briefly.
const DefaultHealthCheckDuration = 20 * time.Second

// HealthCheckDuration returns how long a node must be continuously healthy for a new image or configuration to pass its
// health check. That time is part of the soak, so a shorter soak limits it.
func (s Strategy) HealthCheckDuration() time.Duration {
	if s.Soak == 0 { // the node has no site, or the site has no settings yet
		return DefaultHealthCheckDuration
	}
	return min(s.Soak, DefaultHealthCheckDuration)
}

// Image is an operating system that a machine can boot, or a bundle: an application and optionally an operating system.
type Image struct {
	// Digest is "sha256:…". For a multi-platform image or a bundle it is the digest of the index, which no machine runs.
	Digest string `json:"digest"`
	// Platforms maps each platform ("linux/arm64") to the digest of its OS. If it is empty, an OS image is for all
	// machines, and a bundle has no OS. A bundle with an OS sets it even for a single platform.
	Platforms map[string]string `json:"platforms,omitempty"`
	// Version is the human-readable version. For a bundle it is that of the bundle.
	Version string `json:"version"`
	// K3s is the version of its K3s. It is zero where Kubernetes does not run.
	K3s skew.Version `json:"k3s,omitzero"`
	// Notes are those of `muster image check` about its OS, such as the files that a persistent path hides. They are
	// only for display, and unknown until a master has staged the image.
	Notes []string `json:"notes,omitempty"`
	// Source is the location that machines pull it from, or "" if unspecified.
	Source string `json:"source,omitempty"`

	// Application is set for a bundle. OSVersion is the version of the bundle's OS image, if it has one.
	Application Application `json:"application,omitzero"`
	OSVersion   string      `json:"os_version,omitempty"`
}

// HasOS reports whether there is an operating system to boot. That is not so for the zero value, and for a bundle that
// has only an application.
func (i Image) HasOS() bool {
	return i.Digest != "" && (i.Application.IsZero() || len(i.Platforms) > 0)
}

// Matches reports whether a machine that runs digest runs this image.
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

// ForPlatform resolves the OS image for a platform, and reports whether the platform is supported.
func (i Image) ForPlatform(platform string) (_ Image, supported bool) {
	if len(i.Platforms) > 0 {
		i.Digest, supported = i.Platforms[platform]
		i.Version = cmp.Or(i.OSVersion, i.Version)
		i.Platforms, i.Application, i.OSVersion = nil, Application{}, ""
		return i, supported
	}
	return i, true
}

// IntOrPercent is a number or a percentage of the site's workers. It resolves to at least one, so that the rollout
// progresses, and at most maxLeases.
type IntOrPercent struct{ Count, Percent int }

func (s IntOrPercent) resolve(workers int) int {
	return min(max(1, s.Count, workers*s.Percent/100), maxLeases)
}
