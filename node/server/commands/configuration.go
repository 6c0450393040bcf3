package commands

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pmezard/go-difflib/difflib"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Configuration says which configuration the site has, and how far each machine is on its way to it.
func (o *Commands) Configuration(context.Context, api.None) (api.Configuration, error) {
	s, err := o.Now()
	if err != nil {
		return api.Configuration{}, err
	}
	if !s.Founded() {
		return api.Configuration{}, ErrNoSite
	}
	return configurationOf(s), nil
}

func configurationOf(s *site.Snapshot) api.Configuration {
	c, now := s.Configuration, s.Rollout(time.Now())
	wanted := c.Wanted()
	said := api.Configuration{State: api.ConfigurationNone, Machines: []api.ConfigurationMachine{}}
	if wanted.Number > 0 {
		said.State, said.Revision = api.ConfigurationSettled, &wanted
		if before := c.Slots[c.Other()]; before.Number > 0 {
			said.Before = &before
		}
	}
	moves, refuses, failed := false, "", s.Target.Failure(rollout.ForConfiguration, wanted.ID())
	for _, m := range now.Machines {
		id := roles.NodeID(m.ID)
		f, _ := s.Facts(id)
		own := f.Configuration
		row := api.ConfigurationMachine{
			Hostname: m.Name, ID: m.ID, Role: s.State.Roles[id], Has: own.ID, Refused: own.Refused,
		}
		switch {
		case own.Tries != "":
			row.Step = api.ConfigurationTries
		case !m.Alive && (wanted.Number == 0 || own.ID != wanted.ID()) && failed.On != m.ID:
			row.Step, row.Reason = api.ConfigurationOff, "it takes this one when it is back"
		case own.Alone:
			row.Step, row.Reason = api.ConfigurationOwn, "a person changed it there; `muster config resume` on it takes the site's again"
		case wanted.Number == 0, own.ID == wanted.ID():
			row.Step = api.ConfigurationTaken
		case own.Refused == wanted.ID():
			row.Step, row.Reason = api.ConfigurationRefused, own.Why
			refuses = cmp.Or(refuses, fmt.Sprintf("%s does not stay with it: %s", m.Name, own.Why))
		case failed.On == m.ID:
			row.Step, row.Reason = api.ConfigurationRefused, "it did not come back with it"
			refuses = cmp.Or(refuses, m.Name+" did not come back with it: look at it")
		default:
			row.Step, row.Needs = api.ConfigurationWaits, own.Needs
			if m.Wish.Kind != rollout.ForConfiguration || m.Wish.Image == wanted.ID() { // else it has yet to hear of this one
				row.Reason = rollout.Why(now, m.ID)
			}
		}
		moves = moves || row.Step == api.ConfigurationTries || row.Step == api.ConfigurationWaits
		said.Machines = append(said.Machines, row)
	}
	switch halted := failed.On != ""; {
	case wanted.Number == 0:
	case refuses != "" && (halted || !moves):
		said.State = api.ConfigurationHalted
		for i := range said.Machines {
			if m := &said.Machines[i]; m.Step == api.ConfigurationWaits {
				m.Reason = "it stays as it is: nobody else tries this one"
			}
		}
		said.Reason = refuses + ". `muster config apply` goes on with a mended one, `muster config undo` with the one before"
	case moves || hasTurn(s):
		said.State = api.ConfigurationMoves
	}
	return said
}

// hasTurn tells whether a machine has its turn for a configuration.
func hasTurn(s *site.Snapshot) bool {
	for _, lease := range s.Target.Leases {
		if lease.Kind == rollout.ForConfiguration {
			return true
		}
	}
	return false
}

// ConfigurationText returns the site's part of the configuration, as a person gave it.
func (o *Commands) ConfigurationText(context.Context, api.None) (said api.ConfigurationText, err error) {
	s, err := o.Now()
	if err != nil {
		return said, err
	}
	here, err := o.Reader.NodeConfig()
	if err != nil {
		return said, err
	}
	said.Here, said.ID = string(here), s.Configuration.Wanted().ID()
	if said.ID == "" {
		_, site, err := o.Reader.SiteConfig()
		said.Text = string(site)
		return said, err
	}
	if said.Text, err = o.sharedText(s, s.Configuration.Target, s.State.Roles[s.Self].IsMaster()); err != nil {
		return said, err
	}
	if proved := s.Configuration.Proved; proved != "" {
		if said.Proved, err = o.sharedText(s, proved, false); err != nil {
			return said, err
		}
	}
	return said, nil
}

