package webui

import (
	"bytes"
	"context"
	"embed"
	"html/template"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

//go:embed page
var assets embed.FS

// templates returns the page templates, each combined with the layout. They are parsed lazily, because the agent is the
// same binary and never needs them.
var templates = sync.OnceValue(func() map[string]*template.Template {
	layout := template.Must(template.ParseFS(assets, "page/layout.html"))
	all := map[string]*template.Template{"fleet": template.Must(template.ParseFS(assets, "page/fleet.html"))}
	for _, name := range []string{
		"overview", "nodes", "node", "image", "configuration", "text", "access", "token", "preview",
	} {
		all[name] = template.Must(template.Must(layout.Clone()).ParseFS(assets, "page/"+name+".html"))
	}
	return all
})

// contentTypes maps the extensions of static files. The system's MIME table is not used: Windows may map .js to
// text/plain, and the browser would not run the script.
var contentTypes = map[string]string{
	".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.pageHandler("overview", "Overview"))
	mux.HandleFunc("GET /nodes", s.pageHandler("nodes", "Nodes"))
	mux.HandleFunc("GET /nodes/{node}", s.handleMachine)
	mux.HandleFunc("GET /image", s.pageHandler("image", "Rollout"))
	mux.HandleFunc("GET /configuration", s.pageHandler("configuration", "Configuration"))
	mux.HandleFunc("GET /configuration/text", s.handleConfigText)
	mux.HandleFunc("GET /access", s.handleAccess)
	mux.HandleFunc("GET /token", s.handleToken)
	mux.HandleFunc("GET /do/{action}", s.handlePreview)
	mux.HandleFunc("POST /do/{action}", s.handleAction)
	mux.HandleFunc("GET /static/{file}", handleStatic)
	return mux
}

func handleStatic(w http.ResponseWriter, r *http.Request) {
	file := r.PathValue("file")
	if contentTypes[path.Ext(file)] == "" {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", contentTypes[path.Ext(file)])
	http.ServeFileFS(w, r, assets, "page/"+file)
}

// view is the data passed to a template.
type view struct {
	siteState
	// UpdatedAt is when the state was fetched, or zero if it never was. Err is the reason why it is stale.
	UpdatedAt time.Time
	Err       error

	Title string
	// Root is the prefix of all links. Path is the page's path relative to Root, and URL is Path with the query.
	Root, Path, URL string
	// SiteName and FleetRoot are set if the site was opened from the fleet page.
	SiteName, FleetRoot string
	// NoRefresh disables automatic refresh, for pages that wait for user input.
	NoRefresh bool
	Notice    notice
	// Body holds page-specific data.
	Body any
}

// notice is the result of an action.
type notice struct {
	Text   string
	Failed bool
}

// view fetches the data that all pages share.
func (s *Server) view(r *http.Request, title string) view {
	site := s.site.get(r.Context(), s.ctx, &s.queries)
	v := view{siteState: site.Value, UpdatedAt: site.UpdatedAt, Err: site.Err, Title: title, Root: s.root}
	v.SiteName, v.FleetRoot = s.siteName, s.fleetRoot
	v.Path, v.URL = strings.TrimPrefix(r.URL.Path, "/"), strings.TrimPrefix(r.URL.RequestURI(), "/")
	coordinator := s.coordinatorStatus(r.Context(), v.Status)
	v.Status.Conditions = mergeConditions(v.Status, coordinator)
	v.Status.Workloads = slices.Concat(coordinator.Workloads, v.Status.Workloads)
	s.mu.Lock()
	defer s.mu.Unlock()
	if result, err := strconv.Atoi(r.FormValue("notice")); err == nil && result >= 0 && result < len(s.notices) {
		v.Notice = s.notices[result]
	}
	if v.Notice.Text == "" && v.Path == "image" {
		v.Notice = s.fetchNotice
	}
	return v
}

// optionalQueryTimeout is how long a page waits for optional data.
const optionalQueryTimeout = 300 * time.Millisecond

// coordinatorStatus returns the status of the coordinator, which alone has the planner's conditions. It is zero if member
// is the coordinator, or if the coordinator is unreachable.
func (s *Server) coordinatorStatus(ctx context.Context, member api.Status) api.Status {
	if member.Coordinator == "" || member.Coordinator == member.ID {
		return api.Status{}
	}
	ctx, cancel := context.WithTimeout(ctx, optionalQueryTimeout)
	defer cancel()
	result := s.detailsQuery(member.Coordinator).get(ctx, s.ctx, &s.queries)
	if result.Err != nil {
		return api.Status{}
	}
	return result.Value.Status
}

func render(w http.ResponseWriter, name string, v any) {
	var page bytes.Buffer
	if err := templates()[name].Execute(&page, v); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = page.WriteTo(w) // fails only if the browser has disconnected
}

// pageHandler returns a handler for a page that needs only the shared data.
func (s *Server) pageHandler(name, title string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { render(w, name, s.view(r, title)) }
}

// handleMachine shows a machine's own status, and its status as the site reports it.
func (s *Server) handleMachine(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, r.PathValue("node"))
	m, err := v.findMachine(r.PathValue("node"))
	if err != nil {
		if !v.UpdatedAt.IsZero() {
			w.WriteHeader(http.StatusNotFound)
			v.Notice = notice{err.Error(), true}
		}
		render(w, "nodes", v)
		return
	}
	result := s.detailsQuery(m.ID).get(r.Context(), s.ctx, &s.queries)
	v.Body = struct {
		machine
		Details    queryResult[nodeDetails]
		Conditions condition.Reports
	}{m, result, m.conditions(result.Value.Status, v.Status)}
	render(w, "node", v)
}

// handleAccess shows the site's users, and for an admin also the audit log.
func (s *Server) handleAccess(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "Access")
	if v.CanCall(http.MethodGet, "/v1/audit") {
		v.Body = s.audit.get(r.Context(), s.ctx, &s.queries).Value
	}
	render(w, "access", v)
}

