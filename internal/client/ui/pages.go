package ui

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

// templates are the templates of the screens, each in the frame that all have. They are read when the first one is shown: the
// agent is the same program, and shows none.
var templates = sync.OnceValue(func() map[string]*template.Template {
	layout := template.Must(template.ParseFS(assets, "page/layout.html"))
	all := map[string]*template.Template{}
	for _, name := range []string{
		"overview", "machines", "machine", "image", "configuration", "editor", "access", "token", "preview",
	} {
		all[name] = template.Must(template.Must(layout.Clone()).ParseFS(assets, "page/"+name+".html"))
	}
	return all
})

// contentTypes are those of the other files. What this machine thinks of their names does not count: Windows may call a script
// plain text, and the browser would not run it.
var contentTypes = map[string]string{
	".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.pageHandler("overview", "What is wrong"))
	mux.HandleFunc("GET /machines", s.pageHandler("machines", "Machines"))
	mux.HandleFunc("GET /machines/{machine}", s.handleMachine)
	mux.HandleFunc("GET /image", s.pageHandler("image", "Image"))
	mux.HandleFunc("GET /configuration", s.pageHandler("configuration", "Configuration"))
	mux.HandleFunc("GET /configuration/text", s.handleEditor)
	mux.HandleFunc("POST /configuration/text", s.handleSaveDraft)
	mux.HandleFunc("GET /access", s.handleAccess)
	mux.HandleFunc("GET /token", s.handleToken)
	mux.HandleFunc("GET /do/{action}", s.handlePreview)
	mux.HandleFunc("POST /do/{action}", s.handleAction)
	mux.HandleFunc("GET /static/{file}", func(w http.ResponseWriter, r *http.Request) {
		file := r.PathValue("file")
		if contentTypes[path.Ext(file)] == "" {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", contentTypes[path.Ext(file)])
		http.ServeFileFS(w, r, assets, "page/"+file)
	})
	return mux
}

// view is what a template gets.
type view struct {
	siteState
	// UpdatedAt is when the site said that, the zero time if nobody has answered yet; Err says why it is not new.
	UpdatedAt time.Time
	Err       error

	Title string
	// Root is what all links are below, Path the page's own place there, and URL that with all that was asked.
	Root, Path, URL string
	// NoRefresh says that the page does not renew itself: somebody is about to decide something on it.
	NoRefresh bool
	Notice    notice
	// Body is what one screen alone shows.
	Body any
}

// notice is what came of something that was done here.
type notice struct {
	Text   string
	Failed bool
}

// view asks for what all screens show.
func (s *Server) view(r *http.Request, title string) view {
	site := s.site.get(r.Context(), s.ctx, &s.queries)
	v := view{siteState: site.Value, UpdatedAt: site.UpdatedAt, Err: site.Err, Title: title, Root: s.auth.root}
	v.Path, v.URL = strings.TrimPrefix(r.URL.Path, "/"), strings.TrimPrefix(r.URL.RequestURI(), "/")
	v.Status.Conditions = mergeConditions(v.Status, s.coordinatorStatus(r.Context(), v.Status))
	s.mu.Lock()
	defer s.mu.Unlock()
	if result, err := strconv.Atoi(r.FormValue("said")); err == nil && result >= 0 && result < len(s.notices) {
		v.Notice = s.notices[result]
	}
	if v.Notice.Text == "" && v.Path == "image" {
		v.Notice = s.fetchNotice
	}
	return v
}

// optionalQueryTimeout is for how long a page waits for what it can do without.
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

func render(w http.ResponseWriter, name string, v view) {
	var page bytes.Buffer
	if err := templates()[name].Execute(&page, v); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = page.WriteTo(w) // the browser is gone when this fails
}

// pageHandler is a page that needs nothing but what all of them know.
func (s *Server) pageHandler(name, title string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { render(w, name, s.view(r, title)) }
}

// handleMachine shows a machine, as the others see it and as it sees itself.
func (s *Server) handleMachine(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, r.PathValue("machine"))
	m, err := v.findMachine(r.PathValue("machine"))
	if err != nil {
		if !v.UpdatedAt.IsZero() {
			w.WriteHeader(http.StatusNotFound)
			v.Notice = notice{err.Error(), true}
		}
		render(w, "machines", v)
		return
	}
	result := s.detailsQuery(m.ID).get(r.Context(), s.ctx, &s.queries)
	v.Body = struct {
		machine
		Details    queryResult[nodeDetails]
		Conditions condition.Reports
	}{m, result, m.conditions(result.Value.Status, v.Status)}
	render(w, "machine", v)
}

