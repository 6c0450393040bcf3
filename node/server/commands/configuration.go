package commands

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pmezard/go-difflib/difflib"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Configuration returns the site's configuration revision and each node's progress.
func (c *Commands) Configuration(context.Context, api.Empty) (api.Configuration, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.Configuration{}, err
	}
	if !s.IsFounded() {
		return api.Configuration{}, ErrNoSite
	}
	resp := withRelease(s, configurationOf(s))
	fleet, _, err := roles.Read[roles.Fleet](s.View, roles.KeyFleet)
	resp.Fleet = fleet.Value
	if member.AreMasterSettingsLost(s.View, s.Configuration.Target) {
		resp.Fleet.Source.Digest = "" // it needs its files again, like a rebuilt site, even if they have not changed
	}
	return resp, err
}

// configurationOf returns the progress of the site's configuration, apart from its release.
func configurationOf(s *site.Snapshot) api.Configuration {
	c, now := s.Configuration, s.Rollout(time.Now())
	wanted := c.TargetRevision()
	resp := api.Configuration{State: api.ConfigurationNone, Machines: []api.ConfigurationMachine{}, Overrides: c.Overrides}
	if wanted.Number > 0 {
		resp.State, resp.Revision = api.ConfigurationDone, &wanted
		if before := c.Slots[c.OtherSlot()]; before.Number > 0 {
			resp.Previous = &before
		}
	}
	var progressing, moving bool // moving: not only waiting for the window, the end of a pause or a canary that does
	var rejection, deferral condition.List
	for _, m := range now.Machines {
		id := roles.NodeID(m.ID)
		step, conditions := configurationStep(now, m)
		row := api.ConfigurationMachine{
			Hostname: m.Name, ID: m.ID, Role: s.State.Roles[id], Step: step, Conditions: conditions.Explain(now.Name),
			Current: m.Configuration.ID, Rejected: m.Configuration.Rejected,
		}
		if step == api.ConfigurationWaiting {
			row.RestartScope = m.Configuration.RestartScope
		}
		if step == api.ConfigurationRejected && rejection == nil {
			rejection = append(condition.ConfigHalted.New("node", m.ID).List(), conditions...)
		}
		progressing = progressing || step == api.ConfigurationTesting || step == api.ConfigurationWaiting
		if conditions.Has(condition.WaitingForWindow) || conditions.Has(condition.WaitingForResume) {
			deferral = conditions
		} else if step == api.ConfigurationTesting || step == api.ConfigurationWaiting {
			moving = moving || !conditions.Has(condition.WaitingForConfigTrial)
		}
		resp.Machines = append(resp.Machines, row)
	}
	switch failed := s.RolloutState.Failure(rollout.Configuration(wanted.ID())); {
	case wanted.Number == 0:
	case rejection != nil && (failed.Node != "" || !progressing):
		resp.State, resp.Conditions = api.ConfigurationHalted, rejection.Explain(now.Name)
		for i := range resp.Machines {
			if m := &resp.Machines[i]; m.Step == api.ConfigurationWaiting {
				m.Conditions = condition.TypeRolloutHalted.Pending(
					"The node keeps its current configuration, because the new one failed on another node.").List().Explain(nil)
			}
		}
	case deferral != nil && !moving && !hasConfigurationLease(s):
		resp.State, resp.Conditions = api.ConfigurationDeferred, deferral.Explain(now.Name)
	case now.State.Trial.Subject == rollout.Configuration(wanted.ID()): // the workloads have yet to accept it
		resp.State, resp.Conditions = api.ConfigurationProgressing, now.Workloads.Wait.List().Explain(now.Name)
	case progressing || hasConfigurationLease(s):
		resp.State = api.ConfigurationProgressing
	}
	return resp
}