// sharedText is the text of a slot, without what belongs to one machine: who signed a text may have signed that, too.
func (o *Commands) sharedText(s *site.Snapshot, slot string, full bool) (string, error) {
	given, err := o.openSlot(s, slot, full)
	if err != nil {
		return "", err
	}
	text, _, _, err := config.SplitLocal("the site's configuration", given.Text)
	return string(text), err
}

// openSlot returns the full text of a slot or its worker part, and an error while this node cannot read it.
func (o *Commands) openSlot(s *site.Snapshot, slot string, full bool) (trial.Document, error) {
	given, err := o.Secrets.Configuration(s.View, slot, full)
	if err == nil && given.Text == nil {
		err = errors.New("the site's configuration is not sealed to this machine yet: try again in a moment")
	}
	return given, err
}

// ChangeConfiguration gives the site, or this machine alone, another configuration, or says what would come of it.
func (o *Commands) ChangeConfiguration(ctx context.Context, asked api.ConfigurationRequest) (api.ConfigurationPlan, error) {
	if asked.Here {
		return o.configureHere(ctx, asked)
	}
	s, err := o.master("change the site's configuration")
	if err != nil {
		return api.ConfigurationPlan{}, err
	}
	if shown := asked.Instead; shown != nil && *shown != s.Configuration.Wanted().ID() {
		return api.ConfigurationPlan{}, fmt.Errorf("%w: somebody gave the site another configuration meanwhile; look at the difference again", api.ErrRefused)
	}
	still := []rollout.Phase{rollout.PhaseDone, rollout.PhaseHalted, rollout.PhasePaused}
	if now := rollout.Look(s.Rollout(time.Now())).Phase; !slices.Contains(still, now) && !asked.DryRun {
		return api.ConfigurationPlan{}, fmt.Errorf("%w: the site is on its way to another operating system; `muster rollout status` says how far", api.ErrRefused)
	}
	next, given, noted, err := o.nextRevision(ctx, s, asked)
	if err != nil {
		return api.ConfigurationPlan{}, err
	}
	made, err := o.planConfiguration(ctx, s, given, noted)
	if err != nil || asked.DryRun || made.Difference == "" && asked.Do == api.ConfigurationApply && !halted(s) {
		return made, err
	}
	if err := o.decideConfiguration(ctx, s, next, given); err != nil {
		return made, err
	}
	made.ID = next.Wanted().ID()
	o.Event("configuration", fmt.Sprintf("the site has configuration %d, which one machine tries first", next.Wanted().Number),
		"given by "+next.Wanted().By)
	return made, nil
}

// halted tells whether a machine went back from the site's configuration: who gives it again wants it tried again.
func halted(s *site.Snapshot) bool {
	return configurationOf(s).State == api.ConfigurationHalted
}

// nextRevision returns the record that a request asks for, the text, and what is to be said of it.
func (o *Commands) nextRevision(
	ctx context.Context, s *site.Snapshot, asked api.ConfigurationRequest,
) (next roles.Configuration, given trial.Document, noted api.ConfigurationPlan, err error) {
	now := s.Configuration
	number := max(now.Slots["a"].Number, now.Slots["b"].Number) + 1
	next = roles.Configuration{Slots: map[string]roles.Revision{}, Target: now.Other(), Proved: now.Proved, Former: now.Former}
	for slot, revision := range now.Slots {
		next.Slots[slot] = revision
	}
	switch asked.Do {
	case api.ConfigurationApply:
		if given, noted, err = givenBy(asked); err != nil {
			return next, given, noted, err
		}
		if now.Target != "" && now.Proved != now.Target { // what did not prove good is nothing to go back to
			next.Target = now.Target
		}
	case api.ConfigurationUndo:
		if now.Slots[next.Target].Number == 0 {
			return next, given, noted, fmt.Errorf("%w: there is no configuration before this one", api.ErrRefused)
		}
		if given, err = o.openSlot(s, next.Target, true); err != nil {
			return next, given, noted, err
		}
		if config.IsWorkerPart(given.Text) {
			return next, given, noted, fmt.Errorf("%w: the masters' settings of the previous configuration were sealed "+
				"to masters that are lost. Run `muster config apply` with your copy of that file", api.ErrRefused)
		}
	default:
		return next, given, noted, api.Misused(fmt.Errorf("%q is nothing that a site's configuration can do", asked.Do))
	}
	if asked.First != "" {
		machines := s.Rollout(time.Now()).Machines
		i := slices.IndexFunc(machines, func(m *rollout.Machine) bool { return m.Name == asked.First || m.ID == asked.First })
		if i < 0 {
			return next, given, noted, api.Misused(fmt.Errorf("there is no machine %q; `muster nodes` lists all", asked.First))
		}
		next.First = roles.NodeID(machines[i].ID)
		if f, _ := s.Facts(next.First); f.Configuration.Alone {
			return next, given, noted, fmt.Errorf("%w: %s keeps a configuration of its own, and tries none", api.ErrRefused, asked.First)
		}
	}
	digest, err := trial.PublicDigest(given.Text)
	if err != nil {
		return next, given, noted, misused(err)
	}
	by := api.CallerOf(ctx).Name
	next.Slots[next.Target] = roles.Revision{
		Number: number, Digest: digest, By: cmp.Or(by, "root"), At: time.Now().UTC().Truncate(time.Second),
	}
	return next, given, noted, nil
}

