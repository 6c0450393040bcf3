package release

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
)

// release is a K3s version such as "v1.33.7+k3s3": the Kubernetes minor and patch version, and the K3s build number.
type release struct{ minor, patch, build int }

var versionPattern = regexp.MustCompile(`^v1\.(\d+)\.(\d+)[^+]*(?:\+k3s(\d+))?`)

func parseRelease(text string) (release, bool) {
	found := versionPattern.FindStringSubmatch(text)
	if found == nil {
		return release{}, false
	}
	var numbers [3]int
	for i, digits := range found[1:] {
		numbers[i], _ = strconv.Atoi(digits) // 0 if absent
	}
	return release{numbers[0], numbers[1], numbers[2]}, true
}

// Minor returns the Kubernetes minor version of a K3s version, such as 34 for v1.34.2+k3s1, or 0 if it cannot be
// parsed.
func Minor(version string) int {
	r, _ := parseRelease(version)
	return r.minor
}

func (r release) before(other release) bool {
	return cmp.Or(cmp.Compare(r.minor, other.minor), cmp.Compare(r.patch, other.patch),
		cmp.Compare(r.build, other.build)) < 0
}

// IsOlder reports whether version is older than than. It returns false if either cannot be parsed.
func IsOlder(version, than string) bool {
	a, known := parseRelease(version)
	b, also := parseRelease(than)
	return known && also && a.before(b)
}

// etcdStep is an upgrade to a new minor version of etcd, which requires a recent patch release of the previous one.
type etcdStep struct {
	version  string          // the new minor version of etcd
	first    release         // the first K3s with that version
	requires string          // the oldest etcd that may be upgraded to it
	ready    map[int]release // by Kubernetes minor version, the first K3s with the required etcd
	via      string          // the K3s release to recommend as the intermediate step
}

// etcdSteps follows etcd's upgrade guides and the component tables in docs.k3s.io/release-notes.
var etcdSteps = []etcdStep{
	// An older etcd may keep removed members on disk. 3.6 counts them, and loses quorum
	// (etcd.io/blog/2025/zombie_members_upgrade, k3s#13493, k3s#13494). v1.33.13 is known to have 3.6 (k3s#14183).
	// v1.33.11 and v1.33.12 are unverified, and are assumed to have it.
	{
		version: "3.6", first: release{33, 11, 0},
		requires: "3.5.26", ready: map[int]release{32: {32, 12, 0}, 33: {33, 7, 3}}, via: "v1.33.7+k3s3",
	},
	// etcd.io/docs/v3.7/upgrades/upgrade_3_7. v1.36.0 and v1.36.1 have etcd 3.6.7, v1.36.2 has 3.6.12.
	{
		version: "3.7", first: release{37, 0, 0},
		requires: "3.6.11", ready: map[int]release{36: {36, 2, 0}}, via: "v1.36.2+k3s1",
	},
}

// skippedBy reports whether an upgrade between two K3s releases would reach this etcd version without first running
// the version that it requires.
func (s etcdStep) skippedBy(from, to release) bool {
	takesStep := from.before(s.first) && !to.before(s.first)
	ready, found := s.ready[from.minor]
	return takesStep && (!found || from.before(ready))
}

// CheckVersionSkew returns an error if another version of K3s has to run between these two.
func CheckVersionSkew(from, to string) error {
	a, knownFrom := parseRelease(from)
	b, knownTo := parseRelease(to)
	if !knownFrom || !knownTo {
		return nil
	}
	if b.minor > a.minor+1 {
		return fmt.Errorf("K3s %s to %s skips a minor version of Kubernetes: upgrade all nodes to K3s v1.%d first",
			from, to, a.minor+1)
	}
	for _, step := range etcdSteps {
		if step.skippedBy(a, b) {
			return fmt.Errorf("K3s %s to %s upgrades etcd to %s, which requires etcd %s: "+
				"if there are several masters, upgrade all of them to K3s %s first",
				from, to, step.version, step.requires, step.via)
		}
	}
	return nil
}
