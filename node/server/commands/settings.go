package commands

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Policy returns the site's policy.
func (c *Commands) Policy(context.Context, api.Empty) (roles.Policy, error) {
	s, err := c.Watch.Snapshot()
	return s.State.Policy, err
}

// planSettings plans the keys of a document that take effect when they are committed, and adds them to result. txn
// carries the plan out.
func (c *Commands) planSettings(
	ctx context.Context, s *site.Snapshot, given trial.Document, result *api.ConfigurationPlan,
) (plan *settings.Plan, txn decisions.Txn, err error) {
	current, err := c.targetText(s)
	if err != nil {
		return nil, txn, err
	}
	// The current text was valid for an earlier version or a single machine. Only the keys that it sets matter.
	before, _, _ := config.ParseNode("the site's configuration", []byte(current))
	if before == nil || (s.Configuration.Target == "" && hasLateFile(s)) { // a late file owns no setting
		before = new(config.Config)
	}
	after, _, err := config.ParseSite("the configuration", given.Text)
	if err != nil {
		return nil, txn, asUsageError(err)
	}
	witness, err := c.Secrets.WitnessSpec(s)
	if err != nil {
		return nil, txn, err
	}
	if plan, err = settings.NewPlan(s, before, after, witness); err == nil {
		txn, err = plan.Txn(c.Secrets)
	}
	switch {
	case errors.Is(err, roles.ErrImmutablePolicy):
		return nil, txn, fmt.Errorf("%w: %w", api.ErrRefused, err)
	case err != nil:
		return nil, txn, asUsageError(err)
	}
	result.Changes, result.Warnings = slices.Clone(plan.Changes), append(result.Warnings, plan.Warnings...)
	result.Ignored = plan.Ignored
	result.Repeats = current == string(given.Text) && len(plan.Changes) == 0
	if err := checkKeepsAdmin(ctx, s, plan.Settings); err != nil {
		return nil, txn, err
	}
	return plan, txn, c.checkRelease(ctx, s, plan.Settings.Release, result)
}

// targetText returns the text that was last applied, even if it has halted, or this node's file if there is none.
func (c *Commands) targetText(s *site.Snapshot) (string, error) {
	if s.Configuration.Target == "" {
		return c.currentText(s)
	}
	return c.sharedText(s, s.Configuration.Target, true)
}

// resolveTimeout limits how long a preview waits for a registry.
const resolveTimeout = 10 * time.Second

