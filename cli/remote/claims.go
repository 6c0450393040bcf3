package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
)

// maxClaimants limits the machines that are called for one site, because a relay can invent any number.
const maxClaimants = 8

// Claim is the response of a machine that has proved that it has a site's token.
type Claim struct {
	relay.Machine
	Summary api.Summary
	// Node is the machine as it describes itself. It may be zero.
	Node api.Node
	// Key is the key of that token: the site file's current one, or a former one.
	Key string
	// File is the machine's site file, and Serials are the serial numbers that it reports for the members. Both are
	// zero unless the machine is a master.
	File    api.Site
	Serials []string
}

// IsFromMaster reports whether the machine is a master of the site that it reports.
func (c Claim) IsFromMaster() bool { return c.File.ID != "" }

// Claims calls the machines that use a site's tag but are not in its site file, and returns those that have its token.
func (cfg Config) Claims(ctx context.Context, site api.Site, presence Presence) []Claim {
	machines, _ := presence.Machines(site)
	machines = slices.DeleteFunc(machines, func(m relay.Machine) bool { return isMember(site, m.ID.String()) })
	return cfg.claims(ctx, site, machines, site.Key)
}

// CheckRebuilt returns [ErrConflict] if a machine proves that it has one of a site's former tokens. Call it only while
// the site's own nodes do not respond: rotating a token must end the conflicts that its holders cause.
func (cfg Config) CheckRebuilt(ctx context.Context, site api.Site, presence Presence) error {
	claims := cfg.claims(ctx, site, presence.connected(site, true), site.FormerKeys...)
	if len(claims) == 0 {
		return nil
	}
	return refusedError("%w: none of its nodes responds, and a machine at %s has a token that the site has replaced. "+
		"If you rebuilt the site from an old cloud-config, run `muster sites accept %s`",
		ErrConflict, claims[0].Source, site.Name)
}

// claims returns the claims of the machines that have the token of one of the keys.
func (cfg Config) claims(ctx context.Context, site api.Site, machines []relay.Machine, keys ...string) []Claim {
	claims := make([]Claim, min(len(machines), maxClaimants))
	var calls sync.WaitGroup
	for i := range claims {
		calls.Go(func() { claims[i] = cfg.claim(ctx, site, machines[i], keys) })
	}
	calls.Wait()
	return slices.DeleteFunc(claims, func(c Claim) bool { return c.ID == "" })
}

// statusClient returns a client for a machine at a site's relays, which need not be in the site file. Send it only
// status requests.
func (cfg Config) statusClient(site api.Site, machine relay.Machine) (_ *api.Client, closeClient func()) {
	id := machine.ID.String()
	candidate := api.Site{Relays: site.Relays, Members: []api.SiteMember{{ID: id}}}
	connection := &Connection{config: cfg, site: site.Name, node: id, candidate: &candidate}
	client := connection.Client()
	return client, func() {
		client.Close()
		_ = connection.Close() // no request is in flight
	}
}

