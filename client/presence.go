package client

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
)

// listGrace is how long the other relays may take once each site has a relay that has listed its machines.
const listGrace = 2 * time.Second

// Presence holds what each relay reports, by the relay's spec. Nothing in it is authenticated.
type Presence map[string]relayReport

type relayReport struct {
	machines []relay.Machine
	// isStarting is set if a site is missing, and may not have reconnected since the relay's start.
	isStarting bool
	err        error
}

// Presence asks the relays of the sites for their machines. It costs the sites no traffic.
func (cfg Config) Presence(ctx context.Context, sites ...api.Site) (Presence, error) {
	return cfg.presence(ctx, relay.Filter{}, sites...)
}

func (cfg Config) presence(ctx context.Context, filter relay.Filter, sites ...api.Site) (Presence, error) {
	client, err := cfg.RelayClient()
	if err != nil {
		return nil, err
	}
	sitesOf := map[string][]api.Site{}
	for _, site := range sites {
		for _, spec := range usedRelays(site) {
			sitesOf[spec] = append(sitesOf[spec], site)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var queries sync.WaitGroup
	all := Presence{}
	for spec, served := range sitesOf {
		queries.Go(func() {
			report := queryRelay(ctx, client, spec, filter, served)
			mu.Lock()
			defer mu.Unlock()
			all[spec] = report
			if !slices.ContainsFunc(sites, all.lacks) {
				time.AfterFunc(listGrace, cancel)
			}
		})
	}
	queries.Wait()
	return all, nil
}

// queryRelay lists the machines that name the user's key, and then searches by tag for the sites that have none.
func queryRelay(ctx context.Context, client relay.Client, spec string, filter relay.Filter, sites []api.Site) relayReport {
	machines, err := client.ListMatching(ctx, spec, filter)
	if err != nil {
		return relayReport{err: err}
	}
	isListed := map[string]bool{}
	for _, m := range machines {
		isListed[m.Tag] = true
	}
	var missing []string
	for _, site := range sites {
		if tags := tagsOf(site); !isListed[tags[0]] {
			missing = append(missing, tags...)
		}
	}
	if len(missing) == 0 {
		return relayReport{machines: machines}
	}
	refusing, uptime, err := client.Find(ctx, spec, missing) // after an error, the list is still valid
	isStarting := err == nil && uptime < relay.MaxReconnectDelay
	return relayReport{machines: append(machines, refusing...), isStarting: isStarting}
}

// tagsOf returns the tags of a site's token and of its former tokens, in that order.
func tagsOf(site api.Site) (tags []string) {
	for _, key := range slices.Concat([]string{site.Key}, site.FormerKeys) {
		tags = append(tags, token.SiteKey(key).Tag())
	}
	return tags
}

// lacks reports whether a site has relays, and none of them has responded.
func (p Presence) lacks(site api.Site) bool {
	hasResponded := func(spec string) bool { report, ok := p[spec]; return ok && report.err == nil }
	return len(site.Relays) > 0 && !slices.ContainsFunc(site.Relays, hasResponded)
}

// RelayProblems returns a sentence for each of a site's relays whose list may be incomplete.
func (p Presence) RelayProblems(site api.Site) (sentences []string) {
	for _, spec := range site.Relays {
		switch report, address := p[spec], relayAddress(spec); {
		case report.err != nil:
			sentences = append(sentences, sanitize.Line(fmt.Sprintf("Relay %s: %v.", address, report.err)))
		case report.isStarting:
			sentences = append(sentences, fmt.Sprintf("Relay %s has just started, and sites need up to %.0f "+
				"minutes to return.", address, relay.MaxReconnectDelay.Minutes()))
		}
	}
	return sentences
}

// Listing is a relay's entry for a machine.
type Listing struct {
	relay.Machine
	// Relay is the relay's HOST:PORT.
	Relay string
	// IsMember is set if the machine is in the site file. Otherwise, HasFormerToken is set if it uses the tag of a token
	// that the site has replaced.
	IsMember, HasFormerToken bool
}

// Listings returns every entry of a site's relays that concerns the site, including machines that cannot be called.
func (p Presence) Listings(site api.Site) (all []Listing) {
	tags := tagsOf(site)
	members := nodesOf(site)
	for _, spec := range site.Relays {
		for _, m := range p[spec].machines {
			isMember := slices.ContainsFunc(members, func(n node) bool { return n.id == m.ID })
			if (isMember || slices.Contains(tags, m.Tag)) && !slices.Contains(site.Revoked, m.ID.String()) {
				all = append(all, Listing{m, relayAddress(spec), isMember, !isMember && m.Tag != tags[0]})
			}
		}
	}
	return all
}

// Machines returns the connected machines that are members of a site or use its tag, sorted by ID. known is false if
// none of the site's relays responded.
func (p Presence) Machines(site api.Site) (all []relay.Machine, known bool) {
	found := map[string]relay.Machine{}
	for _, l := range p.Listings(site) {
		isWanted := l.Error == "" && !l.HasFormerToken
		if id := l.ID.String(); isWanted && !found[id].Duplicate.IsValid() { // another relay must not hide a duplicate
			found[id] = l.Machine
		}
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		all = append(all, found[id])
	}
	return all, len(site.Relays) > 0 && !p.lacks(site)
}

// Strays returns the machines that name the user's key at a relay but match no site file: their public addresses, by ID.
func (cfg Config) Strays(presence Presence) map[peer.ID]string {
	isKnown := map[string]bool{} // by tag and by ID
	for _, name := range cfg.Sites() {
		site, _ := cfg.Site(name) // an invalid file matches nothing
		for _, tag := range tagsOf(site) {
			isKnown[tag] = true
		}
		for _, m := range site.Members {
			isKnown[m.ID] = true
		}
	}
	found := map[peer.ID]string{}
	for _, report := range presence {
		for _, m := range report.machines {
			if !isKnown[m.Tag] && !m.IsRescue() && !isKnown[m.ID.String()] {
				found[m.ID] = m.Source.String()
			}
		}
	}
	return found
}