// planConfiguration adds to made what would come of a text on each machine.
func (o *Commands) planConfiguration(
	ctx context.Context, s *site.Snapshot, given trial.Document, made api.ConfigurationPlan,
) (api.ConfigurationPlan, error) {
	before, err := o.textOfMachines(s)
	if err != nil {
		return made, err
	}
	made.Machines = []api.ConfigurationMachine{}
	outcomes := map[bool]trial.Plan{}
	for _, role := range []roles.Role{roles.Worker, roles.Master} {
		to, err := o.Reader.Plan(ctx, given, role.IsMaster())
		if err != nil {
			return made, misused(err)
		}
		outcomes[role.IsMaster()], made.Difference = to, difference(before, string(to.Text))
		for _, c := range to.Changes {
			change := api.ConfigurationChange{Key: c.Key, Text: c.Text, Needs: c.Restart.String()}
			if i := slices.IndexFunc(made.Changes, func(m api.ConfigurationChange) bool { return m.Key == c.Key }); i < 0 {
				made.Changes = append(made.Changes, change)
			} else if made.Changes[i].Needs == "" {
				made.Changes[i].Needs = change.Needs
			}
		}
	}
	workersNeed, err := o.planWorkerPart(s, before, given)
	if err != nil {
		return made, misused(err)
	}
	mine, _ := s.Facts(s.Self)
	for _, row := range configurationOf(s).Machines {
		need := outcomes[row.Role.IsMaster()].Restart
		if !row.Role.IsMaster() {
			need = max(need, workersNeed)
		}
		f, _ := s.Facts(roles.NodeID(row.ID))
		if need == config.RestartMachine && f.Slot == "" {
			need = config.RestartNone // it keeps its own system, which runs no stages
		}
		if s.Configuration.Target == "" && f.Configuration.ID != mine.Configuration.ID && row.Step != api.ConfigurationOff {
			row.Step = api.ConfigurationOwn
			row.Reason = "it has another file than this machine, and keeps it; `muster config resume` on it takes the site's"
		}
		if row.Needs = need.String(); row.Step != api.ConfigurationOwn && row.Step != api.ConfigurationOff {
			row.Step, row.Reason = api.ConfigurationWaits, ""
		}
		made.Machines = append(made.Machines, row)
	}
	return made, nil
}

// planWorkerPart checks the signature that workers verify. It returns what they restart because k3s.from_site appears
// in their file or disappears from it. before is the text that the site has now.
func (o *Commands) planWorkerPart(s *site.Snapshot, before string, given trial.Document) (config.Restart, error) {
	part, removed, err := given.WorkerPart()
	if err != nil {
		return config.RestartNone, err
	}
	if removed && given.Signature != "" {
		if err := o.Reader.Verify(part); err != nil {
			return config.RestartNone, fmt.Errorf("workers get this file without the masters' settings, and that part "+
				"has no valid signature. Sign the output of `muster config worker-part FILE` and save the signature as "+
				"FILE.worker.sig. Cause: %w", err)
		}
	}
	partBefore, _, err := trial.Document{Text: []byte(before)}.WorkerPart()
	removedBefore := s.Configuration.Target != "" && config.IsWorkerPart(partBefore.Text)
	if removed != removedBefore {
		return config.RestartAgent, err
	}
	return config.RestartNone, err
}

// textOfMachines is what the machines of the site have. After a halt that is not the text which one of them refused.
func (o *Commands) textOfMachines(s *site.Snapshot) (string, error) {
	if s.Configuration.Target == "" {
		_, here, err := o.Reader.SiteConfig()
		return string(here), err
	}
	if halted(s) {
		return o.sharedText(s, s.Configuration.Other(), true)
	}
	return o.sharedText(s, s.Configuration.Target, true)
}

