package remote

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api"
)

// updateSite saves and returns the site file that results when the master with the ID source reports latest.
//
// It ignores nodes and a site key that belong to another site file. A user's key opens many sites, so a compromised
// master could otherwise have the commands for its own site sent to another. For the same reason it refuses
// another ID, with which that master would obtain the user's signature for another site.
func (cfg Config) updateSite(old, latest api.Site, source string) (api.Site, error) {
	if latest.ID != old.ID {
		return old, ConflictError(old.Name)
	}
	latest = mergeSite(old, latest)
	var added []string
	for _, m := range latest.Members {
		if m.ID != source && !isMember(old, m.ID) {
			added = append(added, m.ID)
		}
	}
	if latest.Key != old.Key {
		added = append(added, latest.Key)
	}
	for _, other := range cfg.sitesMentioning(added) {
		if isMember(other, source) { // the same site, perhaps under another name
			continue
		}
		latest.Members = slices.DeleteFunc(latest.Members, func(m api.SiteMember) bool { return isMember(other, m.ID) })
		if latest.Key == other.Key || slices.Contains(other.FormerKeys, latest.Key) {
			latest.Key = old.Key
		}
	}
	latest.FormerKeys = formerKeys(old, latest.Key)
	return latest, cfg.SaveSite(latest)
}

// maxFormerKeys limits [api.Site.FormerKeys].
const maxFormerKeys = 8

// formerKeys returns a site's former keys once its key is current. The first is never dropped, because the factory's
// cloud-config has that token.
func formerKeys(old api.Site, current string) []string {
	keys := slices.DeleteFunc(slices.Concat(old.FormerKeys, []string{old.Key}), func(key string) bool {
		return key == "" || key == current
	})
	if len(keys) > maxFormerKeys {
		keys = slices.Delete(keys, 1, len(keys)-maxFormerKeys+1)
	}
	return keys
}

// ErrNameTaken means that a name belongs to the file of another site.
var ErrNameTaken = errors.New("the name belongs to another site")

// ImportSite saves a site file that a user has obtained, and keeps what exists only in the local file of that name.
// Unless replace is set, it fails with [ErrNameTaken] if that file is unreadable or is for another site.
func (cfg Config) ImportSite(site api.Site, replace bool) error {
	old, err := cfg.Site(site.Name)
	if errors.Is(err, ErrNoSite) {
		return cfg.SaveSite(site)
	}
	isSame := old.ID == site.ID
	if old.ID == "" { // not accepted yet
		isSame = old.Key == site.Key
	}
	switch {
	case err == nil && isSame:
		site.Key = cmp.Or(site.Key, old.Key)
		site.FormerKeys = formerKeys(old, site.Key)
	case !replace:
		return fmt.Errorf("%s: %w", SiteFile(site.Name), ErrNameTaken)
	}
	return cfg.SaveSite(site)
}

// sitesMentioning returns the valid site files that contain any of the words. It does not parse the others, because a
// fleet has many.
func (cfg Config) sitesMentioning(words []string) (all []api.Site) {
	if len(words) == 0 {
		return nil
	}
	for _, name := range cfg.Sites() {
		text, _ := cfg.ReadFile(SiteFile(name)) // an unreadable file mentions nothing
		if !slices.ContainsFunc(words, func(word string) bool { return bytes.Contains(text, []byte(word)) }) {
			continue
		}
		if site, err := api.ParseSite(text); err == nil {
			site.Name = name
			all = append(all, site)
		}
	}
	return all
}

// mergeSite returns latest, with missing information filled in from old.
func mergeSite(old, latest api.Site) api.Site {
	latest.Name = old.Name
	latest.Key = cmp.Or(latest.Key, old.Key)
	// A former master cannot read the snapshot key, and a master may have a node-only configuration without relays.
	latest.SnapshotKeyHash = cmp.Or(latest.SnapshotKeyHash, old.SnapshotKeyHash)
	if len(latest.Relays) == 0 {
		latest.Relays = old.Relays
	}
	latest.Relays = usedRelays(latest)
	latest.Members = slices.Clone(latest.Members)
	for i, m := range latest.Members {
		if j := slices.IndexFunc(old.Members, func(before api.SiteMember) bool { return before.ID == m.ID }); j >= 0 {
			latest.Members[i].Addresses = mergeAddresses(old.Members[j].Addresses, m.Addresses)
		}
	}
	return latest
}

// mergeAddresses returns the latest addresses of a node, and its old DNS names, which only users add. It returns old if
// there is no new address: each master knows a different subset, and the file would change in Git after every command.
func mergeAddresses(old, latest []string) []string {
	if len(old) > 0 && !slices.ContainsFunc(latest, func(hostPort string) bool { return !slices.Contains(old, hostPort) }) {
		return old
	}
	for _, hostPort := range old {
		if _, err := netip.ParseAddrPort(hostPort); err != nil && !slices.Contains(latest, hostPort) {
			latest = append(latest, hostPort)
		}
	}
	return latest
}
