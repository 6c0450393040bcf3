package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/mod/semver"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/roles/rollout"
)

// Interruption is a part of a change that can interrupt the site's application.
type Interruption struct {
	Kind rollout.InterruptionKind `json:"kind"`
	// Nodes are the names of the nodes that restart. Version is that of the OS image or the application, or
	// the reference of a release that is not resolved.
	Nodes   []string `json:"nodes,omitempty"`
	Version string   `json:"version,omitempty"`
	// Running is the version that it replaces, if any.
	Running string `json:"running,omitempty"`
	// K3s is the version in the OS image, and RunningK3s that of the nodes. The former is unknown until the site has
	// downloaded the image.
	K3s        skew.Version `json:"k3s,omitzero"`
	RunningK3s skew.Version `json:"running_k3s,omitzero"`
	// Notes are those of `muster image check` about the OS image, once the site has downloaded it.
	Notes []string `json:"notes,omitempty"`
	// Deferral is what it waits for, or would wait for if it were not Released by --now.
	Deferral condition.Report `json:"deferral,omitzero"`
	Released bool             `json:"released,omitempty"`
}

// Interruptions are all that a site has ahead of it, including those of earlier changes.
type Interruptions []Interruption

// PreviewInterruptions returns the result of [rollout.Input.Preview], grouped by kind.
func PreviewInterruptions(in rollout.Input, release rollout.Image) (all Interruptions) {
	for _, next := range in.Preview(release) {
		i := slices.IndexFunc(all, func(group Interruption) bool {
			isSameChange := group.Kind == next.Kind && group.Version == next.Version && group.Running == next.Running
			return isSameChange && group.Deferral.Kind() == next.Deferral.Kind()
		})
		if i < 0 {
			i = len(all)
			all = append(all, Interruption{
				Kind: next.Kind, Version: next.Version, Deferral: next.Deferral.Report(in.Name),
				Running: next.Running, K3s: next.K3s, RunningK3s: next.RunningK3s, Notes: next.Notes,
				Released: in.State.Urgent && !next.Deferral.IsZero(),
			})
		}
		if next.Kind == rollout.InterruptionRelease {
			all[i].Version = in.Release
			all[i].Running = cmp.Or(in.State.Application.Version(), runningVersions(in))
		}
		if next.Node != "" {
			all[i].Nodes = append(all[i].Nodes, in.Name(next.Node))
		}
	}
	return all
}

// runningVersions names the versions of the nodes' OS images.
func runningVersions(in rollout.Input) string {
	var all []string
	for _, m := range in.Machines {
		if version := m.Running.Version; version != "" && !slices.Contains(all, version) {
			all = append(all, version)
		}
	}
	return joinNamesTruncated(all)
}

// String returns a form like "the reboot of n1 and n2 from v8 into v9".
func (i Interruption) String() string {
	if i.isDowngrade() {
		return i.action() + " (a downgrade)"
	}
	return i.action()
}

// isDowngrade reports whether both versions are numbers such as v2 or 1.4.0, and the new one is lower. It ignores
// suffixes, because those of `git describe` do not sort as pre-releases do.
func (i Interruption) isDowngrade() bool {
	number := func(version string) string {
		version, _, _ = strings.Cut(version, "-")
		return "v" + strings.TrimPrefix(version, "v")
	}
	next := number(i.Version)
	return semver.IsValid(next) && semver.Compare(next, number(i.Running)) < 0
}

func (i Interruption) action() string {
	switch nodes := joinNamesTruncated(i.Nodes); i.Kind {
	case rollout.InterruptionPolicy:
		return "the change of the masters or the virtual IP, for which K3s restarts"
	case rollout.InterruptionK3s:
		return "the restart of K3s on " + nodes
	case rollout.InterruptionManifests:
		return "the change of K3s's manifests on " + nodes + ", which may restart pods"
	case rollout.InterruptionRejoin:
		return "the change of the name or role of " + nodes + ", for which each is drained and rejoins the cluster"
	case rollout.InterruptionReboot:
		return "the reboot of " + nodes
	case rollout.InterruptionUpgrade:
		return "the reboot of " + nodes + imageClause("from", i.Running, i.RunningK3s) + imageClause("into", i.Version, i.K3s)
	case rollout.InterruptionApplication:
		version := i.Version
		if i.Running != "" && i.Running != i.Version {
			version += " (replacing " + i.Running + ")"
		}
		return "the trial of application " + version + " with its values, which restarts the pods that change"
	}
	return "the change of the release" + imageClause("from", i.Running, i.RunningK3s) + imageClause("to", i.Version, i.K3s) +
		", which is not resolved yet, and may reboot every node"
}

// imageClause returns a form like " into v9 (K3s v1.36.2+k3s1)", without the parts that are unknown.
func imageClause(preposition, version string, k3s skew.Version) string {
	switch {
	case version == "":
		return ""
	case k3s.IsZero():
		return " " + preposition + " " + version
	}
	return fmt.Sprintf(" %s %s (K3s %s)", preposition, version, k3s)
}

// Deferral returns what any of the interruptions waits for, or the zero value.
func (all Interruptions) Deferral() condition.Report {
	for _, i := range all {
		if !i.Deferral.IsZero() && !i.Released {
			return i.Deferral
		}
	}
	return condition.Report{}
}

// Describe returns a line for each interruption, which says when it begins, followed by its notes.
func (all Interruptions) Describe() (lines []string) {
	for _, i := range all {
		when := "deferred"
		if i.Released {
			when = "released by --now"
		} else if i.Deferral.IsZero() {
			when = "starts now"
		}
		lines = append(lines, when+": "+i.String())
		for _, note := range i.Notes {
			lines = append(lines, "note: "+note)
		}
	}
	if deferral := all.Deferral(); !deferral.IsZero() {
		lines = append(lines, deferral.Text()+" --now releases everything that is deferred.")
	}
	return lines
}
