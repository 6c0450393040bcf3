package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

// compareTimeout limits how long a relay that hangs can delay the list of sites.
const compareTimeout = 5 * time.Second

// roster returns the directory's roster for a relay that serves the sites.
func (d *Directory) roster(admins roster.Admins, sites []api.Site) roster.Roster {
	denials := slices.DeleteFunc(slices.Sorted(maps.Keys(d.denials)), func(key string) bool { return d.heldBack[key] })
	return roster.Roster{Admins: admins, Sites: rosterEntries(sites), Denials: denials}
}

func rosterEntries(sites []api.Site) (all []roster.Site) {
	for _, site := range sites {
		if entry, ok := rosterEntry(site); ok {
			all = append(all, entry)
		}
	}
	return all
}

// rosterEntry omits what a relay would reject, so that one bad site file affects no other site.
func rosterEntry(site api.Site) (entry roster.Site, ok bool) {
	for _, key := range site.FormerKeys {
		if roster.IsSiteKey(key) && len(entry.Keys) < roster.MaxKeys-1 {
			entry.Keys = append(entry.Keys, token.SiteKey(key))
		}
	}
	entry.Keys = append(entry.Keys, token.SiteKey(site.Key))
	for _, isMaster := range []bool{true, false} {
		for _, m := range site.Members {
			if id, isID := identity.Parse(m.ID); isID && m.Master == isMaster && len(entry.Nodes) < roster.MaxNodes {
				entry.Nodes = append(entry.Nodes, id)
			}
		}
	}
	return entry, roster.IsSiteKey(site.Key)
}

// AllowSite records the token of a site that `muster fleet add` has not created, so that the roster has it.
func (d *Directory) AllowSite(name string, key token.SiteKey) error {
	if err := checkName(name); err != nil {
		return api.UsageError(err)
	}
	site, exists := d.sites[name]
	if d.HasBase() && !hasSiteFile(site) {
		return api.UsageError(fmt.Errorf("a fleet directory gets its sites from %s and `muster fleet add`", InventoryFile))
	}
	if other, isTaken := d.otherSiteWith(name, key); isTaken {
		return api.UsageError(fmt.Errorf("this is a token of the site %s", other))
	}
	if slices.Contains(site.FormerKeys, string(key)) || d.IsDenied(string(key)) {
		return api.UsageError(errors.New("this token was replaced, or its site was removed"))
	}
	if !exists {
		site = api.Site{Version: api.SiteVersion, Name: name, Members: []api.SiteMember{}}
	} else if site.Key != "" && site.Key != string(key) {
		site.FormerKeys = append(slices.Clone(site.FormerKeys), site.Key)
	}
	site.Key = string(key)
	return d.config.SaveSite(site)
}

// otherSiteWith returns a site other than name that has or had one of the keys.
func (d *Directory) otherSiteWith(name string, keys ...token.SiteKey) (string, bool) {
	for _, site := range d.Sites() {
		has := func(key token.SiteKey) bool {
			return site.Key == string(key) || slices.Contains(site.FormerKeys, string(key))
		}
		if site.Name != name && slices.ContainsFunc(keys, has) {
			return site.Name, true
		}
	}
	return "", false
}

// denySite denies the first and the current token of a site, unless it stays under another name, or
// this machine has only logged in to it.
func (d *Directory) denySite(name string) error {
	entry, hasKey := rosterEntry(d.sites[name])
	_, stays := d.otherSiteWith(name, entry.Keys...)
	isManaged := d.HasBase() || len(d.relayNames()) > 0
	if !hasKey || stays || !isManaged {
		return nil
	}
	return d.Deny([]api.User{{ID: string(entry.ID()), Name: name}, {ID: string(entry.Key()), Name: name}})
}

// delivery is a relay, with the admins and the sites that it is to know.
type delivery struct {
	relay  witness.Spec
	admins roster.Admins
	sites  []api.Site
}

// deliveries returns the named relays. Without names, it returns the directory's relays that are not local, and any
// other relay that a site file lists, which learns only of those sites.
func (d *Directory) deliveries(names []string, sites []api.Site) (all []delivery, warnings []string) {
	isNamed := len(names) > 0
	if !isNamed {
		names = d.relayNames()
	}
	isCovered := map[string]bool{} // by key
	for _, name := range names {
		if r, err := d.readRelay(name); err != nil {
			warnings = append(warnings, Shorten(err.Error())+".")
		} else if isNamed || !r.IsLocal {
			isCovered[r.spec.Key()] = true
			all = append(all, delivery{relay: r.spec, admins: r.admins(), sites: sites})
		}
	}
	if isNamed {
		return all, warnings
	}
	sitesOf := map[witness.Spec][]api.Site{}
	for _, site := range sites {
		for _, line := range site.Relays {
			if spec, err := witness.ParseRelaySpec(line); err == nil && !isCovered[spec.Key()] {
				sitesOf[spec] = append(sitesOf[spec], site)
			}
		}
	}
	for spec, served := range sitesOf {
		all = append(all, delivery{relay: spec, sites: served})
	}
	return all, warnings
}

