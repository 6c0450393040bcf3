package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
)

// Enrol gives a new token to each listed site that has no site file, and returns those sites. It can be repeated after
// an interruption.
func (d *Directory) Enrol(ctx context.Context) (added []Desired, _ error) {
	fresh := slices.DeleteFunc(d.Sites(), hasSiteFile)
	added, err := d.Render(ctx, fresh...)
	if err != nil {
		return nil, err
	}
	for i, s := range added {
		if added[i].Site.Relays, err = s.publicRelays(); err != nil {
			return nil, api.UsageError(fmt.Errorf("site %s: %w", s.Site.Name, err))
		}
	}
	if d.hasNewRow {
		if err := d.config.WriteFile(InventoryFile, d.files[InventoryFile], 0o644); err != nil {
			return nil, err
		}
	}
	for _, s := range added {
		if _, err := d.createToken(s); err != nil {
			return nil, fmt.Errorf("add site %s: %w", s.Site.Name, err)
		}
	}
	return added, nil
}

// publicRelays returns the relays for a new site's file. It fails if no admin would be able to reach the site.
func (s Desired) publicRelays() ([]string, error) {
	relays := items(s.root.Get("p2p").Get("relays"))
	switch {
	case len(relays) == 0:
		return nil, errors.New("the p2p block has no relays, so nobody could reach the site. " +
			"Add the line that `muster relay add` prints")
	case len(s.Admins()) == 0:
		return nil, errors.New("p2p.users has no admin, so nobody could manage the site. " +
			"Add `users: [{name: NAME, role: admin, key: KEY}]`, with the key that `muster login` prints")
	}
	return parseRelays(s.root)
}
