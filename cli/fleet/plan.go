package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles/rollout"
)

// RingLabel is the label that orders the sites.
const RingLabel = "ring"

// Status is how far a site is from the directory.
type Status string

// The statuses of a site.
const (
	StatusInvalid     Status = "invalid"     // it refuses its configuration, so no site is changed
	StatusFailed      Status = "failed"      // it has rolled back, or has vanished during its change
	StatusWorse       Status = "worse"       // it has the configuration, and is less healthy than before
	StatusDiffers     Status = "differs"     // it does not have the configuration
	StatusProgressing Status = "progressing" // it is applying the configuration or the release
	StatusDeferred    Status = "deferred"    // it continues in its window, or after its pause
	StatusUnreached   Status = "unreached"   // it is offline, is not accepted, or could not be asked
	StatusOverridden  Status = "overridden"  // it has the configuration, but a rollout command has replaced the release
	StatusDone        Status = "done"
)

// Statuses lists all statuses, the most urgent first.
var Statuses = []Status{
	StatusInvalid, StatusFailed, StatusWorse, StatusDiffers, StatusProgressing, StatusDeferred, StatusUnreached,
	StatusOverridden, StatusDone,
}

// maxNotes limits the lines of a site's own preview.
const maxNotes = 100

// SitePlan is an element of the output of `muster sites diff -o json` and `muster sites apply -o json`.
type SitePlan struct {
	Name   string `json:"site"`
	Ring   string `json:"ring,omitempty"`
	Status Status `json:"status"`
	Reason string `json:"reason,omitempty"`
	// Changed is set if this run has given the site a new revision.
	Changed bool `json:"changed,omitempty"`
	Description
	// Drift is what lasts at the site and is not in its configuration.
	Drift []string `json:"drift,omitempty"`

	desired Desired
	current api.Configuration
	users   []api.User
	// isDue is set if the site is to get its text, and wasWatched once this run has waited for it.
	isDue, wasWatched bool
	// holdsRing is set if the site is worse than before, and a later ring waits for that reason.
	holdsRing bool
}

// Plan compares sites with the directory, and makes them match it. It keeps nothing between runs: what is left to do
// follows from what the sites report.
type Plan struct {
	Directory *Directory
	Dialer    Dialer
	// Now overrides the sites' windows and pauses. Retry repeats a revision that has failed at a site.
	Now, Retry bool

	// Sites are in the order of their rings.
	Sites []*SitePlan
	// Leavers are the users that no site's files list any more, and that the deny list lacks.
	Leavers []api.User
}

// Compare asks each site for a preview, and changes nothing. rows has the state of each desired site.
func (p *Plan) Compare(ctx context.Context, desired []Desired, rows []Row) error {
	var reachable, inConflict []*SitePlan
	for i, row := range rows {
		s := &SitePlan{
			Name: row.Name, Ring: row.Labels[RingLabel], desired: desired[i],
			Status: StatusUnreached, Reason: string(row.State) + ": " + row.Reason,
		}
		switch {
		case desired[i].Site.ID == "": // not accepted
		case row.State == StateConflict:
			inConflict = append(inConflict, s)
		case row.IsUp(), row.State == StateError: // after an error, the preview may still work
			reachable = append(reachable, s)
		}
		p.Sites = append(p.Sites, s)
	}
	slices.SortStableFunc(p.Sites, func(a, b *SitePlan) int { return compareRings(a.Ring, b.Ring) })
	ForEach(ctx, reachable, func(s *SitePlan) {
		client, hangUp := p.Dialer.Dial(s.Name)
		defer hangUp()
		if err := p.preview(ctx, client, s); err != nil {
			s.Status, s.Reason, s.isDue = StatusUnreached, Shorten(err.Error()), false
		}
	})
	// Anybody with a site's token can cause a conflict, such as an admin who is leaving. It must not prevent a removal,
	// which sends no secret.
	ForEach(ctx, inConflict, func(s *SitePlan) {
		client, hangUp := p.Dialer.Dial(s.Name)
		defer hangUp()
		_ = s.readUsers(ctx, client) // the site is unreached in any case
	})
	if err := ctx.Err(); err != nil {
		return err
	}
	return p.findLeavers()
}

// compareRings orders numbers by value, then other names alphabetically, and then the sites without a ring.
func compareRings(a, b string) int {
	rank := func(ring string) (class, number int) {
		if n, err := strconv.Atoi(ring); err == nil {
			return 0, n
		}
		if ring != "" {
			return 1, 0
		}
		return 2, 0
	}
	classA, numberA := rank(a)
	classB, numberB := rank(b)
	return cmp.Or(cmp.Compare(classA, classB), cmp.Compare(numberA, numberB), cmp.Compare(a, b))
}

func (p *Plan) preview(ctx context.Context, client *api.Client, s *SitePlan) (err error) {
	if s.current, err = call(ctx, client, api.GetConfig, nil); err != nil {
		return err
	}
	req := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: s.desired.Text, Now: p.Now, DryRun: true}
	preview, err := call(ctx, client, api.ChangeConfig, req)
	if isRejection(err) {
		s.Status, s.Reason = StatusInvalid, Shorten(err.Error())
		return nil
	} else if err != nil {
		return err
	}
	if err := s.readUsers(ctx, client); err != nil {
		return err
	}
	s.Drift = shortenAll(s.current.Drift)
	if !preview.Repeats {
		s.setDifferences(preview)
		text, err := call(ctx, client, api.GetConfigText, nil)
		s.Description = describe(text.Text, s.desired, preview)
		return err
	}
	summary, err := call(ctx, client, api.GetSummary, nil)
	s.setProgress(bounded(summary))
	isRetry := s.Status == StatusFailed && p.Retry
	s.isDue = isRetry || (s.Status == StatusDeferred && p.Now)
	return err
}