// claim returns the zero Claim unless the machine responds and has the token of one of the keys. Its three status
// requests are all that a machine outside the site file ever receives.
func (cfg Config) claim(ctx context.Context, site api.Site, machine relay.Machine, keys []string) Claim {
	ctx, cancel := context.WithTimeout(ctx, nodeDialTimeout)
	defer cancel()
	id := machine.ID.String()
	client, closeClient := cfg.statusClient(site, machine)
	defer closeClient()
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	isProved := func(key string) bool { return token.SiteKey(key).Verify(id, summary.Site, summary.Proof) }
	proved := slices.IndexFunc(keys, isProved)
	if err != nil || proved < 0 {
		return Claim{}
	}
	claim := Claim{Machine: machine, Summary: summary, Key: keys[proved]}
	nodes, err := api.Call(ctx, client, api.GetNodes, nil)
	if i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.ID == id }); i >= 0 {
		claim.Node = nodes[i]
	}
	if err != nil || !summary.IsMaster {
		return claim
	}
	file, err := api.Call(ctx, client, api.GetSite, nil)
	isOwnFile := file.Version == api.SiteVersion && file.ID == summary.Site
	if err != nil || !isOwnFile || !isMaster(file, id) {
		return claim
	}
	claim.File = file
	for _, n := range nodes[:min(len(nodes), p2p.MaxMembers)] {
		if isMember(file, n.ID) {
			claim.Serials = append(claim.Serials, cmp.Or(n.Serial, "unknown"))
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

// ErrConflict means that the machines with a site's token contradict its site file, or each other.
var ErrConflict = errors.New("the site's identity is in doubt")

// ConflictError returns [ErrConflict] with its causes and the remedy.
func ConflictError(name string) error {
	return refusedError("%w: a machine was reset or stolen, or the cloud-config was used twice. "+
		"Run `muster sites accept %s --dry-run` to see the machines", ErrConflict, name)
}

// Contact is the result of calling the machines that the relays list for a site.
type Contact struct {
	Claims []Claim
	// RelayProblems say why claims may be missing.
	RelayProblems []string

	site   api.Site
	listed int
}

// Contact calls the machines that the relays list for a site, including those in its site file. If an accepted site has
// none, it calls those with a former token. It saves nothing.
func (cfg Config) Contact(ctx context.Context, site api.Site, presence Presence) Contact {
	machines, keys := presence.connected(site, false), []string{site.Key}
	if len(machines) == 0 && site.ID != "" {
		machines, keys = presence.connected(site, true), site.FormerKeys
	}
	return Contact{
		Claims: cfg.claims(ctx, site, machines, keys...), RelayProblems: presence.RelayProblems(site),
		site: site, listed: len(machines),
	}
}

// Master returns the claim of a master. It fails with [api.ErrNoAgent] if there is none, and with [ErrConflict] if the
// site is contested: the claims are from several sites or from a cloned machine, or a listed machine has not proved its
// claim. A thief could otherwise hide the real site behind more machines than are called.
func (c Contact) Master() (Claim, error) {
	i := slices.IndexFunc(c.Claims, Claim.IsFromMaster)
	cloned := slices.IndexFunc(c.Claims, func(claim Claim) bool { return claim.Duplicate.IsValid() })
	switch {
	case cloned >= 0:
		return Claim{}, duplicateError(c.site, c.Claims[cloned].Machine, c.Claims[cloned].Duplicate.String())
	case !agree(c.Claims):
		return Claim{}, ConflictError(c.site.Name)
	case i < 0:
		return Claim{}, fmt.Errorf("%w: no master of the site has responded through a relay yet", api.ErrNoAgent)
	case len(c.Claims) < c.listed:
		return Claim{}, refusedError("%w: only %d of the %d machines that the relays list for it have proved that "+
			"they have its token. Try again in a few minutes", ErrConflict, len(c.Claims), c.listed)
	}
	return c.Claims[i], nil
}

// IsPinned reports whether a master in the site file has responded with the ID in that file.
func (c Contact) IsPinned() bool {
	return slices.ContainsFunc(c.Claims, func(claim Claim) bool {
		return claim.File.ID == c.site.ID && isMaster(c.site, claim.ID.String())
	})
}

// agree reports whether the claims come from one site. Equal IDs are not enough, because they are public: each master
// must also name the others as masters.
func agree(claims []Claim) bool {
	for _, a := range claims {
		for _, b := range claims {
			sitesDiffer := a.Summary.Site != "" && b.Summary.Site != "" && a.Summary.Site != b.Summary.Site
			isUnknownMaster := a.IsFromMaster() && b.Summary.IsMaster && !isMaster(a.File, b.ID.String())
			if sitesDiffer || isUnknownMaster {
				return false
			}
		}
	}
	return true
}

// Pin saves the ID and the members that [Contact.Master] reports. From then on those machines receive the site's
// secrets, so call it only after a user has accepted them.
//
// It refuses the ID of another site file, because a signature for one of the sites would be valid for both.
func (cfg Config) Pin(contact Contact) error {
	master, err := contact.Master()
	if err != nil {
		return err
	}
	site, file := contact.site, master.File
	for _, other := range cfg.sitesMentioning([]string{file.ID}) {
		if other.ID == file.ID && other.Name != site.Name {
			return refusedError("%w: it reports the same ID as site %s. Check the machines of both",
				ErrConflict, other.Name)
		}
	}
	file.Key = master.Key                       // only this key is proved
	site.ID, site.SnapshotKeyHash = file.ID, "" // the hash is of the site that this one replaces
	_, err = cfg.updateSite(site, file, master.ID.String())
	return err
}

// PinnedSite is like [Config.Site], but refuses a site that no user has accepted. Every [Connection] gets its peers
// from here, except those that ask for a [Claim] or call a pinned node in rescue mode.
func (cfg Config) PinnedSite(name string) (api.Site, error) {
	site, err := cfg.Site(name)
	switch {
	case err != nil:
		return site, api.UsageError(err)
	case site.ID == "":
		return site, refusedError("the site has not been accepted yet. Once it is running, run "+
			"`muster sites accept %s`", name)
	}
	return site, nil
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
	if s := connection.summary; s != nil && s.IsMaster {
		return *s, nil
	}
	client := connection.Client()
	defer client.Close()
	ctx, cancel = context.WithTimeout(ctx, nodeDialTimeout)
	defer cancel()
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	// Any node can claim to be a master, so only the site file says who is a master.
	known, readErr := cfg.Site(site)
	summary.IsMaster = isMaster(known, connection.current.String())
	return summary, cmp.Or(err, readErr)
}
