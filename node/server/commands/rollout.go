package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/imagesource"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
)

// Rollout returns the status of the site's rollout.
func (c *Commands) Rollout(context.Context, api.Empty) (api.Rollout, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.Rollout{}, err
	}
	if !s.IsFounded() {
		return api.Rollout{}, ErrNoSite
	}
	return toAPIRollout(s.Rollout(time.Now()), s), nil
}

func toAPIRollout(now rollout.Input, s *site.Snapshot) api.Rollout {
	target := now.State.Target
	report := rollout.Status(now)
	resp := api.Rollout{
		Target: api.RolloutTarget{
			Version: target.Version, Digest: target.Digest, Source: target.Source, IsBundle: !target.Application.IsZero(),
		},
		State: report.Phase, Conditions: report.Conditions.Explain(now.Name), Machines: []api.RolloutMachine{},
		History: append([]rollout.HistoryEntry{}, now.State.History...), LimitRate: now.Strategy.LimitRate, Notes: target.Notes,
		FollowsTag: imagesource.FollowedTag(s) != "", FollowsResource: s.Settings.Follow == config.FollowSiteResource,
	}
	if a := now.State.Application; a.Mode != rollout.ModeNone {
		resp.Application = &api.RolloutApplication{
			State: a.Mode, Version: a.Version(),
			Good: a.Good.Version, Previous: a.Previous.Version, Failed: a.Failed.Version, Reason: a.Reason.Report(now.Name),
		}
		if a.IsRepair {
			conditions := a.Outcome()
			if a.Mode == rollout.ModeRollback {
				conditions = append(conditions, now.ApplicationProgress.List()...)
			}
			resp.Application.Repair = conditions.Explain(now.Name)
		}
	}
	if tag := now.State.Followed; tag.Tag != "" {
		resp.Followed = &api.RolloutTag{TagState: tag, Reason: tag.Reason.Report(now.Name)}
	}
	for _, offer := range s.Offers() {
		name := cmp.Or(s.State.Names[offer.Node], string(offer.Node))
		resp.Offers = append(resp.Offers, api.RolloutOffer{Hostname: name, Version: offer.Version, Source: offer.Source})
	}
	for i, at := range report.Machines {
		id := roles.NodeID(at.ID)
		f, _ := s.Facts(id)
		resp.Machines = append(resp.Machines, api.RolloutMachine{
			Hostname: now.Machines[i].Name, ID: at.ID, Role: s.State.Roles[id], Step: at.Step, Held: at.Held,
			ImageVersion: now.Machines[i].Running.Version, Conditions: at.Conditions.Explain(now.Name),
			Snapshot: f.Kubernetes.Snapshot,
		})
	}
	return resp
}

// ChangeRollout commits a rollout action and returns the resulting status.
func (c *Commands) ChangeRollout(ctx context.Context, req api.RolloutRequest) (resp api.Rollout, err error) {
	if req.Action == api.RolloutCheckTag {
		return c.checkTag(ctx)
	}
	err = c.onMaster(ctx, req.Action+" a rollout", func(s *site.Snapshot) error {
		resp = toAPIRollout(s.Rollout(time.Now()), s)
		return authorizeRollout(ctx, s, req)
	})
	if isStart := req.Action == api.RolloutStart; err != nil || (isStart && req.Target == nil) {
		return resp, err
	} else if isStart && req.Target.Digest == "" {
		fetched, err := c.FetchImage(ctx, req.Target.Source, resp.LimitRate)
		if err != nil {
			return resp, StagingError(fmt.Errorf("%s: %w", req.Target.Source, err))
		}
		req.Target = &fetched
	}
	err = c.onMaster(ctx, req.Action+" a rollout", func(s *site.Snapshot) error {
		if err := authorizeRollout(ctx, s, req); err != nil { // the fetch may have taken long
			return err
		}
		resp, err = c.commitRollout(ctx, s, req)
		return err
	})
	return resp, err
}

// StagingError gives a refused image the exit code that it has if the command stages it on the node itself.
func StagingError(err error) error {
	if errors.Is(err, upgrade.ErrRefused) {
		return &api.ExitError{Code: api.ExitRefused, Err: err}
	}
	return err
}

// commitRollout applies a request to the rollout in s and commits the result. It returns ledger.ErrConflict if the
// rollout has changed since.
func (c *Commands) commitRollout(ctx context.Context, s *site.Snapshot, req api.RolloutRequest) (api.Rollout, error) {
	change, err := c.planRollout(s, req)
	if err != nil {
		return api.Rollout{}, err
	}
	change.next.RolloutState = rollout.Apply(s.RolloutState, change.steps...)
	now := change.next.Rollout(time.Now())
	resp := toAPIRollout(now, s)
	if req.Action == api.RolloutStart {
		if err := c.checkStartable(now); err != nil {
			return api.Rollout{}, err
		}
		resp.Interruptions = api.PreviewInterruptions(now, rollout.Image{})
	}
	if err := c.commitChange(ctx, s, change); err != nil {
		return api.Rollout{}, fmt.Errorf("%s the rollout: %w", req.Action, err)
	}
	c.Event("rollout", change.steps[0].Describe(now.Name), requestedBy(ctx))
	for _, o := range change.overrides {
		resp.Changes = append(resp.Changes, o.Key+": "+o.Text)
	}
	return resp, nil
}

