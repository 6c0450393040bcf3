package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// maxClaimants limits the machines that are called for one site, because a relay can invent any number.
const maxClaimants = 8

// Claim is the response of a machine that is pinned, or has proved that it has a site's token.
type Claim struct {
	relay.Machine
	Summary api.Summary
	// Node is the machine as it describes itself. It may be zero.
	Node api.Node
	// File is the machine's site file, and Serials are the serial numbers that it reports for the members. Both are
	// zero unless the machine is a master.
	File    api.Site
	Serials []string

	nodes []api.Node // all that the machine knows
}

// Members describes every machine that [Config.Pin] would pin, including any that the master omits from its nodes.
func (c Claim) Members() (all []api.Node) {
	for _, m := range c.File.Members {
		member := api.Node{ID: m.ID}
		if i := slices.IndexFunc(c.nodes, func(n api.Node) bool { return n.ID == m.ID }); i >= 0 {
			member = c.nodes[i]
		}
		member.Hostname = m.Hostname
		all = append(all, member)
	}
	slices.SortFunc(all, func(a, b api.Node) int { return cmp.Compare(a.Hostname, b.Hostname) })
	return all
}

// IsFromMaster reports whether the machine is a master of the site that it reports.
func (c Claim) IsFromMaster() bool { return c.File.ID != "" }

func (c Claim) answer() answer {
	member := api.SiteMember{ID: c.ID.String(), Hostname: "a machine at " + c.Source.String()}
	return answer{node: node{SiteMember: member}, summary: c.Summary, file: c.File}
}

// claims returns the claims of the machines that are pinned or have the site's token.
func (cfg Config) claims(ctx context.Context, site api.Site, machines []relay.Machine) []Claim {
	claims := make([]Claim, min(len(machines), maxClaimants))
	var calls sync.WaitGroup
	for i := range claims {
		calls.Go(func() { claims[i] = cfg.claim(ctx, site, machines[i]) })
	}
	calls.Wait()
	return slices.DeleteFunc(claims, func(c Claim) bool { return c.ID == "" })
}

// statusClient returns a client for a machine that is pinned, or is at a site's relays. Until a user has
// accepted the machine, send it only status requests.
func (cfg Config) statusClient(site api.Site, machine relay.Machine) (_ *api.Client, closeClient func()) {
	id := machine.ID.String()
	candidate := site
	if !isMember(site, id) {
		candidate.Members = []api.SiteMember{{ID: id}}
	}
	connection := &Connection{config: cfg, site: site.Name, node: id, candidate: &candidate}
	client := connection.Client()
	return client, func() {
		client.Close()
		_ = connection.Close() // no request is in flight
	}
}

// claim returns the zero Claim unless the machine responds, and is pinned or has the site's token. Its three
// status requests are all that a machine outside the site file ever receives.
func (cfg Config) claim(ctx context.Context, site api.Site, machine relay.Machine) Claim {
	timeout := nodeDialTimeout
	if !machine.Source.IsValid() { // no relay lists it
		timeout = answerTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	id := machine.ID.String()
	client, closeClient := cfg.statusClient(site, machine)
	defer closeClient()
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	isProved := func(key string) bool { return token.SiteKey(key).Verify(id, summary.Site, summary.Proof) }
	if err != nil || (!isProved(site.Key) && !isMember(site, id)) {
		return Claim{}
	}
	claim := Claim{Machine: machine, Summary: summary}
	nodes, err := api.Call(ctx, client, api.GetNodes, nil)
	claim.nodes = nodes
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
	if !isProved(file.Key) {
		file.Key = site.Key
	}
	claim.File = file
	for _, n := range nodes[:min(len(nodes), p2p.MaxMembers)] {
		if isMember(file, n.ID) {
			claim.Serials = append(claim.Serials, cmp.Or(n.Serial, "unknown"))
		}
	}
	return claim
}

// memberOf returns the member with an ID, or zero.
func memberOf(site api.Site, id string) api.SiteMember {
	if i := slices.IndexFunc(site.Members, func(m api.SiteMember) bool { return m.ID == id }); i >= 0 {
		return site.Members[i]
	}
	return api.SiteMember{}
}

func isMember(site api.Site, id string) bool { return memberOf(site, id).ID != "" }
func isMaster(site api.Site, id string) bool { return memberOf(site, id).Master }

// Contact is the result of calling the machines of a site.
type Contact struct {
	Claims []Claim
	// RelayProblems say why claims may be missing.
	RelayProblems []string
	// HasUnproved is set if [Config.Discover] has found a machine that made no claim.
	HasUnproved bool

	config Config
	site   api.Site
	// listed counts the machines that the relays list, and proved those of them that have made a claim.
	listed, proved int
}

// Contact calls the machines that the relays list for a site, and the pinned ones. It saves nothing.
func (cfg Config) Contact(ctx context.Context, site api.Site, presence Presence) Contact {
	machines, _ := presence.Machines(site)
	claims := cfg.claims(ctx, site, machines)
	contact := Contact{
		RelayProblems: presence.RelayProblems(site), config: cfg, site: site, listed: len(machines), proved: len(claims),
	}
	var unlisted []relay.Machine // a real master must be heard even if only a stolen one reaches the relays
	for _, n := range nodesOf(site) {
		if listingOf(machines, n.id).ID == "" {
			unlisted = append(unlisted, relay.Machine{ID: n.id})
		}
	}
	contact.Claims = rankClaims(site, append(claims, cfg.claims(ctx, site, unlisted)...))
	return contact
}

// rankClaims puts the claims of the pinned masters first.
func rankClaims(site api.Site, claims []Claim) []Claim {
	claims = slices.DeleteFunc(claims, func(c Claim) bool { // its generation is superseded
		return c.IsFromMaster() && c.answer().standing(site) == standingNone
	})
	slices.SortStableFunc(claims, func(a, b Claim) int {
		return cmp.Compare(b.answer().standing(site), a.answer().standing(site))
	})
	return claims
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
		hint := "With --address, `muster login` does not search for other machines"
		if c.config.IsFleet() {
			hint = "`muster fleet accept " + c.site.Name + " --dry-run` lists them"
		}
		return Claim{}, refusedError("%w: its machines contradict each other. Revoke any that was stolen, or switch "+
			"off the copy. %s", ErrConflict, hint)
	case i < 0:
		return Claim{}, fmt.Errorf("%w: no master of the site has responded yet", api.ErrNoAgent)
	case c.proved < c.listed:
		return Claim{}, refusedError("%w: only %d of the %d machines that the relays list for it have proved that "+
			"they have its token. Try again in a few minutes", ErrConflict, c.proved, c.listed)
	}
	return c.Claims[i], nil
}

