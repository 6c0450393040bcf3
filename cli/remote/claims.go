package remote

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
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
)

const (
	// listGrace is how long the other relays may take once each site has a relay that has listed its machines.
	listGrace = 2 * time.Second
	// maxClaimants limits the machines that are called for one site, because a relay can invent any number.
	maxClaimants = 8
)

// Presence holds the machines that each relay lists, by the relay's public spec. A relay that did not respond has no
// entry. Nothing in it is authenticated.
type Presence map[string][]relay.Machine

// Presence asks the relays of the sites for the machines that accept the user's key. It costs the sites no traffic.
func (cfg Config) Presence(ctx context.Context, sites ...api.Site) (Presence, error) {
	key, err := cfg.Key()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var lists sync.WaitGroup
	all, asked := Presence{}, map[string]bool{}
	for _, site := range sites {
		for _, spec := range usedRelays(site) {
			if asked[spec] {
				continue
			}
			asked[spec] = true
			lists.Go(func() {
				if machines, err := (relay.Client{Key: key}).List(ctx, spec); err == nil {
					mu.Lock()
					defer mu.Unlock()
					if all[spec] = machines; !slices.ContainsFunc(sites, all.lacks) {
						time.AfterFunc(listGrace, cancel)
					}
				}
			})
		}
	}
	lists.Wait()
	return all, nil
}

// lacks reports whether a site has relays, and none of them has responded.
func (p Presence) lacks(site api.Site) bool {
	hasResponded := func(spec string) bool { _, ok := p[spec]; return ok }
	return len(site.Relays) > 0 && !slices.ContainsFunc(site.Relays, hasResponded)
}