// checkRelease refuses a new release that would downgrade K3s, if the site has run it before. Only the image's content
// has that version, so any other is refused when its rollout starts. A release that cannot be resolved is only a warning,
// because the same revision may bring the registry's credentials.
func (c *Commands) checkRelease(ctx context.Context, s *site.Snapshot, release string, result *api.ConfigurationPlan) error {
	if release == "" || release == s.Settings.Release {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	image, err := c.Images.Resolve(ctx, release)
	if err != nil {
		result.Warnings = append(result.Warnings, fmt.Sprintf("upgrade.release cannot be resolved now: %v", err))
	} else if downgrade := s.Rollout(time.Now()).K3sDowngrade(image); !downgrade.IsZero() {
		return fmt.Errorf("%w: upgrade.release: %s", api.ErrRefused, downgrade)
	}
	return nil
}

// deferralOf returns what the reboots and the release of a plan would wait for under the settings next.
func deferralOf(s *site.Snapshot, next roles.Settings, plan api.ConfigurationPlan) condition.Report {
	reboots := slices.ContainsFunc(plan.Machines, func(m api.ConfigurationMachine) bool {
		return m.RestartScope == config.RestartMachine.String() && !m.IsExcluded()
	})
	if hasNewRelease := next.Release != "" && next.Release != s.Settings.Release; !reboots && !hasNewRelease {
		return condition.Report{}
	}
	now := s.Rollout(time.Now())
	now.Window = next.Window
	return now.Deferral().Report(now.Name)
}

// withReleaseRetry extends txn to resume the rollout of a halted release. It leaves a pause in place.
func withReleaseRetry(s *site.Snapshot, txn decisions.Txn) (decisions.Txn, error) {
	now := s.Rollout(time.Now())
	if now.IsReleaseDue() || !now.State.IsHalted() {
		return txn, nil
	}
	state, _ := now.ValuesStatus()
	if now.Release != "" && state != rollout.ReleaseHalted {
		state, _ = now.ReleaseStatus()
	}
	if state != rollout.ReleaseHalted {
		return txn, nil
	}
	record, _, err := roles.Read[rollout.State](s.View, roles.KeyRollout)
	if err != nil {
		return txn, err
	}
	record.Value = rollout.Apply(record.Value, rollout.Resume{})
	if pause, paused := now.State.Holds[""]; paused {
		record.Value = rollout.Apply(record.Value, rollout.Hold{HoldInfo: pause})
	}
	value, err := record.Encode()
	return txn.If(roles.KeyRollout, record.Index).Set(roles.KeyRollout, value), err
}

// moveWitness handles the failure to commit a plan. The site may lack quorum only because this master cannot reach the
// witness, so it uses the plan's new address for it at once, and commits that later.
func (c *Commands) moveWitness(ctx context.Context, s *site.Snapshot, plan *settings.Plan, failure error) error {
	line, _ := plan.Policy["witness"].(string)
	if !errors.Is(failure, ledger.ErrNoQuorum) || !s.State.Tiebreaker.IsStoredOn(line) {
		return failure
	}
	if err := c.Witness.Move(ctx, s, line); err != nil {
		return fmt.Errorf("use the witness's new address without quorum: %w", err)
	}
	return &api.ExitError{Code: api.ExitTimeout, Err: errors.New("the site has no quorum, but this master now uses the " +
		"witness's new address. Apply the configuration again once `muster status` shows quorum")}
}

// withRelease adds the release and the drift to the progress of a configuration.
func withRelease(s *site.Snapshot, c api.Configuration) api.Configuration {
	for _, m := range c.Machines {
		if m.Step == api.ConfigurationLocal || m.Step == api.ConfigurationPartial {
			c.Drift = append(c.Drift, m.Describe())
		}
	}
	for _, e := range s.View.List(roles.PrefixDNS) {
		c.Drift = append(c.Drift, fmt.Sprintf("the DNS record %s is from `muster dns set`", e.Node()))
	}
	now := s.Rollout(time.Now())
	state, conditions := now.ValuesStatus()
	if c.Release = s.Settings.Release; c.Release != "" {
		var ofRelease condition.List
		if c.ReleaseState, ofRelease = now.ReleaseStatus(); c.ReleaseState == rollout.ReleaseOverridden {
			c.Drift = append(c.Drift, "a `muster rollout` command overrides upgrade.release until that changes")
		}
		// Until the values are paired with the release, its state is that of the previous pair.
		isCurrent := now.IsPaired() || now.IsReleaseDue()
		if !isCurrent {
			state = rollout.ReleaseProgressing
		} else if _, isUnfinished := releaseStates[c.ReleaseState]; isUnfinished {
			state, conditions = c.ReleaseState, ofRelease
		}
	}
	isApplied := c.State == api.ConfigurationDone || c.State == api.ConfigurationNone
	if next, isUnfinished := releaseStates[state]; isUnfinished && isApplied {
		c.State, c.Conditions = next, conditions.Explain(now.Name)
	}
	return c
}

// releaseStates gives the state of a configuration whose release is not finished.
var releaseStates = map[rollout.ReleaseState]api.ConfigurationState{
	rollout.ReleaseProgressing: api.ConfigurationProgressing,
	rollout.ReleaseDeferred:    api.ConfigurationDeferred,
	rollout.ReleaseHalted:      api.ConfigurationHalted,
}

// withAutomaticValues adds what the site chose for the keys that its text omits.
func withAutomaticValues(s *site.Snapshot, text api.ConfigurationText) api.ConfigurationText {
	parsed, _, _ := config.ParseNode("the site's configuration", []byte(text.Text)) // only the keys that it sets matter
	if parsed == nil {
		return text
	}
	policy := s.State.Policy
	text.Automatic = map[string]string{}
	if parsed.Origin("p2p.vpn.range").IsDefault() {
		text.Automatic["p2p.vpn.range"] = policy.Range.String()
	}
	if policy.HA && !parsed.P2P.Auto.HA.Enable && policy.MasterCount() == 1 {
		text.Automatic["p2p.auto.ha.enable"] = "true"
	}
	return text
}
