package commands

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/controller/vip"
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

// sitePlan is the part of a new configuration that takes effect through the ledger.
type sitePlan struct {
	*settings.Plan

	txn decisions.Txn
	// next is the site after txn, apart from its policy and its revision.
	next site.Snapshot
	// release is what a due upgrade.release resolves to, or zero.
	release rollout.Image
}

// planSettings plans the keys of a document that take effect through the ledger, and adds them to result.
func (c *Commands) planSettings(
	ctx context.Context, s *site.Snapshot, given trial.Document, req api.ConfigurationRequest, result *api.ConfigurationPlan,
) (*sitePlan, error) {
	current, before, err := c.document(s)
	if err != nil {
		return nil, err
	}
	after, _, err := config.ParseSite("the configuration", given.Text)
	if err != nil {
		return nil, asUsageError(err)
	}
	p := &sitePlan{next: *s}
	file := settings.FileChange{Before: before, After: after, IsFromFleet: req.Fleet != nil}
	if p.Plan, err = settings.NewPlan(s, file, hasLateFile(s)); err != nil {
		return nil, asUsageError(err)
	}
	if p.KeepsTarget {
		p.next.RolloutState = rollout.Apply(p.next.RolloutState, p.input().KeepTarget())
	}
	if err := checkKeepsAdmin(ctx, p.Users); err != nil {
		return nil, fmt.Errorf("p2p.users does not list your key as an admin: %w", err)
	}
	result.Changes = slices.Clone(p.Changes)
	result.Warnings = append(result.Warnings, p.Warnings...)
	result.Ignored = p.Ignored
	signOverrides(ctx, p.Overrides)
	result.Overrides = p.Overrides
	result.Repeats = current == string(given.Text) && !p.HasNewChanges() && slices.Equal(p.Overrides, s.Configuration.Overrides)
	if err := c.resolveRelease(ctx, p, after, result); err != nil {
		return nil, err
	}
	result.Warnings = append(result.Warnings, c.previewTable(ctx, p)...)
	p.next.RolloutState.Urgent = req.Now
	p.next.RolloutState.SkipsGates = s.RolloutState.SkipsGates && result.Repeats
	if now := p.input(); p.Interrupts() && !now.Deferral().IsZero() {
		err = p.DeferPolicy()
	}
	if err == nil {
		p.txn, err = p.Txn(c.Secrets)
	}
	switch {
	case errors.Is(err, roles.ErrImmutablePolicy):
		return nil, fmt.Errorf("%w: %w", api.ErrRefused, err)
	case err != nil:
		return nil, asUsageError(err)
	}
	result.Overwrites = p.overwrites(s)
	isRetry := result.Repeats && s.RolloutState.IsHalted() && !p.input().IsReleaseDue()
	if isRetry {
		p.next.RolloutState = rollout.Apply(p.next.RolloutState, rollout.Resume{})
		p.next.RolloutState.Holds = s.RolloutState.Holds // a pause stays
	}
	isHurried := req.Now || s.RolloutState.Urgent || s.RolloutState.SkipsGates
	if isRetry || isHurried || p.KeepsTarget {
		p.txn, err = withValue(s.View, p.txn, roles.KeyRollout, p.next.RolloutState)
	}
	return p, err
}

// previewTable adds the reassignments that the new table of nodes and policy cause to p.next. It returns what will have
// no effect, and what the nodes lose.
func (c *Commands) previewTable(ctx context.Context, p *sitePlan) []string {
	in := p.next.InputSince(c.StartedAt, time.Now())
	in.State.Table = p.Settings.Nodes
	if policy, err := p.NextPolicy(); err == nil { // otherwise planSettings refuses the change
		in.State.Policy = policy
	}
	after := roles.Apply(in.State, coordinator.Plan(ctx, &p.next, in, c.Cluster).Decisions...)
	p.next.State.Reassignments = after.Reassignments
	warnings := c.report(after.Reassignments.Blocked).Strings()
	applied := slices.Collect(maps.Values(after.Rows))
	if free := slices.DeleteFunc(after.Table.Names(), func(row string) bool { return slices.Contains(applied, row) }); len(free) > 0 {
		warnings = append(warnings, "nodes: these rows apply to no member yet: "+strings.Join(free, ", "))
	}
	var rejoining []roles.NodeID
	for _, m := range after.ActiveMembers() {
		rejoinsAtOnce := after.RoleGenerations[m.ID].N > p.next.State.RoleGenerations[m.ID].N
		if rejoinsAtOnce || slices.Contains(after.Reassignments.Pending, m.ID) {
			rejoining = append(rejoining, m.ID)
		}
	}
	return append(warnings, c.describeLostMetadata(ctx, after, rejoining)...)
}

