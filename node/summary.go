package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
)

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
	if m, err := a.asMember(); err == nil {
		s.Generation = m.ledger.Site().Generation
	}
	s.Pending = len(a.view.PendingMachines())
	s.Proof = a.tokens.Current().ProveSite(status.ID, status.Site)
	s.Config = a.configDigest(ctx, configuration.ID())
	return s, nil
}

// cachedDigest is a result of [Agent.configDigest]. The summary is computed every [summaryInterval].
type cachedDigest struct{ source, digest string }

// configDigest returns [api.Summary.Config] for the site's revision or, if that is "", for this node's file. It returns
// "" while the text cannot be read.
func (a *Agent) configDigest(ctx context.Context, revision string) string {
	_, text, err := a.configReader.SiteConfig()
	source := cmp.Or(revision, string(text))
	if last := a.lastConfigDigest.Load(); last != nil && last.source == source {
		return last.digest
	}
	if revision != "" {
		text, err = a.revisionText(ctx, revision)
	}
	if err == nil {
		text, _, err = config.WorkerPart("the site's configuration", text) // viewers must not be able to guess secrets
	}
	if err != nil {
		return ""
	}
	digest := trial.Digest(config.Canonical(text))[:8]
	a.lastConfigDigest.Store(&cachedDigest{source, digest})
	return digest
}

func (a *Agent) revisionText(ctx context.Context, revision string) ([]byte, error) {
	c, err := a.commands()
	if err != nil {
		return nil, err
	}
	current, err := c.ConfigurationText(ctx, nil)
	if err == nil && current.ID != revision {
		err = fmt.Errorf("revision %s was superseded", revision)
	}
	return []byte(current.Text), err
}

func summarize(status api.Status, nodes []api.Node, progress api.Rollout, configuration api.Configuration) api.Summary {
	s := api.Summary{
		Site: status.Site, IsMaster: status.Role.IsMaster(), Quorum: status.Quorum, Nodes: len(nodes),
		Versions: map[string]int{}, ConfigState: configuration.State, RingDeadline: configuration.Fleet.Deadline,
	}
	if progress.Target.Digest != "" {
		s.Target = progress.Target.Version
		s.Rollout = progress.State
	}
	if app := progress.Application; app != nil {
		s.Application = app.Version
		s.ApplicationState = app.State
	}
	s.Health.LastBackup = status.Health.LastBackup
	for _, c := range status.Health.Checks {
		c.Causes = nil
		s.Health.Checks = append(s.Health.Checks, c)
	}
	s.Conditions = summaryConditions(status, nodes, slices.Concat(progress.Conditions, configuration.Conditions))
	for _, n := range nodes {
		version := fmt.Sprintf("%.64s", cmp.Or(n.ImageVersion, "muster-"+cmp.Or(n.Version, "unknown")))
		if s.Versions[version] > 0 || len(s.Versions) < api.MaxSummaryVersions {
			s.Versions[version]++
		}
		if n.Ready {
			s.Ready++
		}
	}
	for _, r := range status.Conditions {
		if r.Code == condition.PolicyDrift {
			s.Drift++
		}
	}
	s.Drift += len(configuration.Drift)
	return s
}

// summaryConditions returns [api.Summary.Conditions]. The fleet view shows the first as the reason for a site's state.
// changes are the conditions of the rollout and of the configuration.
func summaryConditions(status api.Status, nodes []api.Node, changes condition.Reports) condition.Reports {
	var causes, others condition.Reports
	for _, f := range status.Faults() {
		if f.Check != "" {
			causes = append(causes, f.Report)
		} else {
			others = append(others, f.Report)
		}
		others = append(others, f.Consequences...)
	}
	for _, r := range changes {
		if !slices.ContainsFunc(causes, func(cause condition.Report) bool { return cause.Kind() == r.Kind() }) {
			others = append(others, r)
		}
	}
	for _, n := range nodes {
		isAbout := func(r condition.Report) bool { return r.Node == n.ID }
		isReported := slices.ContainsFunc(causes, isAbout) || slices.ContainsFunc(others, isAbout)
		if !n.Ready && !n.Condition.IsZero() && !isReported {
			n.Condition.Hostname = n.Hostname
			others = append(others, n.Condition)
		}
	}
	all := slices.Concat(causes, others.BySeverity())
	return append(condition.Reports{}, all[:min(len(all), api.MaxSummaryConditions)]...)
}
