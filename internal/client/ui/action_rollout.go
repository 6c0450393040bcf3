package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles/rollout"
)

// selectedImage returns the image that the form selects: an entry of the rollout history, or a new image of which only
// the source is known.
func (a actionRequest) selectedImage() (rollout.Image, error) {
	if source := strings.TrimSpace(a.Form.Get("source")); source != "" {
		image := rollout.Image{Source: source}
		for _, offer := range a.Rollout.Offers {
			if offer.Source == source {
				image.Version = fmt.Sprintf("%s (%.24s)", offer.Version, source) // the node with the USB drive is untrusted
			}
		}
		return image, nil
	}
	digest := a.Form.Get("digest")
	i := slices.IndexFunc(a.Rollout.History, func(p rollout.HistoryEntry) bool { return digest != "" && p.Digest == digest })
	if i < 0 {
		return rollout.Image{}, errors.New("the site does not know that image: say where it is")
	}
	return a.Rollout.History[i].Image, nil
}

func previewStartRollout(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	image, err := a.selectedImage()
	p := preview{
		Title: "Bring the site to " + cmp.Or(image.Version, image.Digest, image.Source),
		Effects: []string{
			"every machine fetches the image first, and goes on with what it does",
			"one machine tries it; then the masters restart one after another, and then the workers",
			"a machine that does not stay with the image goes back by itself, and the others then stay as they are",
		},
		ConfirmLabel: "Start",
	}
	if image.Digest == "" {
		p.Effects = slices.Insert(p.Effects, 0,
			"a master fetches the image and checks it, which takes minutes; `muster ui` has to run until then")
	}
	return p, err
}

func startRollout(ctx context.Context, s *Server, a actionRequest) (string, error) {
	image, err := a.selectedImage()
	if err != nil {
		return "", err
	}
	target := rollout.NewTarget(image)
	req := api.RolloutRequest{Action: api.RolloutStart, Target: &target}
	if image.Digest == "" {
		return "", s.startFetch(a, req)
	}
	_, err = callMaster(ctx, s, a.siteState, api.ChangeRollout, req)
	return "the site brings itself to " + cmp.Or(image.Version, image.Digest), err
}

// startFetch requests in the background that a master fetches an image. The image page shows the status.
func (s *Server) startFetch(a actionRequest, req api.RolloutRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fetchNotice.Text != "" && !s.fetchNotice.Failed {
		return errors.New("not yet: " + s.fetchNotice.Text)
	}
	s.fetchNotice = notice{Text: "a master fetches " + req.Target.Source + " and checks it; that may take some minutes"}
	s.queries.Go(func() {
		_, err := callMaster(s.ctx, s, a.siteState, api.ChangeRollout, req)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.fetchNotice = (notice{}); err != nil {
			s.fetchNotice = notice{err.Error(), true}
		}
	})
	return nil
}

func previewStopRollout(context.Context, *Server, actionRequest) (preview, error) {
	return preview{
		Title: "Stop the rollout",
		Effects: []string{
			"the site forgets its target, and every machine stays with the image that it runs",
			"a machine that restarts already comes back first",
		},
		ConfirmLabel: "Stop it",
	}, nil
}

func previewUndoRollout(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	return preview{
		Title: "Undo the rollout",
		Effects: []string{
			fmt.Sprintf("the machines that run %s go back to what they ran before, one after another", a.Rollout.Target.Version),
			"the others stay as they are",
		},
		ConfirmLabel: "Take them back",
	}, nil
}

// changeRollout returns an action whose only parameters are its name and an optional machine.
func changeRollout(do string) func(context.Context, *Server, actionRequest) (string, error) {
	return func(ctx context.Context, s *Server, a actionRequest) (string, error) {
		req := api.RolloutRequest{Action: do, Node: a.Machine.ID}
		if do == api.RolloutPause {
			req.Reason = "requested by " + a.Me.Name
		}
		now, err := callMaster(ctx, s, a.siteState, api.ChangeRollout, req)
		if err != nil {
			return "", err
		}
		if name := a.Machine.Name(); name != "" {
			return map[string]string{
				api.RolloutPause:  name + " stays with its image, and the others do not wait for it",
				api.RolloutResume: name + " follows the site again",
			}[do], nil
		}
		return map[string]string{
			api.RolloutPause:  "no machine begins any more; one that restarts already comes back",
			api.RolloutResume: "the rollout goes on",
			api.RolloutUndo:   "the machines that run " + now.Target.Version + " go back",
			api.RolloutStop:   "every machine stays with the image that it runs",
		}[do], nil
	}
}
