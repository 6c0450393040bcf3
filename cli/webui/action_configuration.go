package webui

import (
	"context"
	"slices"

	"github.com/muster-edge/muster/api"
)

func previewUndoConfig(ctx context.Context, s *Server, a actionRequest) (preview, error) {
	req := api.ConfigurationRequest{Action: api.ConfigurationUndo, DryRun: true}
	plan, err := callMaster(ctx, s, a.siteState, api.ChangeConfig, req)
	if err != nil {
		return preview{}, err
	}
	p := preview{Title: "Roll back to the previous configuration", Diff: plan.Diff, ConfirmLabel: "Apply", ExpectedID: a.Config.ID()}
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

// undoConfig fails if the site's configuration has changed since the preview.
func undoConfig(ctx context.Context, s *Server, a actionRequest) (string, error) {
	req := api.ConfigurationRequest{Action: api.ConfigurationUndo, ExpectedID: new(a.Form.Get("expected"))}
	_, err := callMaster(ctx, s, a.siteState, api.ChangeConfig, req)
	return "configuration rollout started, beginning with a canary node", err
}
