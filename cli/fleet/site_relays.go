package fleet

import (
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/witness"
)

// A site file lists the relays that an admin has given the site. They differ from p2p.relays for a site that has missed
// a change, which would otherwise be lost. What a site reports about its relays is never saved.

// RecordRelays adds the relays of a cloud-config that a site is about to get to its site file.
func RecordRelays(cfg remote.Config, site, text string) error {
	root, err := config.ParseOverlay("the configuration", []byte(text))
	if err != nil {
		return err
	}
	return recordRelays(cfg, site, root, false)
}

// recordRelays keeps the former relays unless root is in effect, because the site may yet roll back.
func recordRelays(cfg remote.Config, name string, root *tree.Node, isInEffect bool) error {
	var relays []string
	for _, line := range items(root.Get("p2p").Get("relays")) {
		if line.IsCiphertext() { // the files are decrypted whenever they differ from the site
			return nil
		}
		spec, err := witness.ParseRelaySpec(line.Text)
		if err != nil {
			return fmt.Errorf("p2p.relays: %w", err)
		}
		relays = append(relays, spec.String())
	}
	site, err := cfg.Site(name)
	if err != nil || len(relays) == 0 {
		return err
	}
	for _, former := range site.Relays {
		if !isInEffect && !slices.Contains(relays, former) {
			relays = append(relays, former)
		}
	}
	site.Relays = relays
	return cfg.SaveSite(site)
}

func (a *applier) recordRelays() {
	for _, s := range a.Sites {
		if s.isSkipped || !hasSiteFile(s.desired.Site) {
			continue
		}
		if err := recordRelays(a.Directory.config, s.Name, s.desired.root, s.Status == StatusDone); err != nil {
			a.Progress("%s: cannot record its relays: %s", s.Name, Shorten(err.Error()))
		}
	}
}

// HasNewPins reports whether a site file trusts something else than when the directory was opened.
func (d *Directory) HasNewPins() bool {
	return slices.ContainsFunc(d.Sites(), func(before api.Site) bool {
		after, err := d.config.Site(before.Name)
		return err == nil && len(diffPins(before, after)) > 0
	})
}
