package webui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
)

// siteState is the state of a site as reported by the queried node.
type siteState struct {
	// Name is what this machine calls the site, or else what the site calls itself. It may be empty.
	Name     string
	Status   api.Status
	Machines []machine
	Pending  []api.Node
	Rollout  api.Rollout
	Config   api.Configuration // site-wide
	Users    []api.User
	Me       api.Me // the current user

	names *regexp.Regexp // matches machine names, for links
}

// fetchSite fetches the state that all pages share.
func (s *Server) fetchSite(ctx context.Context) (now siteState, err error) {
	member, err := s.newClient(ctx, "")
	if err != nil {
		return now, err
	}
	defer member.Close()
	return fetchSiteState(ctx, member)
}

// trustedState returns a state that is safe to base a change on. The state that a page shows may come from a
// compromised worker, which could map a name to another node, or a version to its own image.
func (s *Server) trustedState(ctx context.Context, shown siteState) (siteState, error) {
	site, err := s.newClient(ctx, "")
	if err != nil {
		return siteState{}, err
	}
	defer site.Close()
	if site.Masters == nil { // the user chose the node
		return shown, nil
	}
	return fetchSiteState(ctx, site.Masters)
}

func fetchSiteState(ctx context.Context, member *api.Client) (now siteState, err error) {
	if now.Status, err = api.Call(ctx, member, api.GetStatus, nil); err != nil {
		return now, err
	}
	now.Name = cmp.Or(member.Site, now.Status.SiteName)
	var rows []api.Node
	var wg errgroup.Group
	wg.Go(func() (err error) { rows, err = api.Call(ctx, member, api.GetNodes, nil); return err })
	wg.Go(func() (err error) { now.Me, err = api.Call(ctx, member, api.GetMe, nil); return err })
	wg.Go(func() error {
		// These calls fail on a machine without a site, and its status explains that.
		access, _ := api.Call(ctx, member, api.GetUsers, nil)
		now.Users = access.Users
		now.Rollout, _ = api.Call(ctx, member, api.GetRollout, nil)
		now.Config, _ = api.Call(ctx, member, api.GetConfig, nil)
		return nil
	})
	if err := wg.Wait(); err != nil {
		return now, err
	}
	rows, now.Pending = api.SplitPending(rows)
	now.Machines = machinesOf(rows)
	now.names = namesPattern(now.Machines)
	return now, nil
}

// CanCall reports whether the current user may call a route. Pages hide the actions that are not permitted.
func (s siteState) CanCall(method, path string) bool {
	need, open := api.RequiredLevel(method, path)
	return open && s.Me.Role.Includes(need)
}

// nodeClient returns a client for one machine. If the machine cannot be addressed by ID, it falls back to the site's
// client, provided that this reaches the same machine.
func (s *Server) nodeClient(ctx context.Context, id string) (*api.Client, error) {
	client, err := s.newClient(ctx, id)
	if err == nil {
		return client, nil
	}
	member, other := s.newClient(ctx, "")
	if other != nil {
		return nil, err
	}
	if status, other := api.Call(ctx, member, api.GetStatus, nil); other != nil || status.ID != id {
		member.Close()
		return nil, err
	}
	return member, nil
}

// nodeDetails is a machine's own status and events.
type nodeDetails struct {
	Status api.Status
	Events []api.Event // newest first
}

// maxEvents is the number of log entries that a page shows.
const maxEvents = 100

// detailsQuery returns the cached query for a machine's details.
func (s *Server) detailsQuery(id string) *cachedQuery[nodeDetails] {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.details[id]
	if q == nil {
		q = &cachedQuery[nodeDetails]{fetch: func(ctx context.Context) (nodeDetails, error) { return s.fetchDetails(ctx, id) }}
		s.details[id] = q
	}
	return q
}

// fetchDetails fetches the status and events from the machine itself.
func (s *Server) fetchDetails(ctx context.Context, id string) (details nodeDetails, err error) {
	client, err := s.nodeClient(ctx, id)
	if err != nil {
		return details, err
	}
	defer client.Close()
	if details.Status, err = api.Call(ctx, client, api.GetStatus, nil); err != nil {
		return details, err
	}
	details.Events, err = api.Call(ctx, client, api.GetEvents, nil)
	details.Events = latest(details.Events)
	return details, err
}

// fetchAudit fetches the audit log of the queried node.
func (s *Server) fetchAudit(ctx context.Context) ([]api.AuditEntry, error) {
	member, err := s.newClient(ctx, "")
	if err != nil {
		return nil, err
	}
	defer member.Close()
	all, err := api.Call(ctx, member, api.GetAudit, nil)
	return latest(all), err
}

