package fleet

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// commitID matches what a site may name as its commit. Git would interpret other texts.
var commitID = regexp.MustCompile(`^[0-9a-f]{40,64}$`)

// CompareDigests compares each site with the digest of its stored files. desired is from [Directory.Stored].
//
// The directory chooses the machines, so they get only a viewer's requests, which have no content. The changes come
// from Git: they are those since the commit that the site names.
func (d *Directory) CompareDigests(ctx context.Context, sites Dialer, desired []Desired) ([]SiteDiff, error) {
	type answer struct {
		Desired
		current api.Configuration
		users   []api.User
		err     error
	}
	var answers []*answer
	for _, s := range desired {
		answers = append(answers, &answer{Desired: s})
	}
	ForEach(ctx, answers, func(a *answer) {
		client, hangUp := sites.Dial(a.Site.Name)
		defer hangUp()
		if a.current, a.err = getConfig(ctx, client); a.err == nil {
			var access api.Access
			access, a.err = call(ctx, client, api.GetUsers, nil)
			a.users = access.Users
		}
	})
	var all []SiteDiff
	past := history{d, map[string]*Directory{}}
	for _, a := range answers {
		s := SiteDiff{Name: a.Site.Name, Status: StatusUnreached, Drift: shortenAll(a.current.Drift)}
		switch {
		case !hasSiteFile(a.Site):
			s.Reason = reasonNotAdded
		case a.err != nil:
			s.Reason = Shorten(a.err.Error())
		default:
			s.Status, s.Reason = compareDigest(a.current, a.Digest)
		}
		if missing := notInEffect(a.current, a.Desired, a.users); s.Status == StatusDone && missing != "" {
			s.Status = StatusPartial
			s.Reason = Shorten(missing)
		}
		if before, isKnown := past.sourceOf(ctx, a.current.Source(), a.Desired); isKnown {
			s.Changes = Diff(before, a.Desired)
		}
		all = append(all, s)
	}
	return all, ctx.Err()
}

// getConfig returns the status of a site's configuration, with only the overrides that the directory can revert.
func getConfig(ctx context.Context, client *api.Client) (api.Configuration, error) {
	c, err := call(ctx, client, api.GetConfig, nil)
	c.Overrides = slices.DeleteFunc(c.Overrides, func(o roles.Override) bool { return o.IsRemoval })
	return c, err
}

func compareDigest(c api.Configuration, digest string) (_ Status, reason string) {
	switch {
	case len(c.Overrides) > 0:
		return StatusDiffers, Shorten(fmt.Sprintf("It has an override of %s.", c.Overrides[len(c.Overrides)-1]))
	case c.Source().Digest == digest:
	case c.Revision == nil:
		return StatusDiffers, "It has only its installation file."
	case c.Source().Digest == "":
		return StatusDiffers, Shorten("It has " + api.DescribeRevision(*c.Revision) + ", which is not from the directory.")
	default:
		return StatusDiffers, Shorten("It has " + api.DescribeRevision(*c.Revision) + ", from other files.")
	}
	reason = Shorten(withoutRemedies(c.Conditions))
	switch c.State {
	case api.ConfigurationDone, api.ConfigurationNone:
		return StatusDone, reason
	case api.ConfigurationHalted:
		return StatusFailed, reason
	case api.ConfigurationDeferred:
		return StatusDeferred, reason
	}
	return StatusProgressing, reason
}

// history reads each commit of a directory once.
type history struct {
	current *Directory
	commits map[string]*Directory // nil if the clone lacks it
}

// sourceOf returns exactly the stored files that a site's configuration came from, and false if the clone lacks them.
func (h history) sourceOf(ctx context.Context, source roles.Source, desired Desired) (Desired, bool) {
	if source.Digest == desired.Digest {
		return desired, true
	}
	before, isKnown := h.storedAt(ctx, source.Commit, desired.Site)
	if !isKnown || before.Digest != source.Digest {
		return Desired{}, false
	}
	return before, true
}

// storedAt returns a site's files in a commit that a site has named, and false if the clone lacks them.
func (h history) storedAt(ctx context.Context, commit string, site api.Site) (Desired, bool) {
	old, isRead := h.commits[commit]
	if !isRead && commitID.MatchString(commit) {
		old, _ = h.current.At(ctx, commit)
		h.commits[commit] = old
	}
	if old == nil {
		return Desired{}, false
	}
	before, err := old.stored(site)
	return before, err == nil
}

// IsSettled reports whether the site has its files in effect, and nothing else.
func (s SiteDiff) IsSettled() bool { return s.Status == StatusDone && len(s.Drift) == 0 }

// WriteComparison writes the result of [Directory.CompareDigests].
func WriteComparison(w io.Writer, diffs []SiteDiff) error {
	var out strings.Builder // which does not fail
	_ = WriteChanges(&out, diffs)
	if shown := slices.DeleteFunc(slices.Clone(diffs), SiteDiff.IsSettled); len(shown) > 0 {
		_ = api.WriteTable(&out, []string{"SITE", "STATUS", "REASON"}, shown, func(s SiteDiff) []string {
			if len(s.Drift) > 0 {
				s.Reason = withDrift(s.Reason, s.Drift)
			}
			return []string{s.Name, string(s.Status), strings.TrimSpace(s.Reason)}
		})
		out.WriteString("\n")
	}
	counts := map[Status]int{}
	for _, s := range diffs {
		counts[s.Status]++
	}
	fmt.Fprintf(&out, "Sites: %d in total", len(diffs))
	for _, status := range Statuses {
		if counts[status] > 0 {
			fmt.Fprintf(&out, ", %d %s", counts[status], status)
		}
	}
	_, err := fmt.Fprintln(w, out.String()+".")
	return err
}

// ExitCodeOf returns the exit code for a comparison, which is 0 only if every site is settled.
func ExitCodeOf(diffs []SiteDiff) int {
	switch {
	case slices.ContainsFunc(diffs, func(s SiteDiff) bool { return s.Status == StatusFailed }):
		return api.ExitFailed
	case slices.ContainsFunc(diffs, func(s SiteDiff) bool { return !s.IsSettled() }):
		return api.ExitTimeout
	}
	return api.ExitOK
}