// handleAccess shows who may ask the site, and to an admin also who did.
func (s *Server) handleAccess(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "Access")
	if v.CanCall(http.MethodGet, "/v1/audit") {
		v.Body = s.audit.get(r.Context(), s.ctx, &s.queries).Value
	}
	render(w, "access", v)
}

// handleToken shows the secret that lets machines in, to whom the site tells it.
func (s *Server) handleToken(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "The token")
	v.NoRefresh = true
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	token, err := callMaster(ctx, s, v.siteState, api.GetToken, nil)
	if v.Body = token; err != nil {
		v.Body, v.Notice = nil, notice{Text: err.Error(), Failed: true}
	}
	render(w, "token", v)
}

// NavLinks are the links on top.
func (v view) NavLinks() []navLink {
	return []navLink{
		{".", "What is wrong", v.Path == ""},
		{"machines", "Machines", strings.HasPrefix(v.Path, "machines")},
		{"image", "Image", v.Path == "image"},
		{"configuration", "Configuration", strings.HasPrefix(v.Path, "configuration")},
		{"access", "Access", v.Path == "access" || v.Path == "token"},
	}
}

type navLink struct {
	Path, Name string
	Active     bool
}

// phases are those of a rollout that nothing stops, in their order.
var phases = []rollout.Phase{rollout.PhaseStaging, rollout.PhaseCanary, rollout.PhaseMasters, rollout.PhaseWorkers, rollout.PhaseDone}

// Phases are all of them, and which ones the rollout has behind it.
func (v view) Phases() (all []phase) {
	now := slices.Index(phases, v.Rollout.State)
	for i, name := range phases {
		all = append(all, phase{name, i < now, i == now})
	}
	return all
}

type phase struct {
	Name          rollout.Phase
	Done, Current bool
}

// UpgradedCount counts the machines that run the target.
func (v view) UpgradedCount() (n int) {
	for _, m := range v.Rollout.Machines {
		if m.Step == rollout.Done {
			n++
		}
	}
	return n
}

// RolloutStepTone is the colour of a machine's step.
func (v view) RolloutStepTone(step rollout.Step) tone {
	switch step {
	case rollout.Done:
		return toneGood
	case rollout.Offline:
		return toneBad
	}
	return toneBusy
}

// InProgress tells whether a rollout is on its way.
func (v view) InProgress() bool {
	return v.Rollout.State != rollout.PhaseDone && slices.Contains(phases, v.Rollout.State)
}

// CanResume reports whether there is something to resume: a pause, a halt or a rollback.
func (v view) CanResume() bool {
	stopped := v.Rollout.State == rollout.PhasePaused || v.Rollout.State == rollout.PhaseHalted
	return stopped || v.Rollout.Conditions.Has(condition.RolloutRollingBack)
}

// PreviousImages are the images that the site was told to run before, the latest first, each once.
func (v view) PreviousImages() (all []rollout.HistoryEntry) {
	for _, entry := range slices.Backward(v.Rollout.History) {
		same := func(other rollout.HistoryEntry) bool { return other.Digest == entry.Digest }
		if entry.Digest != "" && entry.Digest != v.Rollout.Target.Digest && !slices.ContainsFunc(all, same) {
			all = append(all, entry)
		}
	}
	return all
}
