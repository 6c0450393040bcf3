package client

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/token"
)

// pin saves the ID, the generation and the members that the master with the ID source reports. Only a command in which
// the user has chosen that master may call it.
//
// It ignores nodes and a site key that belong to another site file. A user's key opens many sites, so a compromised
// master could otherwise have the commands for its own site sent to another.
func (cfg Config) pin(old, latest api.Site, source string) error {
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
	return cfg.SaveSite(latest)
}

// recordHints copies hints from a node's answer into the site file, if the node is a pinned master with quorum. It
// ignores errors: the file still works, and the next connection tries again.
func (cfg Config) recordHints(name string, a answer) {
	site, err := cfg.Site(name) // it may have changed since the connection was made, for example by `git pull`
	if err == nil && a.standing(site) == standingWithQuorum {
		addHints(&site, a)
		_ = cfg.SaveSite(site)
	}
}

// addHints records where the pinned machines are, and which of them were promoted. That is all that a status request
// changes. It takes nothing away from another machine, because a stolen master would hide the real one.
func addHints(site *api.Site, a answer) {
	site.MDNSLabel = cmp.Or(a.file.MDNSLabel, site.MDNSLabel)
	for i := range site.Members {
		m := &site.Members[i]
		reported := memberOf(a.file, m.ID)
		m.Master = m.Master || reported.Master
		var kept []string
		if m.ID != a.ID {
			kept = m.Addresses[:min(len(m.Addresses), maxAddresses/2)]
		}
		fresh := slices.DeleteFunc(slices.Clone(reported.Addresses), func(hostPort string) bool {
			_, err := netip.ParseAddrPort(hostPort)
			return err != nil || slices.Contains(kept, hostPort)
		})
		m.Addresses = mergeAddresses(m.Addresses, slices.Concat(kept, fresh[:min(len(fresh), maxAddresses-len(kept))]))
	}
}

// RecordKey saves the key of the token that a site has given an admin. It refuses one that was in use before, which a
// thief may have.
func (cfg Config) RecordKey(name string, key token.SiteKey) error {
	site, err := cfg.Site(name)
	if err != nil || site.Key == string(key) {
		return err
	}
	for _, other := range cfg.sitesMentioning([]string{string(key)}) {
		if isAlias := other.ID == site.ID && other.Key == string(key); !isAlias {
			return refusedError("the site reports a token that %s has used before. Rotate it", other.Name)
		}
	}
	site.FormerKeys = formerKeys(site, string(key))
	site.Key = string(key)
	return cfg.SaveSite(site)
}

// pinChanges describes how the pins differ from what a master reports. Roles are not among them.
func pinChanges(site, latest api.Site) (all []string) {
	if latest.ID == site.ID && latest.Generation != site.Generation {
		all = append(all, "generation "+generations.Format(latest.Generation))
	}
	for _, m := range latest.Members {
		switch pinned := memberOf(site, m.ID); {
		case slices.Contains(site.Revoked, m.ID):
		case pinned.ID == "":
			all = append(all, m.Hostname+" has joined")
		case pinned.Hostname != m.Hostname:
			all = append(all, pinned.Hostname+" is now "+m.Hostname)
		}
	}
	for _, m := range site.Members {
		if !isMember(latest, m.ID) {
			all = append(all, m.Hostname+" has left")
		}
	}
	if hasNewToken(site, latest) {
		all = append(all, "new token")
	}
	return all
}

func hasNewToken(site, latest api.Site) bool { return latest.Key != "" && latest.Key != site.Key }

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
	site.Revoked = nil // the relays deny these permanently, so only an admin names them
	site = Without(site, old.Revoked...)
	if errors.Is(err, ErrNoSite) {
		return cfg.SaveSite(site)
	}
	isSame := old.ID == site.ID
	if old.ID == "" { // not accepted yet
		isSame = old.Key == site.Key
	}
	switch {
	case old.ID == site.ID && old.Generation != site.Generation && !replace:
		return refusedError("the file is from before or after a recovery. To accept one, run `%s`", cfg.ReplaceCommand(site.Name))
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

// mergeSite returns latest with the relays and the revocations of old, and with its own gaps filled in from old.
func mergeSite(old, latest api.Site) api.Site {
	latest.Name = old.Name
	latest.Key = cmp.Or(latest.Key, old.Key)
	latest.Relays = old.Relays
	latest.Revoked = nil
	latest = Without(latest, old.Revoked...)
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
	isNew := func(hostPort string) bool { return !slices.Contains(old, hostPort) }
	if len(old) > 0 && !slices.ContainsFunc(latest, isNew) {
		return old
	}
	for _, hostPort := range old {
		if _, err := netip.ParseAddrPort(hostPort); err != nil && !slices.Contains(latest, hostPort) {
			latest = append(latest, hostPort)
		}
	}
	return latest
}