// IsPinned reports whether a claim is from a pinned master of the pinned site and generation.
func (c Contact) IsPinned(master Claim) bool {
	return master.answer().standing(c.site) >= standingNoQuorum
}

// Changes describes what accepting a master's claim would change about the pins.
func (c Contact) Changes(master Claim) []string {
	changes := pinChanges(c.site, master.File)
	for _, m := range c.site.Members {
		if !m.Master && isMaster(master.File, m.ID) {
			changes = append(changes, m.Hostname+" is a master")
		}
	}
	return changes
}

// agree reports whether the claims come from one site. Equal IDs are not enough, because they are public: each master
// must also name the others as masters, and have the same generation and members.
func agree(claims []Claim) bool {
	for _, a := range claims {
		for _, b := range claims {
			switch {
			case a.Summary.Site != "" && b.Summary.Site != "" && a.Summary.Site != b.Summary.Site:
				return false
			case !a.IsFromMaster() || !b.Summary.IsMaster:
			case !isMaster(a.File, b.ID.String()), a.File.Generation != b.Summary.Generation:
				return false
			case slices.ContainsFunc(b.File.Members, func(m api.SiteMember) bool { return !isMember(a.File, m.ID) }):
				return false
			}
		}
	}
	return true
}

// Pin saves the ID and the members that [Contact.Master] reports. From then on those machines receive the site's
// secrets, so call it only after a user has accepted them. If the pinned site was recovered, Pin first confirms that
// for its other nodes, so that a failure leaves the command to be repeated.
//
// It refuses the ID of another site file, because a signature for one of the sites would be valid for both.
func (cfg Config) Pin(ctx context.Context, contact Contact) error {
	master, err := contact.Master()
	if err != nil {
		return err
	}
	site, err := cfg.Site(contact.site.Name)     // a node may have been revoked during the prompt
	if contact.site.ID == "" && !cfg.IsFleet() { // the first login, or one that replaces another site
		site, err = Without(contact.site, site.Revoked...), nil
	}
	if err != nil {
		return err
	}
	file := master.File
	for _, other := range cfg.sitesMentioning([]string{file.ID}) {
		if other.ID == file.ID && site.ID != file.ID && other.Name != site.Name {
			return refusedError("%w: it reports the same ID as site %s. Check the machines of both",
				ErrConflict, other.Name)
		}
	}
	if file.ID == site.ID && file.Generation != site.Generation {
		if err := cfg.confirmRecovery(ctx, mergeSite(site, file), master.Machine); err != nil {
			return fmt.Errorf("confirm the recovery: %w", err)
		}
	}
	return cfg.pin(site, file, master.ID.String())
}

// confirmRecovery gives master the signature for which the other nodes wait after a recovery on a worker. It does
// nothing unless the user is an admin. It signs only the ID and the generation of site, which the user has accepted:
// the master could otherwise obtain a signature for another site that trusts the same key.
func (cfg Config) confirmRecovery(ctx context.Context, site api.Site, master relay.Machine) error {
	client, closeClient := cfg.statusClient(site, master)
	defer closeClient()
	if me, err := api.Call(ctx, client, api.GetMe, nil); err != nil || me.Role != roles.LevelAdmin {
		return err
	}
	recovery, err := api.Call(ctx, client, api.GetRecovery, nil)
	if err != nil {
		return err
	}
	key, err := cfg.Key()
	if err != nil {
		return err
	}
	statement := generations.Statement{Site: generations.Site{ID: site.ID, Generation: site.Generation}, Node: recovery.Node}
	signature, err := statement.Sign(key.Ed25519())
	if err == nil {
		_, err = api.Call(ctx, client, api.ConfirmRecovery, api.Confirmation{Signature: signature})
	}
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
			"`%s`", cfg.AcceptCommand(name))
	}
	return site, nil
}
