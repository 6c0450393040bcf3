package webui

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/api"
)

// draftRequest returns the request that applies the draft named in the form.
func (a actionRequest) draftRequest(s *Server) (api.ConfigurationRequest, error) {
	d, err := s.draft(a.Form.Get("draft"))
	return api.ConfigurationRequest{Action: api.ConfigurationApply, Text: d.Text, Canary: d.Canary}, err
}

func previewApplyConfig(ctx context.Context, s *Server, a actionRequest) (preview, error) {
	req, err := a.draftRequest(s)
	if err != nil {
		return preview{}, err
	}
	p, err := dryRunConfig(ctx, s, a, req)
	p.Title, p.EditURL = "Apply this configuration", "configuration/text?draft="+a.Form.Get("draft")
	if d, err := s.draft(a.Form.Get("draft")); err == nil && d.BaseID != a.Config.ID() && p.ConfirmLabel != "" {
		p.Effects = slices.Insert(p.Effects, 0, "the configuration changed while you were editing, and is now at "+
			api.DescribeRevision(*a.Config.Revision)+". Check the diff, because your version may revert those changes")
	}
	return p, err
}

func previewUndoConfig(ctx context.Context, s *Server, a actionRequest) (preview, error) {
	p, err := dryRunConfig(ctx, s, a, api.ConfigurationRequest{Action: api.ConfigurationUndo})
	p.Title = "Roll back to the previous configuration"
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
	if plan.IsNoOp(a.Config.State, false) {
		p.Effects, p.ConfirmLabel = []string{"no changes; the site already has this configuration"}, ""
		return p, nil
	}
	for _, c := range plan.Changes {
		p.Effects = append(p.Effects, "`"+c.Key+"`: "+c.Text)
	}
	p.Effects = slices.Concat(p.Effects, plan.Notes(), plan.Effects())
	p.Effects = append(p.Effects, "a canary node applies it first. If its health check fails, it rolls back "+
		"automatically and the other nodes are not changed")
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
	expected := a.Form.Get("expected")
	req.ExpectedID = &expected
	req.Overwrite = true // the preview has named the edits
	_, err := callMaster(ctx, s, a.siteState, api.ChangeConfig, req)
	return "configuration rollout started, beginning with a canary node", err
}
