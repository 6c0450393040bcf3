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
	"github.com/muster-edge/muster/roles/rollout"
)

//go:embed page
var files embed.FS

// pages are the templates of the screens, each in the frame that all have. They are read when the first one is shown: the
// agent is the same program, and shows none.
var pages = sync.OnceValue(func() map[string]*template.Template {
	frame := template.Must(template.ParseFS(files, "page/frame.html"))
	all := map[string]*template.Template{}
	for _, name := range []string{
		"wrong", "machines", "machine", "image", "configuration", "text", "access", "token", "proposal",
	} {
		all[name] = template.Must(template.Must(frame.Clone()).ParseFS(files, "page/"+name+".html"))
	}
	return all
})

// types are those of the other files. What this machine thinks of their names does not count: Windows may call a script
// plain text, and the browser would not run it.
var types = map[string]string{
	".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.screen("wrong", "What is wrong"))
	mux.HandleFunc("GET /machines", s.screen("machines", "Machines"))
	mux.HandleFunc("GET /machines/{machine}", s.one)
	mux.HandleFunc("GET /image", s.screen("image", "Image"))
	mux.HandleFunc("GET /configuration", s.screen("configuration", "Configuration"))
	mux.HandleFunc("GET /configuration/text", s.text)
	mux.HandleFunc("POST /configuration/text", s.write)
	mux.HandleFunc("GET /access", s.access)
	mux.HandleFunc("GET /token", s.token)
	mux.HandleFunc("GET /do/{deed}", s.propose)
	mux.HandleFunc("POST /do/{deed}", s.do)
	mux.HandleFunc("GET /static/{file}", func(w http.ResponseWriter, r *http.Request) {
		file := r.PathValue("file")
		if types[path.Ext(file)] == "" {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", types[path.Ext(file)])
		http.ServeFileFS(w, r, files, "page/"+file)
	})
	return mux
}

// view is what a template gets.
type view struct {
	seen
	// At is when the site said that, the zero time if nobody has answered yet; Err says why it is not new.
	At  time.Time
	Err error

	Title string
	// Root is what all links are below, Path the page's own place there, and URL that with all that was asked.
	Root, Path, URL string
	// Still says that the page does not renew itself: somebody is about to decide something on it.
	Still  bool
	Notice notice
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
	site := s.site.put(r.Context(), s.life, &s.asking)
	v := view{seen: site.Known, At: site.At, Err: site.Err, Title: title, Root: s.gate.root}
	v.Path, v.URL = strings.TrimPrefix(r.URL.Path, "/"), strings.TrimPrefix(r.URL.RequestURI(), "/")
	v.Waiting = union(v.Waiting, s.planned(r.Context(), v.Status))
	s.mu.Lock()
	defer s.mu.Unlock()
	if said, err := strconv.Atoi(r.FormValue("said")); err == nil && said >= 0 && said < len(s.notices) {
		v.Notice = s.notices[said]
	}
	if v.Notice.Text == "" && v.Path == "image" {
		v.Notice = s.fetching
	}
	return v
}

// glance is for how long a page waits for what it can do without.
const glance = 300 * time.Millisecond

// planned is what the coordinator waits for: it alone knows what it plans. It may be the machine that was asked, or
// there may be no way to it.
func (s *Server) planned(ctx context.Context, member api.Status) []string {
	if member.Coordinator == "" || member.Coordinator == member.ID {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, glance)
	defer cancel()
	said := s.itself(member.Coordinator).put(ctx, s.life, &s.asking)
	if said.Err != nil {
		return nil
	}
	return said.Known.Waiting
}

// union adds to sentences those that they lack.
func union(a, b []string) []string {
	known := func(sentence string) bool { return slices.Contains(a, sentence) }
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), known)...)
}

func show(w http.ResponseWriter, name string, v view) {
	var page bytes.Buffer
	if err := pages()[name].Execute(&page, v); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = page.WriteTo(w) // the browser is gone when this fails
}