// configurationStep returns how far a node is with the site's configuration, and the conditions that explain it.
func configurationStep(now rollout.Input, m *rollout.Machine) (api.ConfigurationStep, condition.List) {
	own := m.Configuration
	wanted := rollout.Configuration(now.Configuration)
	applied := wanted.ID != "" && own.ID == wanted.ID
	failedHere := now.State.Failure(wanted).Node == m.ID
	switch {
	case failedHere && now.State.Regression.Subject == wanted:
		return api.ConfigurationRejected, now.State.Regression.Reason.List()
	case own.Pending != "":
		return api.ConfigurationTesting, nil
	case !m.Alive && !applied && !failedHere:
		return api.ConfigurationOffline, condition.TypeRolloutProgressing.Pending(
			"The node will apply the configuration when it is back online.").List()
	case failedHere && applied:
		return api.ConfigurationRejected, condition.TypeRolloutHalted.Pending(
			"The node passed its health check and keeps the configuration, but it is no longer healthy.").List()
	case wanted.ID == "", applied:
		if !own.Unapplied.IsZero() {
			return api.ConfigurationPartial, own.Unapplied.List()
		}
		return api.ConfigurationApplied, own.Dropped.List()
	case own.Rejected == wanted.ID:
		return api.ConfigurationRejected, own.RejectReason.List()
	case failedHere:
		return api.ConfigurationRejected, condition.ConfigNodeLost.New().List()
	case m.Request.Kind == rollout.KindConfiguration && m.Request.Subject != wanted:
		return api.ConfigurationWaiting, nil // it has not received this revision yet
	}
	return api.ConfigurationWaiting, rollout.RequestWaitReason(now, m.ID).List()
}

// hasConfigurationLease reports whether any node holds a lease for a configuration change.
func hasConfigurationLease(s *site.Snapshot) bool {
	for _, lease := range s.RolloutState.Leases {
		if lease.Kind == rollout.KindConfiguration {
			return true
		}
	}
	return false
}

// ConfigurationText returns the site-wide configuration as the user supplied it.
func (c *Commands) ConfigurationText(context.Context, api.Empty) (resp api.ConfigurationText, err error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return resp, err
	}
	_, here, err := c.ConfigReader.SiteConfig()
	if err != nil {
		return resp, err
	}
	resp.Local, resp.ID = string(here), s.Configuration.TargetRevision().ID()
	if resp.Text, err = c.documentText(s); err != nil {
		return resp, err
	}
	if lastGood := s.Configuration.LastGood; lastGood != "" {
		if resp.LastGood, err = c.sharedText(s, lastGood, false); err != nil {
			return resp, err
		}
	}
	return withAutomaticValues(s, resp), nil
}

// sharedText returns the text in a configuration slot.
func (c *Commands) sharedText(s *site.Snapshot, slot string, full bool) (string, error) {
	given, err := c.openSlot(s, slot, full)
	return string(given.Text), err
}

// openSlot returns the full text of a slot or its worker part, and an error while this node cannot read it.
func (c *Commands) openSlot(s *site.Snapshot, slot string, full bool) (trial.Document, error) {
	given, err := c.Secrets.Configuration(s.View, slot, full)
	if err == nil && given.Text == nil {
		err = errors.New("the site's configuration has not been encrypted for this node yet; try again shortly")
	}
	return given, err
}

// ChangeConfiguration changes the configuration of the site, or plans the change in a dry run.
func (c *Commands) ChangeConfiguration(ctx context.Context, req api.ConfigurationRequest) (plan api.ConfigurationPlan, err error) {
	err = c.onMaster(ctx, "change the site's configuration", func(s *site.Snapshot) error {
		plan, err = c.configureSite(ctx, s, req)
		return err
	})
	return plan, err
}