// latest reverses log in place and returns its first maxEvents entries.
func latest[E any](log []E) []E {
	slices.Reverse(log)
	return log[:min(len(log), maxEvents)]
}

// machine is a row of `muster nodes`.
type machine struct {
	api.Node
	// OfflineFor is the time since the machine was last seen, or 0 if it is online.
	OfflineFor time.Duration
	// NeverSeen is true if the machine has not been seen since the queried agent started.
	NeverSeen bool
}

// lastSeenTolerance is the largest difference between the LastSeen times of online machines.
const lastSeenTolerance = time.Second

// machinesOf determines which machines are offline. All times come from the queried node's clock, and it reports online
// machines as just seen.
func machinesOf(rows []api.Node) []machine {
	var now time.Time
	for _, row := range rows {
		if row.LastSeen.After(now) {
			now = row.LastSeen
		}
	}
	all := make([]machine, len(rows))
	for i, row := range rows {
		all[i] = machine{Node: row, NeverSeen: row.LastSeen.IsZero()}
		if gone := now.Sub(row.LastSeen); gone > lastSeenTolerance && !all[i].NeverSeen {
			all[i].OfflineFor = gone
		}
	}
	return all
}

// Name returns the host name, or the ID if there is none.
func (m machine) Name() string { return cmp.Or(m.Hostname, m.ID) }

// IsOffline reports whether the machine is offline.
func (m machine) IsOffline() bool { return m.NeverSeen || m.OfflineFor > 0 }

// State returns the machine's status badge.
func (m machine) State() badge {
	switch {
	case m.IsOffline():
		return badge{"unreachable", toneBad}
	case m.Ready:
		return badge{"ready", toneGood}
	case m.Phase == api.PhaseBlocked:
		return badge{string(m.Phase), toneBad}
	case m.Phase == api.PhaseUnready, m.Phase == api.PhaseRunning:
		return badge{"not ready", toneBusy}
	}
	return badge{cmp.Or(string(m.Phase), "unknown"), toneBusy}
}

// LastSeenLabel describes when the machine was last seen.
func (m machine) LastSeenLabel() string {
	switch {
	case m.NeverSeen:
		return "unknown"
	case m.OfflineFor > 0:
		return formatDuration(m.OfflineFor) + " ago"
	}
	return "now"
}

// PathLabel describes the network path from the queried node to the machine.
func (m machine) PathLabel() string {
	return map[api.Path]string{
		api.PathSelf: "connected", api.PathDirect: "direct", api.PathRelay: "relayed",
		api.PathIdle: "idle", api.PathLAN: "LAN", api.PathNone: "no path",
	}[m.Path]
}

// formatDuration formats d in a single unit, rounded down.
func formatDuration(d time.Duration) string {
	count, unit := int(d.Seconds()), "s"
	switch {
	case d >= 48*time.Hour:
		count, unit = int(d.Hours())/24, "days"
	case d >= 2*time.Hour:
		count, unit = int(d.Hours()), "h"
	case d >= 2*time.Minute:
		count, unit = int(d.Minutes()), "min"
	}
	return fmt.Sprintf("%d\u00a0%s", count, unit)
}

// badge is a coloured label. The label must be understandable without the colour.
type badge struct {
	Label string
	Tone  tone
}

type tone string

// The tones are defined in page.css.
const (
	toneGood tone = "good"
	toneBusy tone = "busy"
	toneBad  tone = "bad"
)

// ReadyCount returns the number of machines that are online and ready.
func (s siteState) ReadyCount() (n int) {
	for _, m := range s.Machines {
		if m.Ready && !m.IsOffline() {
			n++
		}
	}
	return n
}

// ImageVersions lists the OS image versions in use.
func (s siteState) ImageVersions() string {
	var all []string
	for _, m := range s.Machines {
		if m.ImageVersion != "" {
			all = append(all, m.ImageVersion)
		}
	}
	slices.Sort(all)
	return strings.Join(slices.Compact(all), ", ")
}

// HasKubernetes reports whether any machine has K3s.
func (s siteState) HasKubernetes() bool {
	return slices.ContainsFunc(s.Machines, func(m machine) bool { return m.K3sVersion != "" })
}

// errUnknownMachine is returned for stale links.
var errUnknownMachine = errors.New("node not found. It may have been renamed or removed")

// findMachine returns a machine by name or ID.
func (s siteState) findMachine(name string) (machine, error) {
	i := slices.IndexFunc(s.Machines, func(m machine) bool { return name != "" && (m.Hostname == name || m.ID == name) })
	if i < 0 {
		return machine{}, errUnknownMachine
	}
	return s.Machines[i], nil
}
