package fleet

import (
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/witness"
)

// Commands consult only the relays in a site's file. What a site reports about its relays is never saved.

// RecordRelays adds the relays of a cloud-config that a site is about to get to its site file. The former ones stay,
// because the site may yet roll back.
func RecordRelays(cfg remote.Config, name, text string) error {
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
		isKnown := func(spec string) bool {
			key, _, _ := strings.Cut(spec, "@") // a relay may get another address
			return slices.ContainsFunc(s.Site.Relays, func(pinned string) bool { return strings.HasPrefix(pinned, key) })
		}
		usesRelays := s.Site.ID != "" && len(s.Site.Relays) > 0 && len(relays) > 0
		if usesRelays && !slices.ContainsFunc(relays, isKnown) {
			return api.UsageError(fmt.Errorf("p2p.relays has none of the relays that %s uses. Add the new ones, apply, "+
				"and then remove the old ones", s.Site.Name))
		}
	}
	return nil
}

// PinRelays replaces the relays of each site file with the site's p2p.relays, if it has any, and reports whether a file
// has changed. It asks no site and no relay, so a relay that lies cannot prevent its own removal.
func (d *Directory) PinRelays(stored []Desired) (changed bool, _ error) {
	for _, s := range stored {
		relays, _ := parseRelays(s.root) // the files are validated
		if len(relays) == 0 || !hasSiteFile(s.Site) || slices.Equal(relays, s.Site.Relays) {
			continue
		}
		site, err := d.config.Site(s.Site.Name) // another command may have revoked a node since
		if err != nil {
			return changed, err
		}
		site.Relays = relays
		if err := d.config.SaveSite(site); err != nil {
			return changed, err
		}
		site.Labels = s.Site.Labels
		d.sites[site.Name] = site
		changed = true
	}
	return changed, nil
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