// input returns what the rollout planner would get after the change.
func (p *sitePlan) input() rollout.Input {
	p.next.Settings = p.Settings
	now := p.next.Rollout(time.Now())
	now.PolicyPending = p.Interrupts()
	if _, starts := p.Policy["kubernetes"]; starts {
		now.WithoutKubernetes = false
	}
	return now
}

// overwrites returns the site's overrides whose values the plan replaces.
func (p *sitePlan) overwrites(s *site.Snapshot) []roles.Override {
	return slices.DeleteFunc(slices.Clone(s.Configuration.Overrides), func(o roles.Override) bool {
		switch o.Key {
		case roles.OverrideUser:
			current, _ := roles.LookupUser(s.View, o.User)
			return p.Users[o.User] == current
		case roles.OverrideValues:
			return p.Settings.Values == s.Settings.Values
		}
		isSameImage := p.release.Digest != "" && strings.HasSuffix(s.Settings.Release, p.release.Digest)
		return isSameImage || p.Settings.Release == s.Settings.Release
	})
}

// resolveTimeout limits how long a preview waits for a registry.
const resolveTimeout = 10 * time.Second

// resolveRelease resolves a due release, and refuses one whose K3s is known to halt the rollout. Any other is refused
// when it has been downloaded. A release that cannot be resolved is
// only a warning, because the same revision may bring the registry's credentials.
func (c *Commands) resolveRelease(ctx context.Context, p *sitePlan, after *config.Config, result *api.ConfigurationPlan) error {
	now := p.input()
	if now.Release == "" || !now.IsReleaseDue() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	image, err := c.Images.Resolve(ctx, now.Release)
	if err != nil {
		result.Warnings = append(result.Warnings, fmt.Sprintf("upgrade.release cannot be resolved now: %v", err))
		p.Settings.ReleaseIsBundle = len(after.Applications.Values) > 0
		return nil
	}
	if conflict := now.K3sConflict(image); !conflict.IsZero() {
		return fmt.Errorf("%w: upgrade.release: %s", api.ErrRefused, conflict.Report(now.Name).Text())
	}
	p.release = image
	p.Settings.ReleaseIsBundle = !image.Application.IsZero()
	return nil
}

// withRequests returns now with the restarts that the nodes in a plan would request, in place of their current ones.
func withRequests(now rollout.Input, plan api.ConfigurationPlan) rollout.Input {
	now.Configuration = "planned"
	for _, m := range now.Machines {
		i := slices.IndexFunc(plan.Machines, func(row api.ConfigurationMachine) bool { return row.ID == m.ID })
		if i >= 0 {
			m.Request = rollout.RestartRequest{Subject: rollout.Configuration(now.Configuration)}
			m.Configuration.RestartScope = plan.Machines[i].RestartScope
		}
	}
	return now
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
		if m.Step == api.ConfigurationPartial {
			c.Drift = append(c.Drift, m.Describe())
		}
	}
	for _, e := range s.View.List(roles.PrefixDNS) {
		c.Drift = append(c.Drift, fmt.Sprintf("the DNS record %s is from `muster site dns set`", e.Node()))
	}
	now := s.Rollout(time.Now())
	state, conditions := now.ValuesStatus()
	c.Release = s.Settings.Release
	if c.Release != "" {
		var ofRelease condition.List
		c.ReleaseState, ofRelease = now.ReleaseStatus()
		// Until the values are paired with the release, its state is that of the previous pair.
		isCurrent := now.IsPaired() || now.IsReleaseDue()
		if !isCurrent {
			state = rollout.ReleaseProgressing
		} else if _, isUnfinished := releaseStates[c.ReleaseState]; isUnfinished {
			state = c.ReleaseState
			conditions = ofRelease
		}
	}
	if (now.PolicyPending || len(now.Reassigning) > 0) && state == rollout.ReleaseDone {
		state = rollout.ReleaseDeferred
		conditions = now.Deferral().List()
		if len(conditions) == 0 {
			state = rollout.ReleaseProgressing
		}
		if len(now.Reassigning) > 0 {
			conditions = append(conditions, condition.TypeRoleChanging.Pending("The name or role of {@nodes} has yet to change.",
				"nodes", now.Reassigning))
		}
	}
	c.Drift = append(c.Drift, s.State.Reassignments.Blocked.Explain(now.Name).Strings()...)
	if settings.AwaitsVIP(s) && state == rollout.ReleaseDone {
		state = rollout.ReleaseProgressing
		conditions = append(condition.ConfigAwaitsVIP.New("address", s.State.Policy.VIP).List(), vip.Problem(s).List()...)
	}
	isApplied := c.State == api.ConfigurationDone || c.State == api.ConfigurationNone
	if next, isUnfinished := releaseStates[state]; isUnfinished && isApplied {
		c.State = next
		c.Conditions = conditions.Explain(now.Name)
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
