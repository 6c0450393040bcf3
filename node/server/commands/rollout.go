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
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// commandLine is the origin of the targets that people give here.
const commandLine = "command line"

// Rollout says how far the site is on its way to the operating system that it is to run.
func (o *Commands) Rollout(context.Context, api.None) (api.Rollout, error) {
	s, err := o.Now()
	if err != nil {
		return api.Rollout{}, err
	}
	if !s.Founded() {
		return api.Rollout{}, ErrNoSite
	}
	return say(s.Rollout(time.Now()), s), nil
}

func say(now rollout.Site, s *site.Snapshot) api.Rollout {
	target, report := now.State.Target, rollout.Look(now)
	said := api.Rollout{
		Target: api.RolloutTarget{Version: target.Version, Digest: target.Digest, Source: target.Source},
		State:  report.Phase, Reason: report.Reason, Machines: []api.RolloutMachine{},
		Past: append([]rollout.Past{}, now.State.Past...),
	}
	if now.State.Follow.Tag != "" {
		said.Follow = &now.State.Follow
	}
	for _, offer := range s.Offers() {
		name := cmp.Or(s.State.Names[offer.On], string(offer.On))
		said.Offers = append(said.Offers, api.RolloutOffer{Hostname: name, Version: offer.Version, Source: offer.Source})
	}
	for i, at := range report.Machines {
		id := roles.NodeID(at.ID)
		f, _ := s.Facts(id)
		said.Machines = append(said.Machines, api.RolloutMachine{
			Hostname: now.Machines[i].Name, ID: at.ID, Role: s.State.Roles[id], Step: at.Step,
			ImageVersion: now.Machines[i].Runs.Version, Reason: at.Reason, Snapshot: f.Kubernetes.Snapshot,
		})
	}
	return said
}

// ChangeRollout decides what a person asks, and returns what comes of it.
func (o *Commands) ChangeRollout(ctx context.Context, asked api.RolloutRequest) (api.Rollout, error) {
	s, err := o.changeable(ctx, asked.Do)
	if err != nil {
		return api.Rollout{}, err
	}
	if asked.Do == api.RolloutStart && asked.Target == nil {
		return say(s.Rollout(time.Now()), s), nil
	}
	if target := asked.Target; asked.Do == api.RolloutStart && target.Digest == "" && target.Source != "" {
		fetched := *target
		if fetched.Image, err = o.Fetch(ctx, target.Source, target.LimitRate); err != nil {
			return api.Rollout{}, fmt.Errorf("%s: %w", target.Source, err)
		}
		asked.Target = &fetched
		if s, err = o.changeable(ctx, asked.Do); err != nil { // it took a while
			return api.Rollout{}, err
		}
	}
	for tries := 1; ; tries++ {
		said, err := o.decideRollout(ctx, s, asked)
		if !errors.Is(err, ledger.ErrConflict) || tries == rolloutTries {
			return said, err
		}
		if err := o.Ledger.Sync(ctx); err != nil { // this master may not have the other decision yet
			return api.Rollout{}, fmt.Errorf("%s the rollout: %w", asked.Do, err)
		}
		if s, err = o.changeable(ctx, asked.Do); err != nil {
			return api.Rollout{}, err
		}
	}
}

// rolloutTries is how often a request is decided anew. The coordinator writes the same record at each step of a
// rollout, and that is just when people pause or undo one.
const rolloutTries = 5

// decideRollout commits what a request makes of the rollout in s. ledger.ErrConflict: the rollout has moved on since.
func (o *Commands) decideRollout(ctx context.Context, s *site.Snapshot, asked api.RolloutRequest) (api.Rollout, error) {
	now := s.Rollout(time.Now())
	d, err := decisionOf(now, asked)
	if err != nil {
		return api.Rollout{}, err
	}
	now.State = rollout.Apply(now.State, d)
	if start, is := d.(rollout.Start); is && start.Target.Digest != "" {
		if err := startable(now); err != nil {
			return api.Rollout{}, err
		}
	}
	record, _, err := roles.Read[rollout.State](s.View, roles.KeyRollout)
	if err != nil {
		return api.Rollout{}, err
	}
	record.Value = now.State
	if err := commit(ctx, o, roles.KeyRollout, record); err != nil {
		return api.Rollout{}, fmt.Errorf("%s the rollout: %w", asked.Do, err)
	}
	o.Event("rollout", d.Say(now.Name), "asked here")
	return say(now, s), nil
}

