package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/token"
)

// Candidate is a site that `muster fleet accept` has called.
type Candidate struct {
	Site    api.Site
	contact client.Contact
	Err     error // from [Candidate.Pin]
}

// Pin trusts the site's machines, unless one of them has a key among userKeys.
func (c *Candidate) Pin(ctx context.Context, cfg client.Config, dir *Directory, userKeys []string) error {
	master, err := c.contact.Master()
	if err != nil {
		return err
	}
	var ids []string
	for _, m := range master.File.Members {
		ids = append(ids, m.ID)
	}
	if err := RefuseUserKeys(userKeys, ids); err != nil {
		return err
	}
	if isNewInstallation := master.File.ID != c.Site.ID; isNewInstallation {
		if err := dir.MarkFactoryToken(c.Site.Name, token.SiteKey(cmp.Or(master.File.Key, c.Site.Key))); err != nil {
			return err
		}
	}
	return cfg.Pin(ctx, c.contact)
}

// FindCandidates calls the sites. It omits those that match their pins.
func FindCandidates(ctx context.Context, cfg client.Config, sites []api.Site) (all []*Candidate, _ error) {
	presence, err := cfg.Presence(ctx, sites...)
	if err != nil {
		return nil, err
	}
	for _, site := range sites {
		all = append(all, &Candidate{Site: site})
	}
	ForEach(ctx, all, func(c *Candidate) { c.contact = cfg.Contact(ctx, c.Site, presence) })
	return slices.DeleteFunc(all, func(c *Candidate) bool {
		master, err := c.contact.Master()
		return err == nil && c.contact.IsPinned(master) && len(c.contact.Changes(master)) == 0
	}), ctx.Err()
}

// ClaimAction is what `muster fleet accept` does with a master's claim.
type ClaimAction string

// The actions for a claim.
const (
	ClaimAccept  ClaimAction = "accept"
	ClaimUpdate  ClaimAction = "update"  // a pinned master confirms the changes
	ClaimReplace ClaimAction = "replace" // none does
	ClaimRefuse  ClaimAction = "refuse"  // the site is contested
)

// ClaimRow is an element of the output of `muster fleet accept -o json`.
type ClaimRow struct {
	Site   string      `json:"site"`
	Action ClaimAction `json:"action"`
	ID     string      `json:"id"`
	Master string      `json:"master"`
	// Addresses are those from which the machines connect, according to the relays.
	Addresses []string `json:"addresses"`
	Serials   []string `json:"serials"`
	// Changes are those to the pins of an accepted site.
	Changes []string `json:"changes,omitempty"`
	// HasFormerToken is set if the master has a token that the site had replaced.
	HasFormerToken bool `json:"former_token,omitempty"`
}

// Rows returns one row for a site that can be accepted, and otherwise one for each master that claims it.
func (c *Candidate) Rows() (all []ClaimRow) {
	master, err := c.contact.Master()
	switch {
	case err == nil && c.Site.ID == "":
		return []ClaimRow{c.row(ClaimAccept, master, c.contact.Claims...)}
	case err == nil && c.contact.IsPinned(master):
		return []ClaimRow{c.row(ClaimUpdate, master, c.contact.Claims...)}
	case err == nil:
		return []ClaimRow{c.row(ClaimReplace, master, c.contact.Claims...)}
	}
	for _, claim := range c.contact.Claims {
		if claim.IsFromMaster() {
			all = append(all, c.row(ClaimRefuse, claim, claim))
		}
	}
	return all
}

// row describes the site of master, with the addresses of machines.
func (c *Candidate) row(action ClaimAction, master client.Claim, machines ...client.Claim) ClaimRow {
	r := ClaimRow{
		Site: c.Site.Name, Action: action, ID: master.File.ID, Master: master.ID.String(), Serials: master.Serials,
		HasFormerToken: slices.Contains(c.Site.FormerKeys, master.File.Key),
	}
	if c.Site.ID != "" {
		r.Changes = c.contact.Changes(master)
	}
	for _, m := range machines {
		if address := m.Source.String(); m.Source.IsValid() && !slices.Contains(r.Addresses, address) {
			r.Addresses = append(r.Addresses, address)
		}
	}
	return r
}

// WriteClaims writes the rows as a table, after warnings about what would be trusted.
func WriteClaims(w io.Writer, rows []ClaimRow) error {
	header := []string{"SITE", "ACTION", "SITE-ID", "PUBLIC-IP", "MASTER", "SERIALS"}
	for _, r := range rows {
		if r.HasFormerToken {
			fmt.Fprintf(w, "Warning: these machines have a token that %s had replaced, so they may be anyone's who has "+
				"an old cloud-config.\n", r.Site)
			break
		}
	}
	for _, r := range rows {
		if r.Action == ClaimReplace {
			fmt.Fprintf(w, "Warning: no pinned master of %s confirms this. A thief looks the same, so accept only a "+
				"recovery or an installation of your own.\n", r.Site)
		}
		for _, change := range r.Changes {
			if r.Action != ClaimRefuse {
				fmt.Fprintf(w, "%s: %s.\n", r.Site, Shorten(change))
			}
		}
	}
	return api.WriteTable(w, header, rows, func(r ClaimRow) []string {
		return []string{
			r.Site, string(r.Action), fmt.Sprintf("%.40s", r.ID), strings.Join(r.Addresses, ", "), r.Master,
			Shorten(strings.Join(r.Serials, ", ")),
		}
	})
}

// NotAcceptedError names the sites that could not be pinned. It returns nil if there are none.
func NotAcceptedError(candidates []*Candidate) error {
	var absent, problems []string
	var errs []error
	for _, c := range candidates {
		switch {
		case errors.Is(c.Err, api.ErrNoAgent):
			absent = append(absent, c.Site.Name)
			problems = append(problems, c.contact.RelayProblems...)
		case c.Err != nil:
			errs = append(errs, fmt.Errorf("%s was not accepted: %w", c.Site.Name, c.Err))
		}
	}
	if len(absent) == 0 {
		return errors.Join(errs...)
	}
	err := fmt.Errorf("no master of these sites responds (%d): %s. Repeat the command once they are running",
		len(absent), JoinNames(absent))
	if slices.Sort(problems); len(problems) > 0 {
		err = fmt.Errorf("%w and reachable. %s", err, strings.Join(slices.Compact(problems), " "))
	}
	if len(errs) == 0 {
		return &api.ExitError{Code: api.ExitTimeout, Err: err}
	}
	return errors.Join(append(errs, err)...)
}

// RefuseUserKeys fails with [api.ExitRefused] if one of nodeIDs is among userKeys.
func RefuseUserKeys(userKeys, nodeIDs []string) error {
	if i := slices.IndexFunc(nodeIDs, func(id string) bool { return slices.Contains(userKeys, id) }); i >= 0 {
		return exit(api.ExitRefused, nodeIDs[i]+" is a user's key. A master that lists it as a node is compromised")
	}
	return nil
}