func (s *SitePlan) readUsers(ctx context.Context, client *api.Client) error {
	users, err := call(ctx, client, api.GetUsers, nil)
	if err == nil {
		s.users = users[:min(len(users), relay.MaxCallers)]
	}
	return err
}

func shortenAll(texts []string) (short []string) {
	for _, text := range texts[:min(len(texts), maxNotes)] {
		short = append(short, Shorten(text))
	}
	return short
}

func (s *SitePlan) setDifferences(preview api.ConfigurationPlan) {
	s.Status, s.Reason, s.isDue = StatusDiffers, Shorten(strings.Join(preview.Effects(), "; ")), true
}

// setProgress sets the status of a site that has the desired text.
func (s *SitePlan) setProgress(summary api.Summary) {
	c := s.current
	var regressions []string
	if c.Revision != nil {
		regressions = healthOf(summary).regressions(healthBefore(*c.Revision))
	}
	s.Reason = Shorten(c.Conditions.Paragraph())
	switch {
	case c.State == api.ConfigurationHalted:
		s.Status = StatusFailed
	case !c.IsFinished() && c.State != api.ConfigurationNone:
		s.Status = StatusProgressing
	case summary.Health.IsInterrupted(): // a check that had failed before now also lists the restarting node
		s.Status = StatusProgressing
		s.Reason = "A planned restart or a trial interrupts its checks."
	case len(regressions) > 0:
		s.Status = StatusWorse
		s.Reason = Shorten(fmt.Sprintf("These checks are worse than before its last change: %s. %s",
			strings.Join(regressions, ", "), summary.Conditions[:min(len(summary.Conditions), 1)].Paragraph()))
	case c.State == api.ConfigurationDeferred:
		s.Status = StatusDeferred
	case c.ReleaseState == rollout.ReleaseOverridden:
		s.Status = StatusOverridden
	default:
		s.Status = StatusDone
	}
}

// findLeavers looks for the users of an earlier p2p.users among those of the sites, and among the recipients of the
// tokens, which covers the admins of offline sites.
func (p *Plan) findLeavers() (err error) {
	var named, recipients []api.User
	for _, s := range p.Sites {
		if len(s.desired.Users) == 0 { // a site keeps its users if p2p.users is omitted
			continue
		}
		hasLeft := func(key string) bool { return !p.Directory.IsDenied(key) && !s.desired.HasUser(key) }
		for _, u := range s.users {
			if isFromFile := u.Expires.IsZero(); isFromFile && hasLeft(u.ID) {
				named = append(named, u)
			}
		}
		record, _ := p.Directory.readToken(s.Name) // Apply replaces a record that cannot be read
		for _, key := range record.To {
			if hasLeft(key) {
				recipients = append(recipients, api.User{ID: key})
			}
		}
	}
	if candidates := slices.Concat(named, recipients); len(candidates) > 0 {
		p.Leavers, err = p.Directory.Deniable(candidates, "")
	}
	return err
}

// formerUsers returns the site's users whose keys are denied, or are about to be.
func (p *Plan) formerUsers(s *SitePlan) []api.User {
	return slices.DeleteFunc(slices.Clone(s.users), func(u api.User) bool {
		return !p.Directory.IsDenied(u.ID) && !slices.ContainsFunc(p.Leavers, func(l api.User) bool { return l.ID == u.ID })
	})
}

// HasChanges reports whether [Plan.Apply] may change a site or the deny list.
func (p *Plan) HasChanges() bool {
	return len(p.Leavers) > 0 || slices.ContainsFunc(p.Sites, func(s *SitePlan) bool {
		return s.isDue || len(p.formerUsers(s)) > 0
	})
}

// UnrecordedTokens returns the sites whose current token the directory lacks, or has encrypted to other admins.
func (p *Plan) UnrecordedTokens() []*SitePlan {
	return slices.DeleteFunc(slices.Clone(p.Sites), func(s *SitePlan) bool {
		return len(s.desired.Admins()) == 0 || p.Directory.hasToken(s.desired)
	})
}

// With returns the sites that have one of the statuses.
func (p *Plan) With(statuses ...Status) []*SitePlan { return with(p.Sites, statuses...) }

func with(sites []*SitePlan, statuses ...Status) []*SitePlan {
	return slices.DeleteFunc(slices.Clone(sites), func(s *SitePlan) bool { return !slices.Contains(statuses, s.Status) })
}

// ExitCode is [api.ExitUsage] if a configuration is invalid, otherwise [api.ExitFailed] if a change has failed, and
// otherwise [api.ExitTimeout] while work remains. A site that has become worse since an earlier run is a failure only
// if it holds a ring, because the cause may be any fault in the months since.
func (p *Plan) ExitCode() int {
	isBlamed := func(s *SitePlan) bool { return s.wasWatched || s.holdsRing }
	switch {
	case len(p.With(StatusInvalid)) > 0:
		return api.ExitUsage
	case len(p.With(StatusFailed)) > 0, slices.ContainsFunc(p.With(StatusWorse), isBlamed):
		return api.ExitFailed
	case p.HasChanges(), len(p.With(StatusDiffers, StatusProgressing, StatusDeferred, StatusUnreached)) > 0:
		return api.ExitTimeout
	}
	return api.ExitOK
}