// changeable returns the site if whoever asks may do that to its rollout, on this node and now.
func (o *Commands) changeable(ctx context.Context, do string) (*site.Snapshot, error) {
	s, err := o.master(do + " a rollout")
	if err != nil {
		return nil, err
	}
	me := api.CallerOf(ctx)
	may := me.Role
	if me.Key != "" { // it takes a while to fetch an image, and who asked may be no operator any more
		operator, _ := roles.OperatorOf(s.View, me.Key)
		may = operator.Right
	}
	if do == api.RolloutStart && !may.Includes(roles.RightAdmin) {
		return nil, fmt.Errorf(
			"%w: who chooses an image is root on every machine, so that takes the role admin, and %s is %s",
			api.ErrRefused, me.Name, cmp.Or(may, "no operator any more"))
	}
	return s, nil
}

func decisionOf(now rollout.Site, asked api.RolloutRequest) (rollout.Decision, error) {
	id := ""
	if asked.Node != "" {
		i := slices.IndexFunc(now.Machines, func(m *rollout.Machine) bool { return m.Name == asked.Node || m.ID == asked.Node })
		if i < 0 {
			return nil, api.Misused(fmt.Errorf("there is no machine %q; `muster nodes` lists all", asked.Node))
		}
		id = now.Machines[i].ID
	}
	at := now.Now.UTC().Truncate(time.Second)
	start := rollout.Start{Origin: commandLine, Revision: now.Now.UTC().Format(time.RFC3339Nano), At: at}
	switch asked.Do {
	case api.RolloutStart:
		if asked.Resource != "" {
			if now.State.Target.Digest != asked.Instead {
				return nil, fmt.Errorf("%w: somebody has decided something else meanwhile", api.ErrRefused)
			}
			start = now.State.Take(rollout.Resource, asked.Target.Image, at)
			start.Revision, start.Target.Window = asked.Resource, asked.Target.Window
			return start, nil
		}
		if asked.Tag != "" {
			// It took a while to fetch the image, and somebody may have decided something else.
			if follow := now.State.Follow; !now.Due() || follow.Tag != asked.Tag || follow.Image.Digest != asked.Target.Digest {
				return nil, fmt.Errorf("%w: the site is not to take %s any more", api.ErrRefused, asked.Target.Version)
			}
			return now.State.Take(asked.Tag, asked.Target.Image, at), nil
		}
		start.Target = *asked.Target
		return start, reachable(now, start.Target)
	case api.RolloutStop:
		start.Target = now.State.Target // a tag's next image keeps to the window
		start.Target.Image, start.Target.Via = rollout.Image{}, rollout.Image{}
		return start, nil
	case api.RolloutPause:
		reason := asked.Reason
		if reason == "" {
			reason = "somebody paused it"
		}
		return rollout.Hold{ID: id, Held: rollout.Held{Reason: reason, Until: asked.Until}}, nil
	case api.RolloutResume:
		if _, held := now.State.Holds[id]; !held && (id != "" || now.State.Halted == "" && !now.State.Undo) {
			return nil, api.Misused(errors.New("nothing is paused there; `muster rollout status` says what it waits for"))
		}
		return rollout.Resume{ID: id}, nil
	case api.RolloutUndo:
		if now.State.Target.Digest == "" {
			return nil, api.Misused(errors.New("there is no rollout to undo"))
		}
		return rollout.Undo{}, nil
	case api.RolloutUnquarantine:
		begins := "sha256:" + strings.TrimPrefix(asked.Digest, "sha256:") // people copy the beginning
		for _, bad := range now.State.Quarantine {
			if len(begins) >= len("sha256:")+minDigest && strings.HasPrefix(bad.Digest, begins) {
				return rollout.Unquarantine{Digest: bad.Digest}, nil
			}
		}
		return nil, api.Misused(fmt.Errorf("no image in quarantine begins with %s; it takes %d digits at least",
			begins, minDigest))
	}
	return nil, api.Misused(fmt.Errorf("a rollout cannot %q", asked.Do))
}

// reachable refuses a target that no machine would follow, or none would ever be done with.
func reachable(now rollout.Site, target rollout.Target) error {
	if target.Soak < 0 {
		return api.Misused(fmt.Errorf("no machine can be well for %s", target.Soak))
	}
	for _, machines := range []rollout.Selector{target.Only, target.First} {
		if !machines.PicksAny(now.Machines) {
			return api.Misused(fmt.Errorf("no machine has %s; `muster rollout status` shows names and roles",
				strings.TrimPrefix(fmt.Sprint(map[string]string(machines)), "map")))
		}
	}
	return nil
}

// minDigest is how many hexadecimal digits of a digest name an image.
const minDigest = 8

// startable refuses a target that would halt at once.
func startable(now rollout.Site) error {
	for _, d := range rollout.Next(now) {
		if halt, is := d.(rollout.Halt); is {
			return fmt.Errorf("%w: %s", api.ErrRefused, halt.Reason)
		}
	}
	return nil
}
