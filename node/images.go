package node

import (
	"net/http"

	"github.com/muster-edge/muster/node/bundlestore"
	"github.com/muster-edge/muster/node/staging"
)

// serveImages serves the local process that fetches an image, with data from the site's other members.
func (s *siteState) serveImages(w http.ResponseWriter, r *http.Request) {
	if m := s.member.Load(); m != nil {
		m.imageProxy.ServeHTTP(w, r)
		return
	}
	http.Error(w, "this machine has not joined a site", http.StatusNotFound)
}

func (a *Agent) bundleStore() bundlestore.Store {
	return bundlestore.Store{Dir: a.path(bundlestore.DirName)}
}

// stager returns the client of the staging worker.
func (a *Agent) stager() staging.Client { return staging.Client{Log: a.log} }