func (c *Commands) configureSite(ctx context.Context, s *site.Snapshot, req api.ConfigurationRequest) (api.ConfigurationPlan, error) {
	if shown := req.ExpectedID; shown != nil && *shown != s.Configuration.TargetRevision().ID() {
		return api.ConfigurationPlan{}, fmt.Errorf("%w: the site's configuration has changed since the preview. "+
			"Review the diff again", api.ErrRefused)
	}
	next, given, result, err := c.nextRevision(ctx, s, req)
	if err != nil {
		return api.ConfigurationPlan{}, err
	}
	siteWide, err := c.planSettings(ctx, s, given, req, &result)
	if err != nil {
		return api.ConfigurationPlan{}, err
	}
	next.Overrides = siteWide.Overrides
	if req.Action == api.ConfigurationApply && siteWide.HasOnlyRevokedKeys {
		return api.ConfigurationPlan{}, fmt.Errorf("%w: cosign-key lists only keys that the site has revoked. "+
			"List its current key, or a new one", api.ErrRefused)
	}
	state := withRelease(s, configurationOf(s)).State
	if req.Action == api.ConfigurationApply && result.IsNoOp(state, req.Now) {
		result.Machines = []api.ConfigurationMachine{}
		return result, nil
	}
	if result, err = c.planConfiguration(ctx, s, given, result); err != nil {
		return result, err
	}
	result.Interruptions = api.PreviewInterruptions(withRequests(siteWide.input(), result), siteWide.release)
	switch {
	case req.DryRun:
		return result, nil
	case req.Fleet != nil && len(result.Overwrites) > 0 && !req.Overwrite:
		return result, fmt.Errorf("%w: this would revert the override of %s. Review the diff again", api.ErrRefused, result.Overwrites[0])
	case result.Repeats && req.Action == api.ConfigurationApply && state != api.ConfigurationHalted: // only --now is new
		result.ID = s.Configuration.TargetRevision().ID()
		return result, c.commitWithoutRevision(ctx, s, siteWide.txn, req.Fleet)
	}
	if err := c.commitConfiguration(ctx, s, siteWide.txn, next, given, req.Fleet); err != nil {
		return result, c.moveWitness(ctx, s, siteWide.Plan, err)
	}
	result.ID = next.TargetRevision().ID()
	reason := "requested by " + next.TargetRevision().Author
	c.Event("configuration", fmt.Sprintf("rolling out configuration revision %d", next.TargetRevision().Number), reason)
	for _, change := range siteWide.Changes {
		if change.Key == roles.OverrideUser {
			c.Event("user", change.Text, reason)
		}
	}
	return result, nil
}

func (c *Commands) commitWithoutRevision(ctx context.Context, s *site.Snapshot, txn decisions.Txn, fleet *roles.Fleet) (err error) {
	if fleet != nil {
		fleet.Revision = s.Configuration.TargetRevision().Number
		if txn, err = withFleet(ctx, s, txn, *fleet); err != nil {
			return err
		}
	}
	return c.propose(ctx, txn)
}

// nextRevision returns the new record for a request, its document, and a plan with the document's warnings.
func (c *Commands) nextRevision(
	ctx context.Context, s *site.Snapshot, req api.ConfigurationRequest,
) (next roles.Configuration, given trial.Document, plan api.ConfigurationPlan, err error) {
	now := s.Configuration
	number := max(now.Slots["a"].Number, now.Slots["b"].Number, 1) + 1 // revision 1 is the installed file
	next = roles.Configuration{
		Slots: map[string]roles.Revision{}, Target: now.OtherSlot(), LastGood: now.LastGood,
	}
	maps.Copy(next.Slots, now.Slots)
	switch req.Action {
	case api.ConfigurationApply:
		if given, plan, err = parseConfigurationRequest(s, req); err != nil {
			return next, given, plan, err
		}
		if line := config.TokenIn([]byte(req.Text)); line != "" && !c.Tokens.Knows(line) {
			return next, given, plan, fmt.Errorf("%w: the file's p2p.network_token is not one of this site's, so the file may "+
				"be meant for another site. If it is meant for this one, remove that key", api.ErrRefused)
		}
		plan.IgnoredKeys = slices.DeleteFunc(plan.IgnoredKeys, func(key string) bool { return key == "p2p.network_token" })
		if now.Target != "" && now.LastGood != now.Target { // overwrite an unconfirmed revision, which is no rollback target
			next.Target = now.Target
		}
	case api.ConfigurationUndo:
		if now.Slots[next.Target].Number == 0 {
			return next, given, plan, fmt.Errorf("%w: there is no previous configuration", api.ErrRefused)
		}
		if now.Slots[next.Target].IsLateFile {
			return next, given, plan, fmt.Errorf("%w: the previous configuration is the file of a machine that joined "+
				"later, and may never have been the site's. Run `muster config apply` with the file that you want", api.ErrRefused)
		}
		if given, err = c.openSlot(s, next.Target, true); err != nil {
			return next, given, plan, err
		}
		if config.IsWorkerPart(given.Text) {
			return next, given, plan, fmt.Errorf("%w: the masters' settings of the previous configuration can be "+
				"decrypted only by masters that were lost. Run `muster config apply` with your copy "+
				"of that file", api.ErrRefused)
		}
	default:
		return next, given, plan, api.UsageError(fmt.Errorf("unknown action %q for the site's configuration", req.Action))
	}
	if req.Canary != "" {
		id, err := findMachine(s.Rollout(time.Now()), req.Canary)
		if err != nil {
			return next, given, plan, err
		}
		next.Canary = roles.NodeID(id)
	}
	digest, err := trial.PublicDigest(given.Text)
	if err != nil {
		return next, given, plan, asUsageError(err)
	}
	next.Slots[next.Target] = roles.Revision{
		Number: number, Digest: digest, Author: authorOf(ctx), CreatedAt: time.Now().UTC().Truncate(time.Second),
	}
	return next, given, plan, nil
}

