package fleet

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
)

// confirmedPinsFile, in [client.Config.Dir], lists the machines that a confirmed plan has named, by site. Neither Git
// nor a site can say which pins are new, because the author of a pin controls both.
const confirmedPinsFile = "confirmed-pins.json"

func (p *Plan) confirmedPinsPath() string {
	return filepath.Join(p.Directory.config.Dir, confirmedPinsFile)
}

// previewTexts compares the sites' texts with their stored files; see [Desired.preview].
func (p *Plan) previewTexts(ctx context.Context, plans []*SitePlan) {
	for _, s := range plans {
		s.source, _ = p.past.sourceOf(ctx, s.current.Source(), s.desired)
	}
	p.compareTexts(ctx, plans)
	if durable.ReadJSON(p.confirmedPinsPath(), &p.confirmedPins) != nil || p.confirmedPins == nil { // every pin is new
		p.confirmedPins = map[string][]string{}
	}
	for _, s := range filter(p.Sites, (*SitePlan).awaitsSecrets) {
		var pins []string
		for _, m := range s.desired.Site.Members { // any of them may become a master
			pins = append(pins, m.ID)
			if !slices.Contains(p.confirmedPins[s.Name], m.ID) {
				s.NewPins = append(s.NewPins, quoteUnless(plainValue, m.ID+"/"+m.Hostname))
			}
		}
		p.confirmedPins[s.Name] = pins
	}
}

func (p *Plan) compareTexts(ctx context.Context, plans []*SitePlan) {
	p.ask(ctx, plans, func(ctx context.Context, c *api.Client, s *SitePlan) error { return s.compare(ctx, c, p.Now) })
}

// decrypt renders the selected sites' files, and repeats the comparisons that lacked their secrets.
func (p *Plan) decrypt(ctx context.Context) error {
	inexact := filter(p.Sites, (*SitePlan).awaitsSecrets)
	plans := filter(p.Sites, (*SitePlan).isAcceptable)
	var sites []api.Site
	for _, s := range plans {
		sites = append(sites, s.desired.Site)
	}
	rendered, err := p.Directory.Render(ctx, sites...)
	if err != nil {
		return err
	}
	for i, s := range plans {
		s.desired = rendered[i]
	}
	_ = durable.WriteJSON(p.confirmedPinsPath(), p.confirmedPins) // otherwise the next run names them again
	p.compareTexts(ctx, filter(inexact, (*SitePlan).isCompared))
	return nil
}

// NeedsConfirmation reports whether the run may change something, or encrypt a secret to the admins in the files.
func (p *Plan) NeedsConfirmation() bool { return p.HasChanges() || len(p.recipients()) > 0 }

// recipients returns the keys to which the run may encrypt a record, by its site or its relay's file. It cannot tell which
// of them are new, because a branch can forge the recipients that a record lists.
func (p *Plan) recipients() map[string][]string {
	d := p.Directory
	all := map[string][]string{}
	lacksRecoveryKeys := func(s *SitePlan) bool { return d.lacksRecoveryKeys(s.desired) }
	for _, s := range append(p.UnrecordedTokens(), filter(p.Sites, lacksRecoveryKeys)...) {
		all[s.Name] = s.desired.Admins()
	}
	for _, name := range d.relayNames() {
		r, _ := d.readRelay(name) // sending the roster reports errors
		if admins, _ := d.relayAdmins(r.To); !slices.Equal(r.To, admins) {
			all[relayFile(name)] = admins
		}
	}
	return all
}
