package fleet

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

// maxSiteNames limits the sites that one message names. The structured output has all.
const maxSiteNames = 100

// JoinNames returns a list of sites for a message.
func JoinNames(names []string) string {
	if more := len(names) - maxSiteNames; more > 0 {
		return fmt.Sprintf("%s, and %d more", strings.Join(names[:maxSiteNames], ", "), more)
	}
	return strings.Join(names, ", ")
}

// Names returns [JoinNames] of the sites.
func Names(sites []*SitePlan) string {
	var names []string
	for _, s := range sites {
		names = append(names, s.Name)
	}
	return JoinNames(names)
}

// WriteDiffs writes each distinct change once, under the names of its sites.
func (p *Plan) WriteDiffs(w io.Writer) error {
	var changes preview
	for _, s := range p.Sites {
		changes.addChanges(s.Name, s.Changes)
		changes.addChanges(s.Name, diffSets(client.PinsDir, nil, s.NewPins, "new to this computer, and gets the site's secrets"))
		for _, note := range s.Notes {
			changes.add(s.Name, "    "+note)
		}
		for _, u := range p.withdrawals(s) {
			changes.add(s.Name, "    "+describeWithdrawal(u)+" at once, without rings")
		}
	}
	recipients := p.recipients()
	for _, name := range slices.Sorted(maps.Keys(recipients)) {
		changes.addChanges(name, diffSets("recipient", nil, recipients[name], "can decrypt the tokens and keys that this run records"))
	}
	_, err := io.WriteString(w, changes.String())
	return err
}

// WriteStatuses writes a row for each site that is not done or has drift, and the totals.
func (p *Plan) WriteStatuses(w io.Writer) error {
	isQuiet := func(s *SitePlan) bool { return s.Status == StatusDone && len(s.Drift) == 0 }
	shown := slices.DeleteFunc(slices.Clone(p.Sites), isQuiet)
	var out strings.Builder
	if len(shown) > 0 {
		_ = api.WriteTable(&out, []string{"SITE", "RING", "STATUS", "REASON"}, shown, func(s *SitePlan) []string {
			reason := s.Reason
			if len(s.Drift) > 0 {
				reason = withDrift(reason, s.Drift)
			}
			return []string{s.Name, s.Ring, string(s.Status), reason}
		}) // a strings.Builder does not fail
		out.WriteString("\n")
	}
	fmt.Fprintf(&out, "Sites: %d in total", len(p.Sites))
	for _, status := range Statuses {
		if n := len(p.With(status)); n > 0 {
			fmt.Fprintf(&out, ", %d %s", n, status)
		}
	}
	_, err := fmt.Fprintln(w, out.String()+".")
	return err
}

// withDrift adds a sentence to a reason, which may be empty or a phrase.
func withDrift(reason string, drift []string) string {
	if reason != "" {
		reason = strings.TrimSuffix(reason, ".") + ". "
	}
	return reason + "Drift: " + strings.Join(drift, "; ")
}
