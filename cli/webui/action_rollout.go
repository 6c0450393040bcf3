package webui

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
		return rollout.Image{}, errors.New("that image is not in the rollout history; enter an image reference instead")
	}
	entry := a.Rollout.History[i]
	if entry.ApplicationDigest != "" { // the history lacks its application, and the nodes may have deleted it
		return rollout.Image{Source: entry.Source, Version: entry.Version}, nil
	}
	return entry.Image, nil
}

func previewStartRollout(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	image, err := a.selectedImage()
	p := preview{
		Title: "Roll out " + cmp.Or(image.Version, image.Digest, image.Source),
		Effects: []string{
			"every node downloads the image first, while its workloads keep running",
			"a canary node upgrades first, then the masters one at a time, then the workers",
			"a node that fails its health check rolls back automatically, and the rollout halts",
		},
		ConfirmLabel: "Start rollout",
	}
	if a.Rollout.Application != nil {
		p.Effects = append(p.Effects, "a bundle's application is installed last, and is rolled back if it fails its health check")
	}
	if image.Digest == "" {
		p.Effects = slices.Insert(p.Effects, 0,
			"a master downloads and verifies the image, which takes a few minutes; keep `muster ui` running until then")
	}
	return p, err
}

func startRollout(ctx context.Context, s *Server, a actionRequest) (string, error) {
	image, err := a.selectedImage()
	if err != nil {
		return "", err
	}
	req := api.RolloutRequest{Action: api.RolloutStart, Target: &image}
	if image.Digest == "" {
		return "", s.startFetch(a, req)
	}
	_, err = callMaster(ctx, s, a.siteState, api.ChangeRollout, req)
	return "started the rollout of " + cmp.Or(image.Version, image.Digest), err
}

// startFetch requests in the background that a master fetches an image. The image page shows the status.
func (s *Server) startFetch(a actionRequest, req api.RolloutRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fetchNotice.Text != "" && !s.fetchNotice.Failed {
		return errors.New("another download is in progress: " + s.fetchNotice.Text)
	}
	s.fetchNotice = notice{Text: "a master is downloading and verifying " + req.Target.Source}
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

func previewUndoRollout(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	p := preview{
		Title: "Undo the rollout",
		Effects: []string{
			fmt.Sprintf("nodes that run %s roll back to their previous image, one at a time", a.Rollout.Target.Version),
			"the other nodes are not changed",
		},
		ConfirmLabel: "Roll back",
	}
	if a.Rollout.Target.IsBundle {
		p.Effects = []string{
			"the application before " + a.Rollout.Target.Version + " is installed again; its data is not restored",
			"its values return too, including secrets that have been rotated since",
			"if the bundle brought a new OS, the nodes roll back to their previous image, one at a time",
		}
	}
	return p, nil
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
				api.RolloutPause:  name + " is paused and keeps its image; the rollout continues without it",
				api.RolloutResume: name + " is part of the rollout again",
			}[do], nil
		}
		return map[string]string{
			api.RolloutPause:  "rollout paused. A reboot that is already in progress is not interrupted",
			api.RolloutResume: "rollout resumed",
			api.RolloutUndo:   strings.Join(append([]string{"rolling back the nodes that run " + now.Target.Version}, now.Changes...), ". "),
		}[do], nil
	}
}