// handleToken shows the network token, if the user may read it.
func (s *Server) handleToken(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "Network token")
	v.NoRefresh = true
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	token, err := callMaster(ctx, s, v.siteState, api.GetToken, nil)
	if v.Body = token; err != nil {
		v.Body, v.Notice = nil, notice{Text: err.Error(), Failed: true}
	}
	render(w, "token", v)
}

// NavLinks returns the links of the navigation bar.
func (v view) NavLinks() []navLink {
	return []navLink{
		{".", "Overview", v.Path == ""},
		{"nodes", "Nodes", strings.HasPrefix(v.Path, "nodes")},
		{"image", "Rollout", v.Path == "image"},
		{"configuration", "Configuration", strings.HasPrefix(v.Path, "configuration")},
		{"access", "Access", v.Path == "access" || v.Path == "token"},
	}
}

type navLink struct {
	Path, Name string
	Active     bool
}

// phases lists the phases of an uninterrupted rollout, in order.
var phases = []rollout.Phase{
	rollout.PhaseStaging, rollout.PhaseCanary, rollout.PhaseMasters, rollout.PhaseWorkers, rollout.PhaseApplication,
	rollout.PhaseDone,
}

// Phases returns the rollout's phases, marking the completed and current ones.
func (v view) Phases() (all []phase) {
	now := slices.Index(phases, v.Rollout.State)
	if v.Rollout.State == rollout.PhaseVerifying { // it is the end of that phase, and usually takes no time
		now = slices.Index(phases, rollout.PhaseWorkers)
	}
	for i, name := range phases {
		if name != rollout.PhaseApplication || v.Rollout.Target.IsBundle {
			all = append(all, phase{name, i < now, i == now})
		}
	}
	return all
}

type phase struct {
	Name          rollout.Phase
	Done, Current bool
}

// UpgradedCount returns the number of machines that run the target image.
func (v view) UpgradedCount() (n int) {
	for _, m := range v.Rollout.Machines {
		if m.Step == rollout.Done {
			n++
		}
	}
	return n
}

// RolloutStepTone returns the colour of a rollout step.
func (v view) RolloutStepTone(step rollout.Step) tone {
	switch step {
	case rollout.Done:
		return toneGood
	case rollout.Offline:
		return toneBad
	}
	return toneBusy
}

// InProgress reports whether a rollout is running.
func (v view) InProgress() bool {
	return v.Rollout.State != rollout.PhaseDone && slices.Contains(phases, v.Rollout.State)
}

// CanResume reports whether there is something to resume: a pause, a halt or a rollback.
func (v view) CanResume() bool {
	return v.Rollout.State == rollout.PhasePaused || v.Rollout.State == rollout.PhaseHalted
}

// PreviousImages returns the earlier rollout targets, newest first and without duplicates.
func (v view) PreviousImages() (all []rollout.HistoryEntry) {
	for _, entry := range slices.Backward(v.Rollout.History) {
		same := func(other rollout.HistoryEntry) bool { return other.Digest == entry.Digest }
		if entry.Digest != "" && entry.Digest != v.Rollout.Target.Digest && !slices.ContainsFunc(all, same) {
			all = append(all, entry)
		}
	}
	return all
}
