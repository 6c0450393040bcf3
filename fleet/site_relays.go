package fleet

import (
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/witness"
)

// Commands consult only the relays in a site's file. What a site reports about its relays is never saved.

// RecordRelays adds the relays of a cloud-config that a site is about to get to its site file. The former ones stay,
// because the site may yet roll back.
func RecordRelays(cfg client.Config, name, text string) error {
	root, err := config.ParseOverlay("the configuration", []byte(text))
	if err != nil {
		return err
	}
	relays, err := parseRelays(root)
	if err != nil {
		return err
	}
	site, err := cfg.Site(name)
	if err != nil {
		return err
	}
	former := slices.DeleteFunc(site.Relays, func(spec string) bool { return slices.Contains(relays, spec) })
	site.Relays = slices.Concat(relays, former)
	return cfg.SaveSite(site)
}

// CheckRelays returns a usage error if the files replace all relays of an accepted site at once. Nobody could reach the
// site to tell it.
func CheckRelays(stored []Desired) error {
	for _, s := range stored {
		relays, _ := parseRelays(s.root) // the files are validated
		isKnown := func(spec string) bool { return hasRelayKey(s.Site.Relays, spec) }
		usesRelays := s.Site.ID != "" && len(s.Site.Relays) > 0 && len(relays) > 0
		if usesRelays && !slices.ContainsFunc(relays, isKnown) {
			return api.UsageError(fmt.Errorf("p2p.relays has none of the relays that %s uses. Add the new ones, apply, "+
				"and then remove the old ones", s.Site.Name))
		}
	}
	return nil
}

// hasRelayKey reports whether one of the specs is for the same relay as spec, at any address.
func hasRelayKey(specs []string, spec string) bool {
	key, _, _ := strings.Cut(spec, "@")
	return slices.ContainsFunc(specs, func(other string) bool { return strings.HasPrefix(other, key+"@") })
}

// PinRelays replaces the relays of each site file with the site's p2p.relays, if it has any, and reports whether a file
// has changed. It asks no site and no relay, so a relay that lies cannot prevent its own removal. A relay that stays
// keeps its former address as well, until the files are in effect.
func (d *Directory) PinRelays(stored []Desired, areInEffect bool) (changed bool, _ error) {
	for _, s := range stored {
		relays, _ := parseRelays(s.root) // the files are validated
		if len(relays) == 0 || !hasSiteFile(s.Site) {
			continue
		}
		site, err := d.config.Site(s.Site.Name) // another command may have revoked a node since
		if err != nil {
			return changed, err
		}
		for _, former := range site.Relays {
			if !areInEffect && hasRelayKey(relays, former) && !slices.Contains(relays, former) {
				relays = append(relays, former)
			}
		}
		if slices.Equal(relays, site.Relays) {
			continue
		}
		changed = true
		site.Relays = relays
		if err := d.config.SaveSite(site); err != nil {
			return changed, err
		}
		site.Labels = s.Site.Labels
		d.sites[site.Name] = site
	}
	return changed, nil
}

// dropFormerAddresses finishes a relay's move for the sites that are done.
func (a *applier) dropFormerAddresses() {
	for _, s := range a.With(StatusDone) {
		if changed, err := a.Directory.PinRelays([]Desired{s.desired}, true); err != nil {
			a.Progress("%s: cannot record its relays: %s", s.Name, Shorten(err.Error()))
		} else if changed {
			a.Progress("%s: removed a relay's former address from %s.", s.Name, client.SiteFile(s.Name))
		}
	}
}

// parseRelays returns p2p.relays in the form of [api.Site.Relays].
func parseRelays(root *tree.Node) (relays []string, _ error) {
	for _, line := range items(root.Get("p2p").Get("relays")) {
		spec, err := witness.ParseRelaySpec(line.Text)
		if err != nil {
			return nil, fmt.Errorf("p2p.relays: %w", err)
		}
		relays = append(relays, spec.String())
	}
	return relays, nil
}
