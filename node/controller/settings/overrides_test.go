package settings

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/roles"
)

// file has the entries of a site's file. ben is that user's role, "unlisted", or "" if p2p.users is omitted.
type file struct{ release, follow, value, ben string }

func (f file) config() *config.Config {
	c := new(config.Config)
	c.Upgrade.Release, c.Upgrade.Follow = f.release, f.follow
	if f.value != "" {
		c.Applications.Values = config.ChartValues{"till": config.Secret(f.value)}
	}
	if f.ben != "" {
		c.P2P.Users = config.RemoteUsers{{Name: "anna", Role: "admin", Key: "A"}}
	}
	if f.listsBen() {
		c.P2P.Users = append(c.P2P.Users, config.RemoteUser{Name: "ben", Role: f.ben, Key: "B"})
	}
	return c
}

func (f file) listsBen() bool { return f.ben != "" && f.ben != "unlisted" }

var (
	release = roles.Override{Key: roles.OverrideRelease}
	values  = roles.Override{Key: roles.OverrideValues}
	added   = roles.Override{Key: roles.OverrideUser, User: "B"}
	removed = roles.Override{Key: roles.OverrideUser, User: "B", IsRemoval: true}
)

// outlasts reports whether an override remains at a site whose release is v2.
func outlasts(o roles.Override, before, after file, isFromFleet bool) bool {
	change := FileChange{Before: before.config(), After: after.config(), IsFromFleet: isFromFleet}
	return len(change.Remaining([]roles.Override{o}, "v2")) == 1
}

func TestRemaining_KeepsOverrideUntilItsEntryChanges(t *testing.T) {
	for name, c := range map[string]struct {
		override      roles.Override
		before, after file
		stays         bool
	}{
		"release, never in the file": {release, file{}, file{value: "a"}, true},
		"release, same line":         {release, file{release: "v1"}, file{release: "v1", ben: "admin"}, true},
		"release, line deleted":      {release, file{release: "v1"}, file{}, true},
		"release, line added":        {release, file{}, file{release: "v1"}, false},
		"release, line changed":      {release, file{release: "v1"}, file{release: "v3"}, false},
		"release, recorded":          {release, file{release: "v1"}, file{release: "v2"}, false},
		"release, delegated":         {release, file{}, file{follow: "os:stable"}, false},
		"values, same":               {values, file{value: "a"}, file{value: "a", ben: "admin"}, true},
		"values, changed":            {values, file{value: "a"}, file{value: "b"}, false},
		"values, deleted":            {values, file{value: "a"}, file{}, false},
		"values, release recorded":   {values, file{release: "v3", value: "a"}, file{release: "v2", value: "a"}, true},
		"values, next release":       {values, file{release: "v3", value: "a"}, file{release: "v4", value: "a"}, false},
		"user, never in the file":    {added, file{ben: "unlisted"}, file{ben: "unlisted", release: "v3"}, true},
		"user, list added":           {added, file{}, file{ben: "unlisted"}, true},
		"user, list omitted":         {added, file{ben: "viewer"}, file{}, true},
		"user, same entry":           {added, file{ben: "viewer"}, file{ben: "viewer"}, true},
		"user, entry added":          {added, file{ben: "unlisted"}, file{ben: "viewer"}, false},
		"user, role changed":         {added, file{ben: "viewer"}, file{ben: "admin"}, false},
		"user, entry deleted":        {added, file{ben: "viewer"}, file{ben: "unlisted"}, false},
		"removal, role changed":      {removed, file{ben: "viewer"}, file{ben: "admin"}, true},
		"removal, recorded":          {removed, file{ben: "viewer"}, file{ben: "unlisted"}, false},
	} {
		require.Equal(t, c.stays, outlasts(c.override, c.before, c.after, false), name)
	}
}

func TestRemaining_HasProperties(t *testing.T) {
	files := rapid.Custom(func(t *rapid.T) (f file) {
		f.release = rapid.SampledFrom([]string{"", "v1", "v2", "v3"}).Draw(t, "release")
		if f.release == "" {
			f.follow = rapid.SampledFrom([]string{"", "os:stable"}).Draw(t, "follow")
		}
		f.value = rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "value")
		f.ben = rapid.SampledFrom([]string{"", "unlisted", "viewer", "admin"}).Draw(t, "ben")
		return f
	})
	rapid.Check(t, func(t *rapid.T) {
		before, after := files.Draw(t, "before"), files.Draw(t, "after")
		for _, o := range []roles.Override{release, values, added} {
			require.True(t, outlasts(o, before, before, false), fmt.Sprint("the same file reverts ", o))
			require.False(t, outlasts(o, before, after, true), fmt.Sprint("a fleet's directory loses to ", o))
		}
		isFromFleet := rapid.Bool().Draw(t, "fleet")
		require.Equal(t, after.listsBen(), outlasts(removed, before, after, isFromFleet), "no file reverts a removal")
		for o, hasChanged := range map[roles.Override]bool{
			release: after.release != "" && after.release != before.release,
			values:  after.value != before.value,
			added:   after.listsBen() && after.ben != before.ben,
		} {
			require.False(t, hasChanged && outlasts(o, before, after, false), fmt.Sprint("a changed entry loses to ", o))
		}
	})
}
