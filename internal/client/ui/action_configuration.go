package ui

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
)

// draftRequest returns the request that applies the draft named in the form.
func (a actionRequest) draftRequest(s *Server) (api.ConfigurationRequest, error) {
	d, err := s.draft(a.Form.Get("draft"))
	return api.ConfigurationRequest{
		Action: api.ConfigurationApply, Text: d.Text, Signature: d.Signature, Canary: d.Canary,
		WorkerSignature: d.WorkerSignature,
	}, err
}

func previewApplyConfig(ctx context.Context, s *Server, a actionRequest) (preview, error) {
	req, err := a.draftRequest(s)
	if err != nil {
		return preview{}, err
	}
	p, err := dryRunConfig(ctx, s, a, req)
	p.Title, p.EditURL = "Give the site this configuration", "configuration/text?draft="+a.Form.Get("draft")
	if d, err := s.draft(a.Form.Get("draft")); err == nil && d.BaseID != a.Config.ID() && p.ConfirmLabel != "" {
		p.Effects = slices.Insert(p.Effects, 0, "the site has another configuration since you began to write, "+
			api.DescribeRevision(*a.Config.Revision)+": what it changed is lost where the difference takes it out")
	}
	return p, err
}

func previewUndoConfig(ctx context.Context, s *Server, a actionRequest) (preview, error) {
	p, err := dryRunConfig(ctx, s, a, api.ConfigurationRequest{Action: api.ConfigurationUndo})
	p.Title = "Go back to the configuration before"
	return p, err
}

// dryRunConfig previews a configuration request with a dry run.
func dryRunConfig(ctx context.Context, s *Server, a actionRequest, req api.ConfigurationRequest) (preview, error) {
	req.DryRun = true
	plan, err := callMaster(ctx, s, a.siteState, api.ChangeConfig, req)
	if err != nil {
		return preview{}, err
	}
	p := preview{Diff: plan.Diff, ConfirmLabel: "Apply", ExpectedID: a.Config.ID()}
	if plan.Diff == "" && a.Config.State != api.ConfigurationHalted {
		p.Effects, p.ConfirmLabel = []string{"the site has this configuration already"}, ""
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

func applyConfig(ctx context.Context, s *Server, a actionRequest) (string, error) {
	req, err := a.draftRequest(s)
	if err != nil {
		return "", err
	}
	return submitConfig(ctx, s, a, req)
}

func undoConfig(ctx context.Context, s *Server, a actionRequest) (string, error) {
	return submitConfig(ctx, s, a, api.ConfigurationRequest{Action: api.ConfigurationUndo})
}

// submitConfig submits a previewed request. It fails if the site's configuration has changed since the preview.
func submitConfig(ctx context.Context, s *Server, a actionRequest, req api.ConfigurationRequest) (string, error) {
	expected := a.Form.Get("instead")
	req.ExpectedID = &expected
	_, err := callMaster(ctx, s, a.siteState, api.ChangeConfig, req)
	return "the site takes it, one machine first", err
}

// resumeConfig makes a machine follow the site's configuration again. The request must go to that machine.
func resumeConfig(ctx context.Context, s *Server, a actionRequest) (string, error) {
	if a.Machine.ID == "" {
		return "", errUnknownMachine
	}
	client, err := s.nodeClient(ctx, a.Machine.ID)
	if err != nil {
		return "", fmt.Errorf("%s has to answer for that: %w", a.Machine.Name(), err)
	}
	defer client.Close()
	_, err = api.Call(ctx, client, api.ChangeConfig, api.ConfigurationRequest{Action: api.ConfigurationResume, Local: true})
	return a.Machine.Name() + " follows the site again", err
}
