package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// originCommandLine is the origin of targets that users set through the API.
const originCommandLine = "command line"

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
	target, report := now.State.Target, rollout.Status(now)
	resp := api.Rollout{
		Target: api.RolloutTarget{
			Version: target.Version, Digest: target.Digest, Source: target.Source, IsBundle: !target.Application.IsZero(),
		},
		State: report.Phase, Conditions: report.Conditions.Explain(now.Name), Machines: []api.RolloutMachine{},
		History: append([]rollout.HistoryEntry{}, now.State.History...),
	}
	if a := now.State.Application; a.Mode != rollout.ModeNone {
		resp.Application = &api.RolloutApplication{
			State: a.Mode, Version: a.Version(),
			Good: a.Good.Version, Previous: a.Previous.Version, Failed: a.Failed.Version, Reason: a.Reason.Report(now.Name),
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
func (c *Commands) ChangeRollout(ctx context.Context, req api.RolloutRequest) (api.Rollout, error) {
	s, err := c.authorizeRollout(ctx, req.Action)
	if err != nil {
		return api.Rollout{}, err
	}
	if req.Action == api.RolloutStart && req.Target == nil {
		return toAPIRollout(s.Rollout(time.Now()), s), nil
	}
	if target := req.Target; req.Action == api.RolloutStart && target.Digest == "" && target.Source != "" {
		fetched := *target
		if fetched.Image, err = c.FetchImage(ctx, target.Source, target.LimitRate); err != nil {
			return api.Rollout{}, fmt.Errorf("%s: %w", target.Source, err)
		}
		req.Target = &fetched
		if s, err = c.authorizeRollout(ctx, req.Action); err != nil { // the fetch may have taken long
			return api.Rollout{}, err
		}
	}
	for attempt := 1; ; attempt++ {
		resp, err := c.commitRollout(ctx, s, req)
		if !errors.Is(err, ledger.ErrConflict) || attempt == maxRolloutAttempts {
			return resp, err
		}
		if err := c.Ledger.Sync(ctx); err != nil { // this master may not have the conflicting entry yet
			return api.Rollout{}, fmt.Errorf("%s the rollout: %w", req.Action, err)
		}
		if s, err = c.authorizeRollout(ctx, req.Action); err != nil {
			return api.Rollout{}, err
		}
	}
}

// maxRolloutAttempts limits the retries after a conflict. The coordinator writes the same record at each step of a
// rollout, which is just when users pause or undo it.
const maxRolloutAttempts = 5

// commitRollout applies a request to the rollout in s and commits the result. It returns ledger.ErrConflict if the
// rollout has changed since.
func (c *Commands) commitRollout(ctx context.Context, s *site.Snapshot, req api.RolloutRequest) (api.Rollout, error) {
	now := s.Rollout(time.Now())
	l, err := rolloutDecision(now, req)
	if err != nil {
		return api.Rollout{}, err
	}
	now.State = rollout.Apply(now.State, l)
	start, isStart := l.(rollout.Start)
	if isStart && start.Origin == originCommandLine && now.IsReleaseDue() {
		now.State = rollout.Apply(now.State, now.SkipRelease())
	}
	if isStart && start.Target.Digest != "" {
		// The bundle would disable that registry, and K3s does not let masters do so one at a time.
		if c.EmbeddedRegistry && !start.Target.Application.IsZero() {
			return api.Rollout{}, fmt.Errorf("%w: k3s.embedded_registry would let any node replace the bundle's "+
				"images. Remove it from the site's configuration first", api.ErrRefused)
		}
		if err := checkStartable(now); err != nil {
			return api.Rollout{}, err
		}
	}
	record, _, err := roles.Read[rollout.State](s.View, roles.KeyRollout)
	if err != nil {
		return api.Rollout{}, err
	}
	record.Value = now.State
	if err := commit(ctx, c, roles.KeyRollout, record); err != nil {
		return api.Rollout{}, fmt.Errorf("%s the rollout: %w", req.Action, err)
	}
	c.Event("rollout", l.Describe(now.Name), requestedBy(ctx))
	return toAPIRollout(now, s), nil
}

// authorizeRollout returns the current snapshot if the caller may perform the action on this node now.
func (c *Commands) authorizeRollout(ctx context.Context, do string) (*site.Snapshot, error) {
	s, err := c.requireMaster(do + " a rollout")
	if err != nil {
		return nil, err
	}
	me := api.CallerOf(ctx)
	level := me.Role
	if me.Key != "" { // the user may have lost the role during a slow image fetch
		user, _ := roles.LookupUser(s.View, me.Key)
		level = user.Level
	}
	if do == api.RolloutStart && !level.Includes(roles.LevelAdmin) {
		return nil, fmt.Errorf(
			"%w: starting a rollout requires the role admin, because an image gets root on every node; the role of %s is %s",
			api.ErrRefused, me.Name, cmp.Or(level, "none (user removed)"))
	}
	return s, nil
}

func rolloutDecision(now rollout.Input, req api.RolloutRequest) (rollout.Decision, error) {
	id := ""
	if req.Node != "" {
		i := slices.IndexFunc(now.Machines, func(m *rollout.Machine) bool { return m.Name == req.Node || m.ID == req.Node })
		if i < 0 {
			return nil, api.UsageError(fmt.Errorf("there is no node %q; see `muster nodes`", req.Node))
		}
		id = now.Machines[i].ID
	}
	at := now.Now.UTC().Truncate(time.Second)
	start := rollout.Start{Origin: originCommandLine, Revision: now.Now.UTC().Format(time.RFC3339Nano), At: at}
	switch req.Action {
	case api.RolloutStart:
		if req.Resource != "" {
			if now.State.Target.Digest != req.ExpectedDigest {
				return nil, fmt.Errorf("%w: the rollout target was changed concurrently", api.ErrRefused)
			}
			start = now.State.StartFromOrigin(rollout.OriginSiteResource, req.Target.Image, at)
			start.Revision = req.Resource
			return start, nil
		}
		if req.Tag != "" {
			// The rollout may have changed while the image was being fetched.
			if follow := now.State.Followed; !now.IsTagDue() || follow.Tag != req.Tag || follow.Image.Digest != req.Target.Digest {
				return nil, fmt.Errorf("%w: the rollout of %s is no longer scheduled "+
					"to start now", api.ErrRefused, req.Target.Version)
			}
			return now.State.StartFromOrigin(req.Tag, req.Target.Image, at), nil
		}
		if req.Release != "" {
			return startRelease(now, req.Release, req.Target.Image, at)
		}
		start.Target = *req.Target
		return start, validateTarget(now, start.Target)
	case api.RolloutStop:
		start.Target = now.State.Target // a followed tag's next image uses the same pace
		start.Target.Image, start.Target.Intermediate = rollout.Image{}, rollout.Image{}
		return start, nil
	case api.RolloutPause:
		reason := condition.PausedByUser.New("reason", cmp.Or(req.Reason, "no reason given")).List()
		return rollout.Hold{ID: id, HoldInfo: rollout.HoldInfo{Reason: reason, Until: req.Until}}, nil
	case api.RolloutResume:
		_, held := now.State.Holds[id]
		siteStopped := id == "" && (now.State.IsHalted() || now.State.Undo)
		if !held && !siteStopped {
			return nil, api.UsageError(errors.New("nothing is paused; see `muster rollout status`"))
		}
		return rollout.Resume{ID: id}, nil
	case api.RolloutUndo:
		if now.State.Target.Digest == "" {
			return nil, api.UsageError(errors.New("there is no rollout to undo"))
		}
		if blocker := now.State.UndoBlocker(); !blocker.IsZero() {
			return nil, fmt.Errorf("%w: %s", api.ErrRefused, blocker.List().Explain(now.Name).Paragraph())
		}
		return rollout.Undo{}, nil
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

// startRelease starts the configuration's release or the installation media's bundle, unless that has ceased to be due
// while it was fetched.
func startRelease(now rollout.Input, reference string, image rollout.Image, at time.Time) (rollout.Decision, error) {
	isRelease := reference == now.Release
	switch downgrade := now.K3sDowngrade(image); {
	case isRelease && !downgrade.IsZero():
		return nil, fmt.Errorf("%w: %s", api.ErrRefused, downgrade)
	case isRelease && now.IsReleaseDue():
		return now.StartRelease(image), nil
	case !now.IsInitialBundleDue():
		return nil, fmt.Errorf("%w: the rollout target was changed concurrently", api.ErrRefused)
	case image.Application.IsZero():
		return nil, fmt.Errorf("%w: %s is an OS image, not a bundle", api.ErrRefused, image.Source)
	}
	return now.State.StartInitialBundle(image, at), nil
}

// validateTarget rejects a target that matches no node or could never complete.
func validateTarget(now rollout.Input, target rollout.Target) error {
	if target.Soak < 0 {
		return api.UsageError(fmt.Errorf("soak time %s must not be negative", target.Soak))
	}
	if len(target.Only) > 0 && !target.Application.IsZero() {
		return api.UsageError(errors.New("--only cannot be used with a bundle, because its application is site-wide"))
	}
	for _, machines := range []rollout.Selector{target.Only, target.First} {
		if !machines.MatchesAny(now.Machines) {
			return api.UsageError(fmt.Errorf("no node matches %s; see `muster rollout status` for names and roles",
				strings.TrimPrefix(fmt.Sprint(map[string]string(machines)), "map")))
		}
	}
	return nil
}

// minDigestPrefix is the minimum number of hex digits that identify an image.
const minDigestPrefix = 8

// checkStartable rejects a target that would halt immediately.
func checkStartable(now rollout.Input) error {
	for _, l := range rollout.Next(now) {
		if halt, ok := l.(rollout.Halt); ok {
			return fmt.Errorf("%w: %w", api.ErrRefused, &rollout.HaltError{Reason: halt.Reason, Names: now.Name})
		}
	}
	return nil
}
