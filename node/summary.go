package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/roles/rollout"
)

// Limits on a summary, much of which comes from the facts of workers.
const maxSummaryConditions, maxSummaryVersions = 5, 8

// summary serves [api.GetSummary]. It works without a site, so that users can see why none forms.
func (a *Agent) summary(ctx context.Context, _ api.Empty) (api.Summary, error) {
	var progress api.Rollout
	var configuration api.Configuration
	if c, err := a.commands(); err == nil { // the status reports the cause of each of these errors
		progress, _ = c.Rollout(ctx, nil)
		configuration, _ = c.Configuration(ctx, nil)
	}
	status := a.view.status()
	s := summarize(status, a.view.nodes(), progress, configuration)
	s.Proof = a.tokens.Current().ProveSite(status.ID, status.Site)
	if configuration.Revision != nil {
		s.Config = configuration.Revision.Digest
	} else if _, text, err := a.configReader.SiteConfig(); err == nil {
		s.Config, _ = trial.PublicDigest(text) // the agent has loaded this text
	}
	s.Config = fmt.Sprintf("%.8s", s.Config)
	return s, nil
}

func summarize(status api.Status, nodes []api.Node, progress api.Rollout, config api.Configuration) api.Summary {
	s := api.Summary{
		Site: status.Site, IsMaster: status.Role.IsMaster(), Quorum: status.Quorum, Nodes: len(nodes),
		Versions: map[string]int{}, ConfigState: config.State,
	}
	if progress.Target.Digest != "" {
		s.Target, s.Rollout = progress.Target.Version, progress.State
	}
	all := slices.Concat(status.Conditions, progress.Conditions, config.Conditions)
	for _, n := range nodes {
		version := fmt.Sprintf("%.64s", cmp.Or(n.ImageVersion, n.Version, "unknown"))
		if s.Versions[version] > 0 || len(s.Versions) < maxSummaryVersions {
			s.Versions[version]++
		}
		isReported := func(r condition.Report) bool { return r.Node == n.ID }
		switch {
		case n.Ready:
			s.Ready++
		case n.ID != status.ID && n.Condition.Code != "" && !slices.ContainsFunc(all, isReported):
			n.Condition.Hostname = n.Hostname
			all = append(all, n.Condition)
		}
	}
	for _, r := range status.Conditions {
		if r.Code == condition.PolicyDrift {
			s.Drift++
		}
	}
	for _, m := range config.Machines {
		if m.Step == api.ConfigurationLocal || m.Step == api.ConfigurationPartial {
			s.Drift++
		}
	}
	halted := s.Rollout == rollout.PhaseHalted || config.State == api.ConfigurationHalted
	s.Healthy = status.Healthy() && s.Ready == s.Nodes && !halted
	all = slices.Concat(
		all.WithSeverity(condition.Error), all.WithSeverity(condition.Pending), all.WithSeverity(condition.Warning))
	s.Conditions = append(condition.Reports{}, all[:min(len(all), maxSummaryConditions)]...)
	return s
}