// screen is a page that needs nothing but what all of them know.
func (s *Server) screen(name, title string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { show(w, name, s.view(r, title)) }
}

// one shows a machine, as the others see it and as it sees itself.
func (s *Server) one(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, r.PathValue("machine"))
	m, err := v.find(r.PathValue("machine"))
	if err != nil {
		if !v.At.IsZero() {
			w.WriteHeader(http.StatusNotFound)
			v.Notice = notice{err.Error(), true}
		}
		show(w, "machines", v)
		return
	}
	said := s.itself(m.ID).put(r.Context(), s.life, &s.asking)
	others := slices.DeleteFunc(slices.Clone(v.Waiting), func(sentence string) bool {
		subject, _, _ := strings.Cut(sentence, " ")
		return strings.TrimSuffix(subject, ":") != m.Name()
	})
	v.Body = struct {
		machine
		Itself  answer[told]
		Waiting []string
	}{m, said, union(said.Known.Waiting, others)}
	show(w, "machine", v)
}

// access shows who may ask the site, and to an admin also who did.
func (s *Server) access(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "Access")
	if v.May(http.MethodGet, "/v1/audit") {
		v.Body = s.audit.put(r.Context(), s.life, &s.asking).Known
	}
	show(w, "access", v)
}

// token shows the secret that lets machines in, to whom the site tells it.
func (s *Server) token(w http.ResponseWriter, r *http.Request) {
	v := s.view(r, "The token")
	v.Still = true
	ctx, cancel := context.WithTimeout(r.Context(), askTimeout)
	defer cancel()
	token, err := askMaster(ctx, s, v.seen, api.GetToken, nil)
	if v.Body = token; err != nil {
		v.Body, v.Notice = nil, notice{Text: err.Error(), Failed: true}
	}
	show(w, "token", v)
}

// Screens are the links on top.
func (v view) Screens() []screenLink {
	return []screenLink{
		{".", "What is wrong", v.Path == ""},
		{"machines", "Machines", strings.HasPrefix(v.Path, "machines")},
		{"image", "Image", v.Path == "image"},
		{"configuration", "Configuration", strings.HasPrefix(v.Path, "configuration")},
		{"access", "Access", v.Path == "access" || v.Path == "token"},
	}
}

type screenLink struct {
	Path, Name string
	Here       bool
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
	Name      rollout.Phase
	Over, Now bool
}

// Arrived counts the machines that run the target.
func (v view) Arrived() (n int) {
	for _, m := range v.Rollout.Machines {
		if m.Step == rollout.Done {
			n++
		}
	}
	return n
}

// Tone is the colour of a machine's step.
func (v view) Tone(step rollout.Step) tone {
	switch step {
	case rollout.Done:
		return good
	case rollout.Off:
		return bad
	}
	return busy
}

// Moving tells whether a rollout is on its way.
func (v view) Moving() bool {
	return v.Rollout.State != rollout.PhaseDone && slices.Contains(phases, v.Rollout.State)
}

// Resumes tells whether there is something to resume: a pause, a halt, or a way back that was begun.
func (v view) Resumes() bool {
	state := v.Rollout.State
	return state == rollout.PhasePaused || state == rollout.PhaseHalted || state != rollout.PhaseStaging && v.Rollout.Reason != ""
}

// Held tells whether a machine stays as it is because a person said so: then its reason names the way back.
func (v view) Held(m api.RolloutMachine) bool {
	return m.Step == rollout.Stays && strings.Contains(m.Reason, "muster rollout resume")
}

// Earlier are the images that the site was told to run before, the latest first, each once.
func (v view) Earlier() (all []rollout.Past) {
	for _, past := range slices.Backward(v.Rollout.Past) {
		same := func(other rollout.Past) bool { return other.Digest == past.Digest }
		if past.Digest != "" && past.Digest != v.Rollout.Target.Digest && !slices.ContainsFunc(all, same) {
			all = append(all, past)
		}
	}
	return all
}