// planConfiguration adds the document's effect on each node to result.
func (c *Commands) planConfiguration(
	ctx context.Context, s *site.Snapshot, given trial.Document, result api.ConfigurationPlan,
) (api.ConfigurationPlan, error) {
	before, err := c.currentText(s)
	if err != nil {
		return result, err
	}
	// A promoted master's own file lacks the masters' settings until the next revision.
	current := c.ConfigReader.Applied()
	if current.K3s.FromSite || current.Applications.ValuesOmitted {
		// A text that does not load must not prevent its replacement.
		if full, err := c.ConfigReader.LoadWith(ctx, trial.Document{Text: []byte(before)}); err == nil {
			current = full
		}
	}
	result.Machines = []api.ConfigurationMachine{}
	// kind holds the properties of a node that determine how a configuration affects it.
	type kind struct{ master, hostOS bool }
	restarts, unapplied := map[kind]config.Restart{}, map[kind]condition.Condition{}
	var ownRestart config.Restart // if this node is a master; the first full text after a promotion adds to it
	for _, role := range []roles.Role{roles.Worker, roles.Master} {
		to, err := c.ConfigReader.Plan(ctx, given, role.IsMaster())
		if err != nil {
			return result, asUsageError(err)
		}
		result.Diff = unifiedDiff(before, string(to.Text))
		for _, k := range []kind{{role.IsMaster(), false}, {role.IsMaster(), true}} {
			restarts[k], unapplied[k] = trial.Predict(current, to.Config, k.master, k.hostOS)
		}
		if role.IsMaster() {
			result.Warnings = append(result.Warnings, to.Warnings...)
			ownRestart = to.Restart
		}
		for _, ch := range config.Diff(current, to.Config, role.IsMaster(), c.ConfigReader.HostOS) {
			if ch.SiteWide { // planSettings has compared it with the ledger
				continue
			}
			change := api.ConfigurationChange{Key: ch.Key, Text: ch.Text, RestartScope: ch.Restart.String()}
			if i := slices.IndexFunc(result.Changes, func(m api.ConfigurationChange) bool { return m.Key == ch.Key }); i < 0 {
				result.Changes = append(result.Changes, change)
			} else if result.Changes[i].RestartScope == "" {
				result.Changes[i].RestartScope = change.RestartScope
			}
		}
	}
	workersNeed, err := workerPartRestart(s, before, given)
	if err != nil {
		return result, asUsageError(err)
	}
	ownFacts, _ := s.Facts(s.Self)
	for _, row := range configurationOf(s).Machines {
		f, _ := s.Facts(roles.NodeID(row.ID))
		k := kind{master: row.Role.IsMaster(), hostOS: f.Slot == ""}
		need := restarts[k]
		if !row.Role.IsMaster() {
			need = max(need, workersNeed)
		} else if roles.NodeID(row.ID) == s.Self {
			need = ownRestart
		}
		note := unapplied[k]
		switch theirs, own := f.Configuration, ownFacts.Configuration; {
		case theirs.Unapplied.Code == condition.ConfigEdited:
			note = condition.First(note, condition.ConfigFileDiffers.New())
		case theirs.ID == own.ID:
		case s.Configuration.Target == "":
			note = condition.First(note, condition.ConfigFileDiffers.New())
		case result.Repeats && theirs.ID == s.Configuration.TargetRevision().ID():
			need = config.RestartNone
		default: // one of the two nodes has yet to apply the previous change
			need = max(need, config.ParseRestart(theirs.RestartScope), config.ParseRestart(own.RestartScope))
		}
		if row.RestartScope = need.String(); row.Step != api.ConfigurationOffline {
			row.Step, row.Conditions = api.ConfigurationWaiting, note.List().Explain(nil)
		}
		result.Machines = append(result.Machines, row)
	}
	return result, nil
}

