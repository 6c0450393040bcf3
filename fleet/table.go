package fleet

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
)

const (
	// MaxAge is the age at which a response is renewed even if the relays report no change.
	MaxAge = time.Hour
	// listInterval is how often a [Monitor] asks the relays.
	listInterval = 15 * time.Second
	// changedMinAge limits the calls to a site that keeps announcing changes. Together with listInterval, it is under
	// the minute within which a [Monitor] shows a new verdict.
	changedMinAge = 30 * time.Second

	// A site that no relay lists is dialled only briefly: it may be on this LAN, or refuse the user's key.
	dialTimeout, absentDialTimeout = 25 * time.Second, 3 * time.Second
)

// Table holds the last known state of each site. It is safe for concurrent use.
type Table struct {
	config client.Config

	mu       sync.Mutex
	entries  map[string]entry // by name
	presence client.Presence  // of the last Refresh
}

// entry is a row with what the relays reported when it was checked.
type entry struct {
	Row
	// Presence lists the site's machines at the relays, each with its counter.
	Presence string `json:"presence"`
	// Key is the site file's key, which tells a site from an earlier one with the same name.
	Key string `json:"key"`
}

// OpenTable returns a table with the rows that earlier commands have cached.
func OpenTable(cfg client.Config) *Table {
	t := &Table{config: cfg, entries: map[string]entry{}}
	t.readCache()
	return t
}

// readCache takes the rows that another command has checked more recently. Otherwise a [Monitor] would write its older
// response of an offline site over the last one.
func (t *Table) readCache() {
	var cached map[string]entry
	if text, err := os.ReadFile(t.cachePath()); err != nil || json.Unmarshal(text, &cached) != nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, e := range cached {
		if e.CheckedAt.After(t.entries[name].CheckedAt) {
			t.entries[name] = e
		}
	}
}

// cachePath depends on the directory of the site files, because two fleets may use the same names.
func (t *Table) cachePath() string {
	dir, _ := filepath.Abs(t.config.SitesDir()) // on failure, fleets share a cache
	sum := sha256.Sum256([]byte(dir))
	return filepath.Join(t.config.Dir, fmt.Sprintf("sites-cache-%x.json", sum[:4]))
}

// Rows returns the last known state of each of the sites, in the same order.
func (t *Table) Rows(sites []api.Site) []Row {
	rows := make([]Row, len(sites))
	for i, site := range sites {
		rows[i] = withStall(t.entry(site).Row)
	}
	return rows
}

func (t *Table) entry(site api.Site) entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, cached := t.entries[site.Name]
	if !cached || (site.ID == "" && e.Key != site.Key) {
		e = entry{Row: Row{State: StateUnknown, Reason: "The site has not been checked yet."}}
	}
	e.Name, e.Labels = site.Name, site.Labels
	return e
}

// RefreshOptions limit the calls of [Table.Refresh].
type RefreshOptions struct {
	// OnlyChanged skips the sites that responded within [MaxAge], if the relays report no change since.
	OnlyChanged bool
	// MinAge skips the sites that were checked more recently, unless the relays report a change.
	MinAge time.Duration
	// Progress is called after each site. It may be nil.
	Progress func(done, total int)
}

