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

// chosen is the image that somebody wants to start: one that the site was told to run before, or one that only has a
// source, because no machine has seen it yet.
func (a asked) chosen() (rollout.Image, error) {
	if source := strings.TrimSpace(a.Form.Get("source")); source != "" {
		image := rollout.Image{Source: source}
		for _, offer := range a.Rollout.Offers {
			if offer.Source == source {
				image.Version = fmt.Sprintf("%s (%.24s)", offer.Version, source) // the stick's machine may lie
			}
		}
		return image, nil
	}
	digest := a.Form.Get("digest")
	i := slices.IndexFunc(a.Rollout.Past, func(p rollout.Past) bool { return digest != "" && p.Digest == digest })
	if i < 0 {
		return rollout.Image{}, errors.New("the site does not know that image: say where it is")
	}
	return a.Rollout.Past[i].Image, nil
}

func proposeStart(_ context.Context, _ *Server, a asked) (proposal, error) {
	image, err := a.chosen()
	p := proposal{
		What: "Bring the site to " + cmp.Or(image.Version, image.Digest, image.Source),
		Effects: []string{
			"every machine fetches the image first, and goes on with what it does",
			"one machine tries it; then the masters restart one after another, and then the workers",
			"a machine that does not stay with the image goes back by itself, and the others then stay as they are",
		},
		Do: "Start",
	}
	if image.Digest == "" {
		p.Effects = slices.Insert(p.Effects, 0,
			"a master fetches the image and checks it, which takes minutes; `muster ui` has to run until then")
	}
	return p, err
}

func start(ctx context.Context, s *Server, a asked) (string, error) {
	image, err := a.chosen()
	if err != nil {
		return "", err
	}
	target := rollout.NewTarget(image)
	ask := api.RolloutRequest{Do: api.RolloutStart, Target: &target}
	if image.Digest == "" {
		return "", s.fetch(a, ask)
	}
	_, err = askMaster(ctx, s, a.seen, api.ChangeRollout, ask)
	return "the site brings itself to " + cmp.Or(image.Version, image.Digest), err
}

// fetch has a master fetch an image, and does not wait for it. The page says how it goes.
func (s *Server) fetch(a asked, ask api.RolloutRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fetching.Text != "" && !s.fetching.Failed {
		return errors.New("not yet: " + s.fetching.Text)
	}
	s.fetching = notice{Text: "a master fetches " + ask.Target.Source + " and checks it; that may take some minutes"}
	s.asking.Go(func() {
		_, err := askMaster(s.life, s, a.seen, api.ChangeRollout, ask)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.fetching = (notice{}); err != nil {
			s.fetching = notice{err.Error(), true}
		}
	})
	return nil
}

func proposeStop(context.Context, *Server, asked) (proposal, error) {
	return proposal{
		What: "Stop the rollout",
		Effects: []string{
			"the site forgets its target, and every machine stays with the image that it runs",
			"a machine that restarts already comes back first",
		},
		Do: "Stop it",
	}, nil
}

func proposeUndo(_ context.Context, _ *Server, a asked) (proposal, error) {
	return proposal{
		What: "Undo the rollout",
		Effects: []string{
			fmt.Sprintf("the machines that run %s go back to what they ran before, one after another", a.Rollout.Target.Version),
			"the others stay as they are",
		},
		Do: "Take them back",
	}, nil
}

// moveRollout asks for what needs no more than its name, and the machine if it is about one.
func moveRollout(do string) func(context.Context, *Server, asked) (string, error) {
	return func(ctx context.Context, s *Server, a asked) (string, error) {
		ask := api.RolloutRequest{Do: do, Node: a.Machine.ID}
		if do == api.RolloutPause {
			ask.Reason = a.Me.Name + " paused it"
		}
		now, err := askMaster(ctx, s, a.seen, api.ChangeRollout, ask)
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
