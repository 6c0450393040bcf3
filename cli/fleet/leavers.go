package fleet

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/api"
)

// findLeavers looks for the users who have left the files among those of the sites, and among the recipients of the
// tokens, which covers the admins of offline sites.
//
// An old checkout lacks the users who were added since. But a site's claim to be newer counts only for that site, or a
// stolen master could keep a user's access everywhere.
func (p *Plan) findLeavers(ctx context.Context) (err error) {
	mayBeOld := slices.ContainsFunc(p.all, p.isAhead)
	var named, recipients []api.User
	for _, s := range p.Sites {
		if len(s.desired.Users) == 0 || p.isAhead(s) { // a site keeps its users if p2p.users is omitted
			continue
		}
		for _, u := range s.users {
			isByHand := s.current.IsHandApplied() || u.AddedBy != ""
			if lower, isLower := demotionOf(u, s.desired); isLower && !isByHand {
				s.demoted = append(s.demoted, lower)
			}
			if !s.desired.HasUser(u.ID) && p.isFromFiles(ctx, s, u, mayBeOld) {
				s.unlisted = append(s.unlisted, u.ID)
				named = append(named, u)
			}
		}
		record, _ := p.Directory.readToken(s.Name) // Apply replaces a record that cannot be read
		for _, key := range record.To {
			if !mayBeOld && !s.desired.HasUser(key) {
				recipients = append(recipients, api.User{ID: key})
			}
		}
	}
	if candidates := slices.Concat(named, recipients); len(candidates) > 0 {
		p.Leavers, err = p.Directory.Deniable(candidates, "")
	}
	return err
}

// demotionOf returns a user's entry in the files, if it has a lower role and there is no other.
func demotionOf(u api.User, desired Desired) (api.User, bool) {
	entries := slices.DeleteFunc(slices.Clone(desired.Users), func(listed api.User) bool { return listed.ID != u.ID })
	if len(entries) != 1 {
		return api.User{}, false
	}
	return entries[0], !entries[0].Role.Includes(u.Role)
}

// losesAccess reports whether a site has users to remove or to demote.
func (p *Plan) losesAccess(s *SitePlan) bool { return len(p.formerUsers(s))+len(s.demoted) > 0 }

// isFromFiles reports whether a site got a user from an earlier state of this checkout: not by hand, and not from a
// newer one. In doubt, Git decides.
func (p *Plan) isFromFiles(ctx context.Context, s *SitePlan, u api.User, mayBeOld bool) bool {
	source := s.current.Fleet.Source
	isByHand := s.current.IsHandApplied() || u.AddedBy != "" || source.IsUncommitted
	if isByHand || (mayBeOld && p.Checkout.hasGit) {
		before, _ := p.past.storedAt(ctx, source.Commit, s.desired.Site)
		return before.HasUser(u.ID)
	}
	return !mayBeOld || source.Digest != "" // an installation file may be of any age
}

// formerUsers returns the site's users who have left its files, or whose keys are denied or are about to be. A site that
// is ahead loses the new leavers too, because an admin who is leaving can make it so. It keeps a user who was restored,
// by hand or by a later deny list. If it lies, the relays still deny the key.
func (p *Plan) formerUsers(s *SitePlan) []api.User {
	return slices.DeleteFunc(slices.Clone(s.users), func(u api.User) bool {
		if p.isNewer(s) && u.AddedBy != "" {
			return true
		}
		isLeaver := slices.ContainsFunc(p.Leavers, func(l api.User) bool { return l.ID == u.ID })
		isUnlisted := slices.Contains(s.unlisted, u.ID) && s.comparison.refusal == nil
		isDenied := p.Directory.IsDenied(u.ID) && !p.isNewer(s)
		return !isLeaver && !isUnlisted && !isDenied
	})
}

// removeFormerUsers also demotes users. It changes nothing else, so it waits for no ring and no window.
func (a *applier) removeFormerUsers(ctx context.Context) {
	sites := filter(a.Sites, a.losesAccess)
	a.ask(ctx, sites, func(ctx context.Context, client *api.Client, s *SitePlan) error {
		for _, u := range a.formerUsers(s) {
			if _, err := call(ctx, client, api.RemoveUser, u.ID); err != nil {
				a.Progress("%s: cannot remove %s: %s", s.Name, Shorten(u.Name), Shorten(err.Error()))
			} else {
				a.Progress("%s: removed %s.", s.Name, Shorten(u.Name))
			}
		}
		for _, u := range s.demoted {
			req := api.UserRequest{ID: u.ID, Name: u.Name, Role: u.Role, IsDemotion: true}
			if _, err := call(ctx, client, api.AddUser, req); err != nil {
				a.Progress("%s: cannot demote %s: %s", s.Name, u.Name, Shorten(err.Error()))
			} else {
				a.Progress("%s: %s now has the role %s.", s.Name, u.Name, u.Role)
			}
		}
		s.demoted = nil // after a failure, the site still differs from its files
		if err := s.read(ctx, client); err != nil || !s.isCompared() {
			return err
		}
		return s.compare(ctx, client, a.Now) // a removal edits the site's text
	})
}
