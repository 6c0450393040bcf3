package settings

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// FileChange is the replacement of the site's file. The two files may be equal.
type FileChange struct {
	Before, After *config.Config
	// IsFromFleet is set if After comes from a fleet's directory.
	IsFromFleet bool
}

// Remaining returns the overrides that outlast the change. release is the one that the site has.
//
// An override stays until its entry changes in the file. A fleet's directory ends every override that a file can revert.
func (f FileChange) Remaining(overrides []roles.Override, release string) []roles.Override {
	before, after := ConfiguredUsers(f.Before.P2P.Users), ConfiguredUsers(f.After.P2P.Users)
	return slices.DeleteFunc(slices.Clone(overrides), func(o roles.Override) bool {
		switch {
		case o.IsRemoval:
			_, isListed := after[o.User]
			return !isListed
		case f.IsFromFleet:
			return true
		case o.Key == roles.OverrideUser:
			return f.After.P2P.Users != nil && before[o.User] != after[o.User]
		case o.Key == roles.OverrideValues:
			// A command restores values for the release that it selects, so they are not meant for the next one.
			startsRelease := f.changesRelease() && f.After.Upgrade.Release != release
			return startsRelease || !maps.Equal(f.Before.Applications.Values, f.After.Applications.Values)
		}
		return f.changesRelease()
	})
}

// omitsRelease reports whether the new file leaves the release to the site. That is no change, because a site without a
// release does not upgrade its new machines. A fleet's directory has no such exception.
func (f FileChange) omitsRelease() bool {
	return f.After.Upgrade.Release == "" && f.After.Upgrade.Follow == "" && !f.IsFromFleet
}

func (f FileChange) changesRelease() bool {
	before, after := f.Before.Upgrade, f.After.Upgrade
	return !f.omitsRelease() && (before.Release != after.Release || before.Follow != after.Follow)
}

// Reference returns the release that names an image by its digest, or "" if the image is zero.
func Reference(image rollout.Image) string {
	scheme, _, _ := imageref.Split(image.Source)
	if image.Digest == "" || scheme == imageref.Site || config.IsRelease(image.Source) {
		return image.Source
	}
	return imageref.Site + ":" + image.Digest // the source is a path that only a command could open
}

// ReleaseOverride returns the override for a release, without its author and time. version may be "".
func ReleaseOverride(release, version string) roles.Override {
	o := roles.Override{Key: roles.OverrideRelease, Text: cmp.Or(version, release, "removed")}
	switch scheme, _, _ := imageref.Split(release); {
	case release == "":
		o.Advice = "To record that, delete the line."
	case scheme == imageref.Site:
		o.Advice = "Only the site has that image. To record it, push it to a registry, and set upgrade.release to its name."
	default:
		o.Advice = "To record that, set `upgrade.release: " + release + "`."
	}
	return o
}
