package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/relay"
)

// explainAbsence returns the state of a site that does not respond, with the cause and the next step.
func explainAbsence(site api.Site, presence client.Presence) (State, string) {
	if !hasSiteFile(site) {
		return StateNew, reasonNotAdded
	}
	if len(site.Relays) == 0 {
		return StateOffline, "No node responds, and the site has no relay. Check its power and the route to it."
	}
	problems := strings.Join(presence.RelayProblems(site), " ")
	if _, relayResponds := presence.Machines(site); !relayResponds {
		return StateUnknown, Shorten("The site may be running, but this machine reaches none of its relays. "+problems) +
			" If a relay's server is lost, see `muster relay install --help`."
	}
	listings := presence.Listings(site)
	if i := slices.IndexFunc(listings, func(l client.Listing) bool { return l.IsMember && l.Error == "" }); i >= 0 {
		return StateOffline, fmt.Sprintf("Relay %s lists the site, but it does not respond. It has probably lost its "+
			"power or uplink in the last two minutes.", listings[i].Relay)
	}
	if i := slices.IndexFunc(listings, func(l client.Listing) bool { return l.Error != "" }); i >= 0 {
		return StateRefused, Shorten(describeRejection(listings[i]))
	}
	state, reason := StateOffline, "No node is connected to a relay. Check the site's power, uplink and HTTP proxy. "+
		problems
	if site.ID == "" {
		state, reason = StateNew, "Not installed yet, or not connected to a relay."
	}
	if len(listings) > 0 {
		return state, fmt.Sprintf("Only a machine at %s that is not one of the site's nodes is connected. Power on the "+
			"site's other machines, or run `muster why` on that one.", listings[0].Source)
	}
	return state, Shorten(strings.TrimSpace(reason))
}

func describeRejection(l client.Listing) string {
	switch l.Error {
	case relay.ErrRefused:
		return fmt.Sprintf("A machine is connected to relay %s, but does not accept your key. If it was installed from "+
			"an old cloud-config, ask a user in that file to add you, or reinstall it.", l.Relay)
	case relay.ErrUnlisted:
		if l.HasFormerToken {
			return fmt.Sprintf("Relay %s refuses a machine at %s, which has a token that the site has replaced. If it is "+
				"yours, reinstall it with a file from `muster fleet cloud-config`.", l.Relay, l.Source)
		}
		return fmt.Sprintf("The roster of relay %s lacks a machine at %s. Run `git pull` and `muster relay sync`.",
			l.Relay, l.Source)
	}
	return fmt.Sprintf("Relay %s rejects a machine at %s: %v. Correct the relay's settings.", l.Relay, l.Source, l.Error)
}

// UnjoinedRow is a machine that has a site's token and is not one of its nodes. It reports its name and address itself.
type UnjoinedRow struct {
	ID         string     `json:"id"`
	Hostname   string     `json:"hostname"`
	LANAddress netip.Addr `json:"lan_address,omitzero"`
	// Source is the address from which the machine connects, according to the relay.
	Source netip.Addr `json:"source,omitzero"`
}

// withUnjoined names the machines that have not joined. If the LAN keeps them from the site, no node knows of them.
func withUnjoined(row Row, claims []client.Claim) Row {
	row.Unjoined = nil
	var names []string
	for _, c := range claims {
		m := UnjoinedRow{ID: c.ID.String(), Hostname: shorten(c.Node.Hostname, maxWordLength), Source: c.Source}
		place := "behind " + m.Source.String()
		if len(c.Node.LANAddresses) > 0 {
			m.LANAddress = c.Node.LANAddresses[0].WithZone("")
			place = m.LANAddress.String() + ", " + place
		}
		row.Unjoined = append(row.Unjoined, m)
		names = append(names, fmt.Sprintf("%s (%s)", cmp.Or(m.Hostname, m.ID), place))
	}
	if len(names) == 0 {
		return row
	}
	row.Reason = strings.TrimSpace(row.Reason + " At the relay, but not joined: " + JoinNames(names) + ".")
	switch {
	case !row.IsUp():
	case row.Summary.Pending >= len(names):
		row.Reason += " See `muster --site " + row.Name + " nodes`."
	default:
		row.Reason += " If that lasts, check that it is on the nodes' LAN. If mDNS is blocked, list it in p2p.bootstrap."
	}
	return row
}

// withOutdated adds to a row what the relays report about replaced tokens.
func withOutdated(row Row, listings []client.Listing) Row {
	i := slices.IndexFunc(listings, func(l client.Listing) bool { return l.HasFormerToken && l.Source.IsValid() })
	if row.IsOutdated = i >= 0 && row.State != StateConflict && row.State != StateRefused; row.IsOutdated {
		row.Reason = strings.TrimSpace(fmt.Sprintf("%s A machine at %s has a token that the site has replaced. If it is "+
			"a spare, approve the ID that `muster nodes` lists, or reinstall it if there is none.", row.Reason, listings[i].Source))
	}
	return row
}

// StrayWarning describes the machines that matched no site file in the last [Table.Refresh], or returns "".
func (t *Table) StrayWarning() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	strays := t.config.Strays(t.presence)
	if len(strays) == 0 {
		return ""
	}
	sources := slices.Sorted(maps.Values(strays))
	return fmt.Sprintf("Warning: the relays list machines that match no site file (%d), at %s. Their site was removed, "+
		"is in another fleet, or has another token now. Run `git pull`.\n",
		len(strays), Shorten(strings.Join(slices.Compact(sources), ", ")))
}
