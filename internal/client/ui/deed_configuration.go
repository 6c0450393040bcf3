package ui

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
)

// written is what somebody wrote here and wants to give the site.
func (a asked) written(s *Server) (api.ConfigurationRequest, error) {
	d, err := s.draft(a.Form.Get("draft"))
	return api.ConfigurationRequest{
		Do: api.ConfigurationApply, Text: d.Text, Signature: d.Signature, First: d.First,
		WorkerSignature: d.WorkerSignature,
	}, err
}

func proposeConfiguration(ctx context.Context, s *Server, a asked) (proposal, error) {
	ask, err := a.written(s)
	if err != nil {
		return proposal{}, err
	}
	p, err := foresee(ctx, s, a, ask)
	p.What, p.Edit = "Give the site this configuration", "configuration/text?draft="+a.Form.Get("draft")
	if d, err := s.draft(a.Form.Get("draft")); err == nil && d.Over != a.Given.ID() && p.Do != "" {
		p.Effects = slices.Insert(p.Effects, 0, "the site has another configuration since you began to write, "+
			api.Describe(*a.Given.Revision)+": what it changed is lost where the difference takes it out")
	}
	return p, err
}

func proposeReversal(ctx context.Context, s *Server, a asked) (proposal, error) {
	p, err := foresee(ctx, s, a, api.ConfigurationRequest{Do: api.ConfigurationUndo})
	p.What = "Go back to the configuration before"
	return p, err
}

// foresee asks the site what would come of a request.
func foresee(ctx context.Context, s *Server, a asked, ask api.ConfigurationRequest) (proposal, error) {
	ask.DryRun = true
	plan, err := askMaster(ctx, s, a.seen, api.ChangeConfig, ask)
	if err != nil {
		return proposal{}, err
	}
	p := proposal{Difference: plan.Difference, Do: "Apply", Instead: a.Given.ID()}
	if plan.Difference == "" && a.Given.State != api.ConfigurationHalted {
		p.Effects, p.Do = []string{"the site has this configuration already"}, ""
		return p, nil
	}
	for _, c := range plan.Changes {
		p.Effects = append(p.Effects, "`"+c.Key+"`: "+c.Text)
	}
	p.Effects = slices.Concat(p.Effects, plan.Notes(), plan.Effects())
	p.Effects = append(p.Effects, "one machine tries it first; if it does not do its work with it, it goes back by itself, and the "+
		"others stay as they are")
	return p, nil
}

func configure(ctx context.Context, s *Server, a asked) (string, error) {
	ask, err := a.written(s)
	if err != nil {
		return "", err
	}
	return give(ctx, s, a, ask)
}

func revert(ctx context.Context, s *Server, a asked) (string, error) {
	return give(ctx, s, a, api.ConfigurationRequest{Do: api.ConfigurationUndo})
}

// give does what a proposal has shown, unless the site has another configuration since.
func give(ctx context.Context, s *Server, a asked, ask api.ConfigurationRequest) (string, error) {
	instead := a.Form.Get("instead")
	ask.Instead = &instead
	_, err := askMaster(ctx, s, a.seen, api.ChangeConfig, ask)
	return "the site takes it, one machine first", err
}

// follow has a machine take the site's configuration again. Only that machine itself can.
func follow(ctx context.Context, s *Server, a asked) (string, error) {
	if a.Machine.ID == "" {
		return "", errUnknown
	}
	client, err := s.reach(ctx, a.Machine.ID)
	if err != nil {
		return "", fmt.Errorf("%s has to answer for that: %w", a.Machine.Name(), err)
	}
	defer client.Close()
	_, err = api.Ask(ctx, client, api.ChangeConfig, api.ConfigurationRequest{Do: api.ConfigurationResume, Here: true})
	return a.Machine.Name() + " follows the site again", err
}
