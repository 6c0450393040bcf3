// Package skew compares K3s versions, and knows which of them an upgrade must not skip. It is pure, so that the rollout
// planner can use it.
package skew

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
)

// Version is a K3s version such as "v1.33.7+k3s3": the Kubernetes minor and patch version, and the K3s build number.
// The zero value means that there is no K3s, or that its version is unknown.
type Version struct{ Minor, Patch, Build int }

var versionPattern = regexp.MustCompile(`^v1\.(\d{1,3})\.(\d{1,3})[^+]*(?:\+k3s(\d{1,3}))?`)

// Parse returns the zero value if text is not a K3s version. A release candidate counts as its release.
func Parse(text string) Version {
	found := versionPattern.FindStringSubmatch(text)
	if found == nil {
		return Version{}
	}
	var numbers [3]int
	for i, digits := range found[1:] {
		numbers[i], _ = strconv.Atoi(digits) // 0 if absent
	}
	return Version{numbers[0], numbers[1], numbers[2]}
}

// IsZero reports whether the version is unknown.
func (v Version) IsZero() bool { return v.Minor == 0 }

func (v Version) String() string { return fmt.Sprintf("v1.%d.%d+k3s%d", v.Minor, v.Patch, v.Build) }

// MarshalText implements [encoding.TextMarshaler].
func (v Version) MarshalText() ([]byte, error) { return []byte(v.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (v *Version) UnmarshalText(text []byte) error {
	if !versionPattern.Match(text) {
		return fmt.Errorf("%.40q is not a K3s version such as v1.36.2+k3s1", text)
	}
	*v = Parse(string(text))
	return nil
}

// Before reports whether v is older than other. It returns false if either is unknown.
func (v Version) Before(other Version) bool {
	return !v.IsZero() && cmp.Or(v.Minor-other.Minor, v.Patch-other.Patch, v.Build-other.Build) < 0
}

// etcdStep is an upgrade to a new minor version of etcd, which requires a recent patch release of the previous one.
type etcdStep struct {
	version  string          // the new minor version of etcd
	first    Version         // the first K3s with that version
	requires string          // the oldest etcd that may be upgraded to it
	ready    map[int]Version // by Kubernetes minor version, the first K3s with the required etcd
	via      string          // the K3s release to recommend as the intermediate step
}

// etcdSteps follows etcd's upgrade guides and the component tables in docs.k3s.io/release-notes.
var etcdSteps = []etcdStep{
	// An older etcd may keep removed members on disk. 3.6 counts them, and loses quorum
	// (etcd.io/blog/2025/zombie_members_upgrade, k3s#13493, k3s#13494). v1.33.13 is known to have 3.6 (k3s#14183).
	// v1.33.11 and v1.33.12 are unverified, and are assumed to have it.
	{
		version: "3.6", first: Version{33, 11, 0},
		requires: "3.5.26", ready: map[int]Version{32: {32, 12, 0}, 33: {33, 7, 3}}, via: "v1.33.7+k3s3",
	},
	// etcd.io/docs/v3.7/upgrades/upgrade_3_7. v1.36.0 and v1.36.1 have etcd 3.6.7, v1.36.2 has 3.6.12.
	{
		version: "3.7", first: Version{37, 0, 0},
		requires: "3.6.11", ready: map[int]Version{36: {36, 2, 0}}, via: "v1.36.2+k3s1",
	},
}

// skippedBy reports whether an upgrade between two K3s releases would reach this etcd version without first running
// the version that it requires.
func (s etcdStep) skippedBy(from, to Version) bool {
	takesStep := from.Before(s.first) && !to.IsZero() && !to.Before(s.first)
	ready, found := s.ready[from.Minor]
	return takesStep && (!found || from.Before(ready))
}

// Intermediate returns the version that a server must run between two others, such as "v1.37" or "v1.36.2+k3s1", and
// what the direct upgrade would skip. Both are "" if it may upgrade directly, or if a version is unknown.
func Intermediate(from, to Version) (via, skipped string) {
	if from.Before(to) && to.Minor > from.Minor+1 {
		return fmt.Sprintf("v1.%d", from.Minor+1), "a minor version of Kubernetes"
	}
	for _, step := range etcdSteps {
		if step.skippedBy(from, to) {
			return step.via, fmt.Sprintf("etcd %s, which etcd %s requires", step.requires, step.version)
		}
	}
	return "", ""
}

// Skips reports whether a server must run an [Intermediate] version.
func Skips(from, to Version) bool {
	via, _ := Intermediate(from, to)
	return via != ""
}