// RequireRelays returns a usage error if a named relay is unknown, or if [Directory.SendRoster] would call none.
func (d *Directory) RequireRelays(names ...string) error {
	for _, name := range names {
		if _, err := d.readRelay(name); err != nil {
			return err
		}
	}
	if all, warnings := d.deliveries(names, d.Sites()); len(all)+len(warnings) == 0 {
		return api.UsageError(fmt.Errorf("%s has no relay, or only local ones. Name one, or run `muster relay add`",
			d.config.SitesDir()))
	}
	return nil
}

// SendRoster sends the roster to the named relays, or to all that are not local. It returns a warning for each that has
// not confirmed all of it. It decrypts nothing, and calls no site.
func (d *Directory) SendRoster(ctx context.Context, relays ...string) (warnings []string) {
	warnings = d.forRelays(relays, d.Sites(), func(client relay.Client, to delivery) string {
		return d.send(ctx, client, to.relay, d.roster(to.admins, to.sites))
	})
	if err := d.checkDenials(); err != nil {
		warnings = append(warnings, err.Error()+".")
	}
	return warnings
}

// SendSites is like [Directory.SendRoster], but sends only the entries of the named sites. The rest of the directory may
// be a branch that nobody has reviewed.
func (d *Directory) SendSites(ctx context.Context, names ...string) (warnings []string) {
	var sites []api.Site
	for _, name := range names {
		sites = append(sites, d.sites[name])
	}
	if len(sites) == 0 {
		return nil
	}
	return d.forRelays(nil, sites, func(client relay.Client, to delivery) string {
		return d.send(ctx, client, to.relay, roster.Roster{Sites: rosterEntries(to.sites)})
	})
}

// SendDenials is like [Directory.SendRoster], but only denies keys.
func (d *Directory) SendDenials(ctx context.Context) (warnings []string) {
	if !d.HasDenials() {
		return nil
	}
	return d.forRelays(nil, d.Sites(), func(client relay.Client, to delivery) string {
		return d.send(ctx, client, to.relay, d.roster(roster.Admins{}, nil))
	})
}

// CompareRoster returns a warning for each relay that does not respond, or whose roster differs. It changes nothing.
func (d *Directory) CompareRoster(ctx context.Context) (warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	return d.forRelays(nil, d.Sites(), func(client relay.Client, to delivery) string {
		switch outcome, err := client.CompareRoster(ctx, to.relay.String(), d.roster(to.admins, to.sites)); {
		case err != nil:
			return fmt.Sprintf("cannot be asked for its roster: %s.", Shorten(err.Error()))
		case outcome.HasNews && len(outcome.Old) == 0:
			return "lacks a part of this directory's roster. An admin must run `muster relay sync`."
		default:
			return d.describeOld(outcome.Old)
		}
	})
}

// forRelays calls ask for all relays at once. It returns the rest of a sentence about the relay, if there is a problem.
func (d *Directory) forRelays(names []string, sites []api.Site, ask func(relay.Client, delivery) string) []string {
	all, warnings := d.deliveries(names, sites)
	client, err := d.config.RelayClient()
	if err != nil {
		return []string{err.Error()}
	}
	problems := make([]string, len(all))
	var requests sync.WaitGroup
	for i, to := range all {
		requests.Go(func() { problems[i] = ask(client, to) })
	}
	requests.Wait()
	for i, problem := range problems {
		if problem != "" {
			warnings = append(warnings, "relay "+Shorten(all[i].relay.Address)+" "+problem)
		}
	}
	slices.Sort(warnings)
	return warnings
}

func (d *Directory) send(ctx context.Context, client relay.Client, to witness.Spec, r roster.Roster) (problem string) {
	if slices.Contains(r.Denials, client.Key.ID().String()) { // the sender is an admin, so one always remains
		return "was sent nothing, because " + DenyFile + " has your own key. Only another admin can deny it."
	}
	switch outcome, err := client.SendRoster(ctx, to.String(), r); {
	case errors.Is(err, relay.ErrNotAdmin):
		return "lacks a part of the roster, and this key is not one of its admins. One of them must run `muster relay sync`."
	case errors.Is(err, relay.ErrDenied):
		return "denies your key. If " + DenyFile + " lacks it after `git pull`, reinstall the relay."
	case err != nil:
		return fmt.Sprintf("has not confirmed the roster: %s. Run `muster relay sync` later.", Shorten(err.Error()))
	default:
		return d.describeOld(outcome.Old)
	}
}

// describeOld names the entries that a relay has refused, or returns "" if there are none.
func (d *Directory) describeOld(old []string) string {
	if len(old) == 0 {
		return ""
	}
	siteNames := map[string]string{}
	for _, site := range d.sites {
		entry, _ := rosterEntry(site)
		siteNames[string(entry.ID())] = site.Name
	}
	var names []string
	for _, key := range old {
		names = append(names, cmp.Or(siteNames[key], key))
	}
	slices.Sort(names)
	return fmt.Sprintf("has a newer roster, and refuses these entries: %s. Run `git pull`. If the directory is right, "+
		"reinstall the relay.", Shorten(JoinNames(names)))
}
