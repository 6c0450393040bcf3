package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/muster-edge/muster/api"
)

// users returns the file's p2p.users, as far as it can be parsed.
func (f *sourceFile) users() []api.User {
	root, _ := f.stored()
	return parseUsers(root.Get("p2p").Get("users"))
}

// Users returns the entries of p2p.users in all files, including those with a denied key.
func (d *Directory) Users() (all []api.User) {
	for _, name := range slices.Sorted(maps.Keys(d.sources)) {
		all = append(all, d.sources[name].users()...)
	}
	return all
}

// FormerUsers returns the entries that p2p.users had in any commit of the current branch, and whose keys no file lists
// now, the latest first. Without Git there are none. Two commits with an empty sum can add any key to them, so deny
// only those that an admin names.
func (d *Directory) FormerUsers(ctx context.Context) (all []api.User, _ error) {
	dir := d.config.SitesDir()
	_, prefix, err := findRepository(dir)
	if errors.Is(err, errNoRepository) || !d.HasBase() {
		return nil, nil
	}
	// The commits inside a merged branch do not count, because its reviewer may have seen only their sum. -G selects the
	// versions of a file that add or remove a line with a key. Each is ":MODE MODE OLD NEW STATUS\0PATH\0".
	out, err := git(ctx, dir, nil, "log", "--first-parent", "-m", "--root", "-G12D3Koo", "--diff-filter=AM", "--raw", "-z",
		"--format=", "--no-abbrev", "--no-renames", "--no-textconv", "--no-show-signature", "--text", "--ignore-missing",
		"HEAD", "--", prefix+baseFile, prefix+baseName+sopsSuffix, prefix+labelsDir, prefix+sitesDir)
	if err != nil {
		return nil, fmt.Errorf("find the former users: %w", err)
	}
	for _, match := range changedSource.FindAllStringSubmatch(string(out), -1) {
		text, err := git(ctx, dir, nil, "cat-file", "blob", match[1])
		if err != nil {
			return nil, fmt.Errorf("find the former users: %w", err)
		}
		all = append(all, (&sourceFile{text: text}).users()...)
	}
	listed := d.Users()
	return slices.DeleteFunc(all, func(u api.User) bool { return hasUser(listed, u.ID) }), nil
}

// changedSource captures the new object of a regular YAML file that is not hidden, in the output of `git log --raw -z`.
var changedSource = regexp.MustCompile(`:\d+ 100\d+ \w+ (\w+) \w\x00(?:[^\x00]*/)?[^./\x00][^/\x00]*\.yaml\x00`)

// withdrawals returns the site's users who lose access, each with the role that remains, or with none. It depends on the
// site's answers, so it must affect no other site.
func (p *Plan) withdrawals(s *SitePlan) (all []api.User) {
	hasOtherSource := p.isAhead(s) || s.current.IsHandApplied() || s.current.Fleet.Source.IsUncommitted
	// A site keeps its users if p2p.users is omitted.
	followsFiles := !hasOtherSource && len(s.desired.Users) > 0
	for _, u := range s.users {
		entries := slices.DeleteFunc(slices.Clone(s.desired.Users), func(listed api.User) bool { return listed.ID != u.ID })
		isFromFiles := followsFiles && u.AddedBy == ""
		isUnlisted := isFromFiles && len(entries) == 0 && s.comparison.refusal == nil
		switch {
		case p.Directory.IsDenied(u.ID), isUnlisted:
			all = append(all, api.User{ID: u.ID, Name: shorten(u.Name, maxWordLength)})
		case isFromFiles && len(entries) == 1 && !entries[0].Role.Includes(u.Role):
			all = append(all, entries[0])
		}
	}
	return all
}

func (p *Plan) losesAccess(s *SitePlan) bool { return len(p.withdrawals(s)) > 0 }

func describeWithdrawal(u api.User) string {
	if u.Role == "" {
		return u.Name + " is removed"
	}
	return u.Name + " is demoted to " + string(u.Role)
}

// withdrawAccess removes and demotes users. It changes nothing else, so it waits for no ring and no window.
func (a *applier) withdrawAccess(ctx context.Context) {
	a.ask(ctx, filter(a.Sites, a.losesAccess), func(ctx context.Context, client *api.Client, s *SitePlan) (err error) {
		ctx, cancel := context.WithTimeout(ctx, 2*callTimeout) // the site chooses the number of calls
		defer cancel()
		for _, u := range a.withdrawals(s) {
			if u.Role == "" {
				_, err = call(ctx, client, api.RemoveUser, u.ID)
			} else {
				_, err = call(ctx, client, api.AddUser, api.UserRequest{ID: u.ID, Name: u.Name, Role: u.Role, IsDemotion: true})
			}
			if err != nil {
				a.Progress("%s: %s still has access: %s", s.Name, u.Name, Shorten(err.Error()))
			} else {
				a.Progress("%s: %s.", s.Name, describeWithdrawal(u))
			}
		}
		if err := s.read(ctx, client); err != nil || !s.isCompared() {
			return err
		}
		return s.compare(ctx, client, a.Now) // a removal may have ended an override
	})
}