// workerPartRestart returns the restart that workers need if k3s.from_site is added to or removed from their file. before
// is the site's current text.
func workerPartRestart(s *site.Snapshot, before string, given trial.Document) (config.Restart, error) {
	part, _, err := given.WorkerPart()
	if err != nil {
		return config.RestartNone, err
	}
	partBefore, _, err := trial.Document{Text: []byte(before)}.WorkerPart()
	removedBefore := s.Configuration.Target != "" && config.LacksK3sSettings(partBefore.Text)
	if config.LacksK3sSettings(part.Text) != removedBefore {
		return config.RestartAgent, err
	}
	return config.RestartNone, err
}

// currentText returns the configuration that the nodes use. After a rollout has halted, that is the previous text, not
// the rejected one.
func (c *Commands) currentText(s *site.Snapshot) (string, error) {
	if configurationOf(s).State == api.ConfigurationHalted {
		return c.sharedText(s, s.Configuration.OtherSlot(), true)
	}
	return c.documentText(s)
}

// commitConfiguration commits the record and the text together with txn. For a site's first configuration, it also stores
// the nodes' existing cloud-config in the other configuration slot, as the rollback target.
func (c *Commands) commitConfiguration(
	ctx context.Context, s *site.Snapshot, txn decisions.Txn, next roles.Configuration, given trial.Document,
	fleet *roles.Fleet,
) (err error) {
	add := func(slot string, g trial.Document) (err error) {
		txn, err = member.AddConfiguration(s.View, txn, slot, g)
		return err
	}
	if len(s.Configuration.Slots) == 0 {
		_, former, err := c.ConfigReader.SiteConfig()
		if err != nil {
			return err
		}
		initial, err := initialSlots(s, string(former))
		if err != nil {
			return err
		}
		maps.Copy(next.Slots, initial)
		if err := add(roles.InitialSlot, trial.Document{Text: former}); err != nil {
			return asUsageError(err)
		}
	}
	if err := add(next.Target, given); err != nil {
		return asUsageError(err)
	}
	if fleet != nil {
		fleet.Revision = next.TargetRevision().Number
		if txn, err = withFleet(ctx, s, txn, *fleet); err != nil {
			return err
		}
	}
	if txn, err = withValue(s.View, txn, roles.KeyConfiguration, next); err != nil {
		return err
	}
	return c.propose(ctx, txn)
}

// parseConfigurationRequest returns a request's document and a plan with its warnings. It drops per-node keys, because
// a token must not enter the ledger.
func parseConfigurationRequest(
	s *site.Snapshot, req api.ConfigurationRequest,
) (given trial.Document, plan api.ConfigurationPlan, err error) {
	given = trial.Document{Text: []byte(req.Text)}
	cfg, warnings, err := config.ParseSite("the configuration", given.Text)
	if err != nil {
		return given, plan, asUsageError(err)
	}
	for _, warning := range warnings {
		plan.Warnings = append(plan.Warnings, warning.String())
	}
	if s.State.Policy.UsesEtcd() {
		plan.Warnings = cfg.WarningsWithEtcd(plan.Warnings)
	}
	isInFleet := req.Fleet != nil || hasFleetRecord(s)
	if !isInFleet && !cfg.Origin("upgrade.ring_wait").IsDefault() {
		plan.Warnings = append(plan.Warnings, "upgrade.ring_wait has no effect: only `muster fleet apply` uses it; "+
			"to wait between the nodes of this site, set upgrade.soak")
	}
	given.Text, plan.IgnoredKeys, err = given.Effective()
	return given, plan, asUsageError(err)
}

// unifiedDiff returns a unified diff of two texts, with secrets redacted.
func unifiedDiff(before, after string) string {
	lines := func(text string) (all []string) {
		for line := range strings.Lines(config.MarkValues(text)) {
			all = append(all, strings.TrimSuffix(line, "\n")+"\n")
		}
		return all
	}
	text, err := difflib.GetUnifiedDiffString(difflib.UnifiedDiff{
		A: lines(before), B: lines(after), FromFile: "current", ToFile: "new", Context: 2,
	})
	if err != nil { // writing to a buffer cannot fail
		return ""
	}
	return config.MaskSecrets(text)
}

// asUsageError marks a configuration error as a usage error.
func asUsageError(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	return api.UsageError(err)
}