// Machines returns the machines that are members of a site or use its tag, sorted by ID. known is false if none of the
// site's relays responded.
func (p Presence) Machines(site api.Site) (all []relay.Machine, known bool) {
	tag, found := token.SiteKey(site.Key).Tag(), map[string]relay.Machine{}
	members := nodesOf(site)
	for _, spec := range site.Relays {
		machines, responded := p[spec]
		known = known || responded
		for _, m := range machines {
			if m.Tag == tag || slices.ContainsFunc(members, func(n node) bool { return n.id == m.ID }) {
				found[m.ID.String()] = m
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		all = append(all, found[id])
	}
	return all, known
}

// Claim is the response of a machine that has proved that it has a site's token.
type Claim struct {
	relay.Machine
	Summary api.Summary
	// File is the machine's site file. It is zero unless the machine is a master.
	File api.Site
}

// IsFromMaster reports whether the machine is a master of the site that it reports.
func (c Claim) IsFromMaster() bool { return c.File.ID != "" }

// Claims calls the machines that use a site's tag but are not in its site file, and returns those that have its token.
// It sends them nothing but two status requests.
func (cfg Config) Claims(ctx context.Context, site api.Site, presence Presence) []Claim {
	machines, _ := presence.Machines(site)
	machines = slices.DeleteFunc(machines, func(m relay.Machine) bool { return isMember(site, m.ID.String()) })
	claims := make([]Claim, min(len(machines), maxClaimants))
	var calls sync.WaitGroup
	for i := range claims {
		calls.Go(func() { claims[i] = cfg.claim(ctx, site, machines[i]) })
	}
	calls.Wait()
	return slices.DeleteFunc(claims, func(c Claim) bool { return c.ID == "" })
}

// claim returns the zero Claim unless the machine responds and has the site's token.
func (cfg Config) claim(ctx context.Context, site api.Site, machine relay.Machine) Claim {
	ctx, cancel := context.WithTimeout(ctx, nodeDialTimeout)
	defer cancel()
	id := machine.ID.String()
	candidate := api.Site{Relays: site.Relays, Members: []api.SiteMember{{ID: id}}}
	connection := &Connection{config: cfg, site: site.Name, node: id, candidate: &candidate}
	defer connection.Close()
	client := connection.Client()
	defer client.Close()
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	if err != nil || !token.SiteKey(site.Key).Verify(id, summary.Site, summary.Proof) {
		return Claim{}
	}
	claim := Claim{Machine: machine, Summary: summary}
	if file, err := api.Call(ctx, client, api.GetSite, nil); err == nil && file.Version == api.SiteVersion {
		if summary.IsMaster && file.ID == summary.Site && isMaster(file, id) {
			claim.File = file
		}
	}
	return claim
}

func isMember(site api.Site, id string) bool {
	return slices.ContainsFunc(site.Members, func(m api.SiteMember) bool { return m.ID == id })
}

func isMaster(site api.Site, id string) bool {
	return slices.ContainsFunc(site.Members, func(m api.SiteMember) bool { return m.ID == id && m.Master })
}

// ErrConflict means that machines with a site's token are not those in its site file, or report different sites.
var ErrConflict = errors.New("unknown machines have this site's token")

// ConflictError returns [ErrConflict] with its causes and the remedy.
func ConflictError(name string) error {
	return refusedError("%w: a machine was reset or stolen, or the cloud-config was used twice. "+
		"Run `muster sites accept %s` to see them", ErrConflict, name)
}

// Agree reports whether the claims come from one site. Equal IDs are not enough, because they are public: each master
// must also name the others as masters.
func Agree(claims []Claim) bool {
	for _, a := range claims {
		for _, b := range claims {
			sitesDiffer := a.Summary.Site != "" && b.Summary.Site != "" && a.Summary.Site != b.Summary.Site
			isUnknownMaster := a.IsFromMaster() && b.IsFromMaster() && !isMaster(a.File, b.ID.String())
			if sitesDiffer || isUnknownMaster {
				return false
			}
		}
	}
	return true
}

// Pin saves the ID and the members of the one site that the claims report. From then on, the site file decides which
// machines are trusted, and the token does not. It fails with [ErrConflict], or with [api.ErrNoAgent] if no claim is
// from a master.
func (cfg Config) Pin(site api.Site, claims []Claim) (api.Site, error) {
	if !Agree(claims) {
		return site, ConflictError(site.Name)
	}
	i := slices.IndexFunc(claims, Claim.IsFromMaster)
	if i < 0 {
		return site, fmt.Errorf("%w: no master of the site has responded through a relay yet", api.ErrNoAgent)
	}
	file := claims[i].File
	file.Key, site.SnapshotKeyHash = site.Key, "" // the key is proved; the hash is of the site that this one replaces
	return cfg.updateSite(site, file, claims[i].ID.String())
}

// FirstContact pins a site whose file has no members yet, and returns the claims in any case. Besides the errors of
// [Config.Pin], it fails with [ErrConflict] unless every machine with the site's tag has proved its claim. A thief could
// otherwise hide the real site behind more machines than are called.
func (cfg Config) FirstContact(ctx context.Context, site api.Site, presence Presence) (api.Site, []Claim, error) {
	machines, _ := presence.Machines(site)
	claims := cfg.Claims(ctx, site, presence)
	if len(claims) < len(machines) && slices.ContainsFunc(claims, Claim.IsFromMaster) {
		return site, claims, refusedError("%w, or use its tag: only %d of %d have proved their claim. "+
			"If this persists, run `muster sites accept %s`", ErrConflict, len(claims), len(machines), site.Name)
	}
	site, err := cfg.Pin(site, claims)
	return site, claims, err
}

// pinnedSite returns a site file with members. If it has none yet, pinnedSite makes the first contact.
func (cfg Config) pinnedSite(ctx context.Context, name string) (api.Site, error) {
	site, err := cfg.Site(name)
	if err != nil {
		return site, &api.ExitError{Code: api.ExitUsage, Err: err}
	}
	if site.ID != "" {
		return site, nil
	}
	presence, err := cfg.Presence(ctx, site)
	if err != nil {
		return site, err
	}
	site, _, err = cfg.FirstContact(ctx, site, presence)
	return site, err
}

// Summary returns the summary of a site, from a master if one responds within dialTimeout. It updates the site file.
func (cfg Config) Summary(ctx context.Context, site string, dialTimeout time.Duration) (api.Summary, error) {
	connection := &Connection{config: cfg, site: site}
	defer connection.Close()
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if err := connection.connect(dialCtx); err != nil {
		return api.Summary{}, err
	}
	client := connection.Client()
	defer client.Close()
	ctx, cancel = context.WithTimeout(ctx, nodeDialTimeout)
	defer cancel()
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	// Anyone with the token can run a worker, so only the site file says who is a master.
	known, readErr := cfg.Site(site)
	summary.IsMaster = isMaster(known, connection.current.String())
	return summary, cmp.Or(err, readErr)
}