func (c *Commands) planRollout(s *site.Snapshot, req api.RolloutRequest) (*releaseChange, error) {
	switch {
	case req.IsAutomatic():
		return planOwnersStart(s, req)
	case req.Action == api.RolloutStart:
		return c.planStart(s, req)
	case req.Action == api.RolloutUndo:
		return c.planUndo(s)
	}
	d, err := rolloutDecision(s.Rollout(time.Now()), req)
	return &releaseChange{next: *s, steps: []rollout.Decision{d}}, err
}

// authorizeRollout returns an error if the request is a start, a repair or a skip of the gates that the caller may not make.
func authorizeRollout(ctx context.Context, s *site.Snapshot, req api.RolloutRequest) error {
	me := api.CallerOf(ctx)
	if req.Action == api.RolloutRepair && !me.Role.Includes(roles.LevelAdmin) {
		return fmt.Errorf("%w: a repair requires the role admin, because it reverts an admin's edits", api.ErrRefused)
	}
	if req.SkipGates && !me.Role.Includes(roles.LevelAdmin) {
		return fmt.Errorf("%w: skipping the gates requires the role admin, because an admin has configured them", api.ErrRefused)
	}
	if req.Action != api.RolloutStart || req.IsAutomatic() {
		return nil
	}
	level := me.Role
	if me.Key != "" { // the user may have lost the role during a slow image fetch
		user, _ := roles.LookupUser(s.View, me.Key)
		level = user.Level
	}
	if !level.Includes(roles.LevelAdmin) {
		return fmt.Errorf(
			"%w: starting a rollout requires the role admin, because an image gets root on every node; the role of %s is %s",
			api.ErrRefused, me.Name, cmp.Or(level, "none (user removed)"))
	}
	return checkOwnsRelease(s)
}

// findMachine returns the ID of the node with this name or ID.
func findMachine(now rollout.Input, node string) (string, error) {
	for _, m := range now.Machines {
		if m.Name == node || m.ID == node {
			return m.ID, nil
		}
	}
	return "", api.UsageError(fmt.Errorf("there is no node %q; see `muster nodes`", node))
}

func rolloutDecision(now rollout.Input, req api.RolloutRequest) (_ rollout.Decision, err error) {
	id := ""
	if req.Node != "" {
		if id, err = findMachine(now, req.Node); err != nil {
			return nil, err
		}
	}
	switch req.Action {
	case api.RolloutPause:
		reason := condition.PausedByUser.New("reason", cmp.Or(req.Reason, "no reason given")).List()
		return rollout.Hold{ID: id, HoldInfo: rollout.HoldInfo{Reason: reason, Until: req.Until}}, nil
	case api.RolloutResume:
		if req.SkipGates && (id != "" || !now.HasPendingChange()) {
			return nil, api.UsageError(errors.New("--skip-gates needs a change that waits for a reboot, and takes no node"))
		} else if req.SkipGates {
			return rollout.SkipGates{Skip: true}, nil
		}
		_, held := now.State.Holds[id]
		if !held && (id != "" || !now.IsStopped()) {
			return nil, api.UsageError(errors.New("nothing is paused; see `muster rollout status`"))
		}
		return rollout.Resume{ID: id}, nil
	case api.RolloutRepair:
		if a := now.State.Application; a.Mode != rollout.ModeInstalled && !a.IsRepair {
			return nil, fmt.Errorf("%w: the site does not run an application that has passed its trial; "+
				"see `muster rollout status`", api.ErrRefused)
		}
		return rollout.Repair{}, nil
	case api.RolloutUnquarantine:
		prefix := "sha256:" + strings.TrimPrefix(req.Digest, "sha256:") // users paste a prefix of the digest
		for _, bad := range now.State.Quarantine {
			if len(prefix) >= len("sha256:")+minDigestPrefix && strings.HasPrefix(bad.Digest, prefix) {
				return rollout.Unquarantine{Digest: bad.Digest}, nil
			}
		}
		return nil, api.UsageError(fmt.Errorf("no quarantined image matches %s; give at least %d hex digits",
			prefix, minDigestPrefix))
	}
	return nil, api.UsageError(fmt.Errorf("unknown rollout action %q", req.Action))
}

// minDigestPrefix is the minimum number of hex digits that identify an image.
const minDigestPrefix = 8