// decideConfiguration writes the record and the text at once. With the first configuration of a site its machines' former
// one takes the other slot, so that there is a way back.
func (o *Commands) decideConfiguration(ctx context.Context, s *site.Snapshot, next roles.Configuration, given trial.Document) error {
	record, _, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return err
	}
	txn := decisions.Txn{}
	add := func(slot string, g trial.Document) (err error) {
		txn, err = member.AddConfiguration(s.View, txn, slot, g)
		return err
	}
	if len(record.Value.Slots) == 0 {
		_, former, err := o.Reader.SiteConfig()
		if err != nil {
			return err
		}
		wanted := next.Wanted()
		if next.Former, err = trial.PublicDigest(former); err != nil {
			return err
		}
		next.Slots[next.Other()] = roles.Revision{Number: wanted.Number, Digest: next.Former, By: "the installation", At: wanted.At}
		wanted.Number++
		next.Slots[next.Target] = wanted
		if err := add(next.Other(), trial.Document{Text: former}); err != nil {
			return misused(err)
		}
	}
	if err := add(next.Target, given); err != nil {
		return misused(err)
	}
	record.Value = next
	value, err := record.Encode()
	if err != nil {
		return err
	}
	return o.propose(ctx, txn.If(roles.KeyConfiguration, record.Index).Set(roles.KeyConfiguration, value))
}

// configureHere gives this machine alone another configuration, or has it follow its site again.
func (o *Commands) configureHere(ctx context.Context, asked api.ConfigurationRequest) (made api.ConfigurationPlan, err error) {
	s, err := o.Now()
	if err != nil {
		return made, err
	}
	state, err := o.Keeper.Read()
	if err != nil {
		return made, err
	}
	var given trial.Document
	switch asked.Do {
	case api.ConfigurationResume:
		if asked.DryRun {
			return made, nil
		}
		defer o.Changed()
		o.Event("configuration", "this machine follows its site's configuration again", "asked here")
		return made, errors.Join(o.Keeper.ClearPending(), o.Keeper.FollowSite())
	case api.ConfigurationUndo:
		if state.Previous == nil {
			return made, fmt.Errorf("%w: this machine has had no other configuration", api.ErrRefused)
		}
		given.Text = state.Previous
	case api.ConfigurationApply:
		if given, made, err = givenBy(asked); err != nil {
			return made, err
		}
	default:
		return made, api.Misused(fmt.Errorf("%q is nothing that a machine's configuration can do", asked.Do))
	}
	given.NodeOnly, given.Name = true, rand.Text()
	here, err := o.Reader.NodeConfig()
	if err != nil {
		return made, err
	}
	to, err := o.Reader.Plan(ctx, given, s.State.Roles[s.Self].IsMaster())
	if err != nil {
		return made, misused(err)
	}
	made.Difference = difference(string(here), string(to.Text))
	for _, c := range to.Changes {
		made.Changes = append(made.Changes, api.ConfigurationChange{Key: c.Key, Text: c.Text, Needs: c.Restart.String()})
	}
	for _, row := range configurationOf(s).Machines {
		if row.ID == string(s.Self) {
			row.Step, row.Needs, row.Reason = api.ConfigurationWaits, to.Restart.String(), ""
			made.Machines = []api.ConfigurationMachine{row}
		}
	}
	if asked.DryRun || made.Difference == "" {
		return made, nil
	}
	made.ID = trial.Version{Name: given.Name, NodeOnly: true}.ID()
	defer o.Changed()
	return made, o.Keeper.SetPending(given)
}

// givenBy returns the text of a request, and what is to be said of it. The keys that belong to one machine are dropped here,
// for a token has no place in the ledger, unless somebody has signed them too.
func givenBy(asked api.ConfigurationRequest) (given trial.Document, noted api.ConfigurationPlan, err error) {
	given = trial.Document{
		Text: []byte(asked.Text), Signature: asked.Signature, WorkerSignature: asked.WorkerSignature, NodeOnly: asked.Here,
	}
	check := config.CheckSite
	if asked.Here {
		check = config.CheckNode
	}
	warnings, err := check("the configuration", given.Text)
	if err != nil {
		return given, noted, misused(err)
	}
	for _, warning := range warnings {
		noted.Warnings = append(noted.Warnings, warning.String())
	}
	text, left, err := given.Effective()
	if err != nil {
		return given, noted, misused(err)
	}
	if noted.LeftOut = left; given.Signature == "" {
		given.Text = text
	}
	return given, noted, nil
}

// difference shows two texts as `diff -u` does, without secrets.
func difference(before, after string) string {
	lines := func(text string) (all []string) {
		for line := range strings.Lines(text) {
			all = append(all, strings.TrimSuffix(line, "\n")+"\n")
		}
		return all
	}
	text, err := difflib.GetUnifiedDiffString(difflib.UnifiedDiff{
		A: lines(before), B: lines(after), FromFile: "now", ToFile: "then", Context: 2,
	})
	if err != nil { // a Buffer takes everything
		return ""
	}
	return config.MaskSecrets(text)
}

// misused gives a mistake in a configuration its exit code.
func misused(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	return api.Misused(err)
}
