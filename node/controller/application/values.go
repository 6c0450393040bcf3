package application

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/bundle"
)

// Secrets opens the site's configurations; *member.Secrets implements it.
type Secrets interface {
	// Configuration returns the text in a slot, or the zero value while it is not encrypted for this node.
	Configuration(view decisions.View, slot string, isMaster bool) (trial.Document, error)
}

// ConfigLoader loads this node's configuration; *trial.Planner implements it.
type ConfigLoader interface {
	// Applied returns the configuration that is in effect.
	Applied() *config.Config
	// LoadWith returns it as it would be with another revision of the site's configuration.
	LoadWith(context.Context, trial.Document) (*config.Config, error)
}

// errValuesPending is returned until another master has encrypted the configuration for this node.
var errValuesPending = errors.New("the site's values are not encrypted for this node yet")

// loadValues returns the values in a slot of the site's configuration. A site without revisions uses this node's file.
func (c *Controller) loadValues(ctx context.Context, s *site.Snapshot, slot string) (config.Applications, error) {
	revision := s.Configuration.Slots[slot]
	if revision.Number == 0 {
		return c.Config.Applied().Applications, nil
	}
	if values, ok := c.values[revision.ID()]; ok {
		return values, nil
	}
	doc, err := c.Secrets.Configuration(s.View, slot, true)
	if err == nil && doc.Text == nil {
		err = errValuesPending
	}
	if err != nil {
		return config.Applications{}, err
	}
	loaded, err := c.Config.LoadWith(ctx, doc)
	if err != nil {
		return config.Applications{}, fmt.Errorf("read the values of configuration %d: %w", revision.Number, err)
	}
	if c.values == nil || len(c.values) > len(roles.ConfigurationSlots) {
		c.values = map[string]config.Applications{}
	}
	if !loaded.Applications.ValuesOmitted { // a master that can read them may return
		c.values[revision.ID()] = loaded.Applications
	}
	return loaded.Applications, nil
}

// allValues returns the values of all charts in both slots. A resource's status may still quote rejected ones.
func (c *Controller) allValues(ctx context.Context, s *site.Snapshot) (all []string) {
	for _, slot := range roles.ConfigurationSlots {
		loaded, _ := c.loadValues(ctx, s, slot) // selectValues reports the errors that matter
		for _, values := range loaded.Values {
			all = append(all, values.Reveal())
		}
	}
	return all
}

// selectValues returns the values for an application's charts. If they differ from the last good ones, onTrial is the
// revision that they come from. New values wait until every node has applied their revision, because the
// rest of it may restart nodes.
func (c *Controller) selectValues(
	ctx context.Context, s *site.Snapshot, charts []string,
) (values config.Applications, onTrial roles.Revision, err error) {
	good, err := c.loadValues(ctx, s, s.Configuration.FallbackSlot())
	revision := s.Configuration.TargetRevision()
	if err != nil || !s.Configuration.AwaitsVerdict() {
		return good, onTrial, err
	}
	// A node that returns during the trial does not interrupt it.
	hasFailed := s.RolloutState.Failure(rollout.Configuration(revision.ID())).Node != ""
	hasBegun := c.attempt.goal.revision == revision.ID() && !hasFailed
	if !hasBegun && !s.IsConfigurationApplied() {
		return good, onTrial, nil
	}
	next, err := c.loadValues(ctx, s, s.Configuration.Target)
	if err != nil {
		return good, onTrial, err
	}
	if good.ValuesOmitted == next.ValuesOmitted && maps.Equal(only(good.Values, charts), only(next.Values, charts)) {
		return good, onTrial, nil
	}
	return next, revision, nil
}

func only(values config.ChartValues, charts []string) config.ChartValues {
	selected := config.ChartValues{}
	for _, name := range charts {
		selected[name] = values[name]
	}
	return selected
}

// unusedValues returns a condition if there are values for charts that the application lacks. They may be misspelt.
func unusedValues(app *bundle.Application, values config.ChartValues) condition.Condition {
	charts := chartNames(app)
	unused := slices.DeleteFunc(slices.Sorted(maps.Keys(values)), func(name string) bool {
		return slices.Contains(charts, name)
	})
	if len(unused) == 0 {
		return condition.Condition{}
	}
	return condition.ValuesUnused.New("names", unused, "version", app.Version, "charts", charts)
}

// acceptWithoutTrial accepts a revision of the configuration whose values are the last good ones, or that no installed
// application uses. That needs neither the bundle nor Kubernetes. New values give a failed first application another
// attempt, because a new site often gets its secrets only after it has formed.
func (c *Controller) acceptWithoutTrial(ctx context.Context, s *site.Snapshot) error {
	if !s.Configuration.AwaitsVerdict() || c.AcceptsConfiguration(s) || !s.IsConfigurationApplied() {
		return nil
	}
	good, goodErr := c.loadValues(ctx, s, s.Configuration.FallbackSlot())
	next, err := c.loadValues(ctx, s, s.Configuration.Target)
	if err := errors.Join(goodErr, err); err != nil {
		return err
	}
	isUnchanged := good.ValuesOmitted == next.ValuesOmitted && maps.Equal(good.Values, next.Values)
	if !isUnchanged && s.RolloutState.HasFailedFirstApplication() {
		if committed, err := c.tryCommit(ctx, s, rollout.RetryApplication{}); !committed {
			return err
		}
	}
	if isUnchanged || s.RolloutState.DesiredApplication().IsZero() {
		c.acceptValues(s)
	}
	return nil
}

// acceptValues lets the site's configuration become the last good one.
func (c *Controller) acceptValues(s *site.Snapshot) {
	c.update(func(r *report) { r.acceptedRevision = s.Configuration.TargetRevision().ID() })
}

// AcceptsConfiguration reports whether the application, if there is one, works with the target revision's values.
func (c *Controller) AcceptsConfiguration(s *site.Snapshot) bool {
	hasNone := s.RolloutState.DesiredApplication().IsZero() && s.RolloutState.Target.Application.IsZero()
	return hasNone || c.currentReport().acceptedRevision == s.Configuration.TargetRevision().ID()
}

// rejectValues commits that the application failed with the target revision's values. That restores the previous ones.
func (c *Controller) rejectValues(ctx context.Context, s *site.Snapshot, reason condition.Condition) error {
	record, _, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return err
	}
	record.Value.ValuesFailure = reason.Bounded(rollout.MaxReasonLength)
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyConfiguration, record, decisions.Txn{})
	if committed {
		number := record.Value.TargetRevision().Number
		c.Event("configuration", fmt.Sprintf("the application failed with the values of configuration %d", number),
			reason.Report(c.Names()).Text())
	}
	return err
}
