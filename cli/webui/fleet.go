package webui

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
)

// Fleet is the source of the fleet page.
type Fleet interface {
	// Rows returns the sites, problems first, without blocking. The error says why they may be out of date.
	Rows() ([]fleet.Row, error)
	// Site returns the clients of a site. It is called once for each site that the user opens.
	Site(name string) ClientFunc
}

// ListenFleet is like [Listen] for a server whose first page lists sites. Each site's pages are below sites/NAME/.
func ListenFleet(sites Fleet) (*Server, error) {
	s, err := Listen(nil)
	if err != nil {
		return nil, err
	}
	handlers := map[string]http.Handler{} // by site; guarded by s.mu
	mux := http.NewServeMux()
	mux.HandleFunc("GET /static/{file}", handleStatic)
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { render(w, "fleet", s.fleetView(r, sites)) })
	mux.HandleFunc("/sites/{site}/", func(w http.ResponseWriter, r *http.Request) {
		name := r.PathValue("site")
		if rows, _ := sites.Rows(); !slices.ContainsFunc(rows, func(row fleet.Row) bool { return row.Name == name }) {
			http.NotFound(w, r)
			return
		}
		s.mu.Lock()
		if handlers[name] == nil {
			site := newServer(s.ctx, sites.Site(name), s.root+"sites/"+name+"/")
			site.siteName = name
			site.fleetRoot = s.root
			s.queries.Go(func() { site.waitForQueries(s.ctx) })
			handlers[name] = http.StripPrefix("/sites/"+name, site.routes())
		}
		handler := handlers[name]
		s.mu.Unlock()
		handler.ServeHTTP(w, r)
	})
	s.handler = mux
	return s, nil
}

func (s *Server) waitForQueries(ctx context.Context) {
	<-ctx.Done()
	s.queries.Wait()
}

// maxFleetRows limits the rows that are shown at first, because the page is refreshed every two seconds.
const maxFleetRows = 100

// fleetView is the data of the fleet page.
type fleetView struct {
	Root, Search, Selector string
	State                  fleet.State
	Err                    error
	// Counts covers the sites that match the selector and the search, and Rows those of them that are in State.
	Counts []fleet.StateCount
	Rows   []fleet.Row
	// Matches includes the rows that are not shown.
	Matches int
}

func (s *Server) fleetView(r *http.Request, sites Fleet) fleetView {
	v := fleetView{Root: s.root, Search: r.FormValue("search"), Selector: r.FormValue("sites")}
	selects, err := fleet.ParseSelector(cmp.Or(v.Selector, fleet.All))
	if v.Err = err; err != nil {
		return v
	}
	v.Rows, v.Err = sites.Rows()
	v.Rows = slices.DeleteFunc(v.Rows, func(row fleet.Row) bool { return !selects(row.Name, row.Labels) })
	v.Rows = fleet.Search(v.Rows, v.Search)
	v.Counts = fleet.Count(v.Rows)
	v.State = fleet.State(r.FormValue("state"))
	if v.State != "" {
		v.Rows = slices.DeleteFunc(v.Rows, func(row fleet.Row) bool { return row.State != v.State })
	}
	v.Matches = len(v.Rows)
	if !r.Form.Has("all") {
		v.Rows = v.Rows[:min(len(v.Rows), maxFleetRows)]
	}
	return v
}

// Detail returns the text below a site's state. It says why a healthy site is listed before the others, because a
// narrow window hides the columns that would.
func (fleetView) Detail(row fleet.Row) string {
	switch s := row.Summary; {
	case row.Reason != "", row.IsQuiet(), row.State != fleet.StateHealthy:
		return row.Reason
	case s.ConfigState == api.ConfigurationProgressing:
		return "A configuration change is in progress."
	case s.Drift > 0:
		return "Nodes or settings deviate from the site's configuration."
	default:
		return fmt.Sprintf("Rollout of %s: %s.", s.Target, s.Rollout)
	}
}

// Tone returns the colour of a site's state.
func (fleetView) Tone(state fleet.State) tone {
	switch state {
	case fleet.StateHealthy:
		return toneGood
	case fleet.StateNew, fleet.StateForming, fleet.StateUnconfirmed, fleet.StateUnknown, fleet.StateUpdating:
		return toneBusy
	}
	return toneBad
}