// Refresh calls the sites and caches their rows.
func (t *Table) Refresh(ctx context.Context, sites []api.Site, opts RefreshOptions) error {
	presence, err := t.config.Presence(ctx, sites...)
	if err != nil {
		return err
	}
	t.readCache()
	done, changed := 0, false
	forEach(ctx, maxParallelChecks, sites, func(site api.Site) {
		e := t.entry(site)
		present := fingerprint(presence.Listings(site))
		rescues := presence.Rescues(site)
		for _, r := range rescues {
			present += r.ID.String() + " "
		}
		due := e.isDue(present, opts)
		if due {
			e = entry{t.withRescues(ctx, t.check(ctx, site, presence, e.Row), site, rescues), present, site.Key}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		if due && ctx.Err() == nil { // an interrupted call says nothing about the site
			t.entries[site.Name], changed = e, true
		}
		if done++; opts.Progress != nil {
			opts.Progress(done, len(sites))
		}
	})
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.presence = presence; changed {
		_ = durable.WriteJSON(t.cachePath(), t.entries) // the table works without a cache
	}
	return ctx.Err()
}

// fingerprint returns a text that changes when the relays' entries call for another check. It is empty without entries.
func fingerprint(listings []client.Listing) string {
	var all []string
	for _, l := range listings {
		isCloned, isConnected := l.Duplicate.IsValid(), l.Error == ""
		all = append(all, fmt.Sprintf("%s:%d:%t:%t ", l.ID, l.Counter, isCloned, isConnected))
	}
	slices.Sort(all)
	return strings.Join(slices.Compact(all), "")
}

func (e entry) isDue(present string, opts RefreshOptions) bool {
	age := time.Since(e.CheckedAt)
	if age < 0 || age >= MaxAge || (present == "") != (e.Presence == "") {
		return true
	}
	if present != e.Presence && age >= changedMinAge {
		return true
	}
	isSettled := e.IsUp() && e.State != StateConflict && !e.awaitsAdmin()
	isUnchanged := present != "" && present == e.Presence && isSettled
	return age >= opts.MinAge && (!opts.OnlyChanged || !isUnchanged)
}

// check returns the row that follows last.
func (t *Table) check(ctx context.Context, site api.Site, presence client.Presence, last Row) Row {
	row := last
	row.CheckedAt = time.Now().UTC()
	machines, _ := presence.Machines(site)
	timeout := dialTimeout
	if len(site.Relays) > 0 && len(machines) == 0 {
		timeout = absentDialTimeout
	}
	found, err := t.query(ctx, site, presence, timeout)
	if errors.Is(err, api.ErrNoAgent) && len(machines) > 0 { // the many concurrent calls may have delayed this one
		found, err = t.query(ctx, site, presence, timeout)
	}
	summary := bounded(found.Summary)
	if summary.Nodes > 0 {
		row.Summary, row.SeenAt = summary, row.CheckedAt
	}
	row.Reason = ""
	if len(summary.Conditions) > 0 {
		first := summary.Conditions[0]
		first.Remedy = condition.Remedy{}
		row.Reason = string(first.Type) + ": " + first.String()
	}
	switch exit, _ := errors.AsType[*api.ExitError](err); {
	case errors.Is(err, errForming):
		row.State, row.Summary.Site = StateForming, ""
	case err == nil && site.ID == "":
		row.State = StateUnconfirmed
		row.Reason = strings.TrimSpace("Run `muster fleet accept " + site.Name + "`. " + row.Reason)
	case err == nil && summary.IsMaster:
		row.State = State(summary.Health.Verdict())
	case hasOnlyUnpinnedMaster(found, err):
		row.State, row.Reason = StateUnconfirmed, "Only a master that is not pinned responds. If it is yours, run "+
			"`muster fleet accept "+site.Name+"`."
		found.NonMembers = nil
	case err == nil:
		row.State, row.Reason = StateDegraded, "Only a worker responds. If it is the master now, run "+
			"`muster fleet accept "+site.Name+"`. "+row.Reason
	case errors.Is(err, client.ErrConflict):
		row.State, row.Reason = StateConflict, sanitize.Line(err.Error())
	case exit != nil && exit.Code == api.ExitRefused:
		row.State, row.Reason = StateRefused, "The site or its relay does not accept this machine's key."
	case !errors.Is(err, api.ErrNoAgent):
		row.State, row.Reason = StateError, Shorten(err.Error())
	case len(site.Members) == 0 && len(site.Revoked) > 0:
		row.State, row.Reason = StateOffline, "All its nodes are revoked. Run `muster fleet cloud-config "+site.Name+" --rebuild`."
	default:
		row.State, row.Reason = explainAbsence(site, presence)
	}
	return withOutdated(withUnjoined(withPinChanges(row, found), found.NonMembers), presence.Listings(site))
}

// hasOnlyUnpinnedMaster is true for a spare whose peer is down. A site's ID is public, so it is also true for an impostor.
func hasOnlyUnpinnedMaster(found client.Inspection, err error) bool {
	return (err == nil || errors.Is(err, api.ErrNoAgent)) && slices.ContainsFunc(found.NonMembers, client.Claim.IsFromMaster)
}

func withPinChanges(row Row, found client.Inspection) Row {
	row.PinChanges = shortenAll(found.PinChanges)
	row.HasNewToken = found.HasNewToken
	if len(row.PinChanges) > 0 && row.State != StateConflict {
		row.Reason = strings.TrimSpace(fmt.Sprintf("%s Not pinned yet: %s. Run `muster fleet accept %s`.",
			row.Reason, Shorten(strings.Join(row.PinChanges, ", ")), row.Name))
	}
	return row
}

var errForming = errors.New("the site has no master yet")

// query calls a site. The result may be partly set despite an error.
func (t *Table) query(
	ctx context.Context, site api.Site, presence client.Presence, timeout time.Duration,
) (client.Inspection, error) {
	if site.ID != "" {
		return t.config.Inspect(ctx, site, presence, timeout)
	}
	contact := t.config.Contact(ctx, site, presence)
	master, err := contact.Master()
	if errors.Is(err, api.ErrNoAgent) && len(contact.Claims) > 0 {
		return client.Inspection{Summary: contact.Claims[0].Summary}, errForming
	}
	return client.Inspection{Summary: master.Summary}, err
}

// Monitor keeps a table up to date for the sites that a selector selects.
type Monitor struct {
	Table    *Table
	Selector string
	// MinAge is the time between two calls to a site that does not respond, or that no relay lists.
	MinAge time.Duration

	mu    sync.Mutex
	sites []api.Site
	err   error
}

// Run reads the site files and asks the relays again and again, until ctx is done.
func (m *Monitor) Run(ctx context.Context) {
	for {
		sites, err := Select(m.Table.config, m.Selector)
		m.mu.Lock()
		if m.err = err; err == nil { // a file may be in the middle of a merge
			m.sites = sites
		}
		sites = m.sites
		m.mu.Unlock()
		if err := m.Table.Refresh(ctx, sites, RefreshOptions{OnlyChanged: true, MinAge: m.MinAge}); err != nil {
			m.mu.Lock()
			m.err = err
			m.mu.Unlock()
		}
		if process.Sleep(ctx, listInterval) != nil {
			return
		}
	}
}

// Rows returns the current rows, problems first. The error says why they may be incomplete or out of date.
func (m *Monitor) Rows() ([]Row, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	rows := m.Table.Rows(m.sites)
	Sort(rows)
	return rows, m.err
}
