package node

import (
	"context"
	"net/http"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/roles/rollout"
)

// serveImages serves the local process that fetches an image, with data from the site's other members.
func (s *siteState) serveImages(w http.ResponseWriter, r *http.Request) {
	if m := s.member.Load(); m != nil {
		m.imageProxy.ServeHTTP(w, r)
		return
	}
	http.Error(w, "this machine has not joined a site", http.StatusNotFound)
}

func (a *Agent) bundleStore() store.Store {
	return store.Store{Dir: a.path(store.DirName)}
}

// stager returns the client of the staging worker.
func (a *Agent) stager() staging.Client { return staging.Client{Log: a.log} }

// uploadImage serves [api.UploadImage]. Staging replaces the staged slot, so the caller must be able to start a rollout.
func (a *Agent) uploadImage(ctx context.Context, archive api.Upload) (rollout.Image, error) {
	c, err := a.commands()
	if err == nil {
		_, err = c.ChangeRollout(ctx, api.RolloutRequest{Action: api.RolloutStart})
	}
	if err != nil {
		return rollout.Image{}, err
	}
	staged, err := a.stager().StageUpload(ctx, a.opts.StateDir, archive, archive.Size)
	return staged, commands.StagingError(err)
}
