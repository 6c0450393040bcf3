package restart

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// Reboot restarts this machine when it was asked to and its site can spare it.
type Reboot struct {
	Wish      *Wish
	Slots     nextBooter
	Turns     *Turns
	Departure Departure
	Event     func(kind, what, reason string)
	Log       *slog.Logger

	failing time.Time // since when the machine does not restart though it is told to
	stays   string    // why it was given up
}

// restartPatience is for how long a restart that fails is tried, while others wait for this machine.
const restartPatience = time.Minute

// nextBooter returns the digest of the new image that the next boot will try, or "" if there is none.
type nextBooter interface {
	NextBoot(ctx context.Context) string
}

// Ask notes that this machine is to restart when its site can spare it. well says that it is healthy in its role.
func (r *Reboot) Ask(ctx context.Context, s *site.Snapshot, force, well bool) (api.RebootState, error) {
	_, asked := r.Wish.asked()
	_, back := r.Turns.Facts(well)
	if !asked && s.OwnLease(rollout.KindReboot).Started && back == 0 {
		return api.RebootState{
			Reason: "this machine has restarted and is not well yet, and the site does without it already",
		}, nil
	}
	if err := r.Wish.Ask(r.Slots.NextBoot(ctx), force); err != nil {
		return api.RebootState{}, err
	}
	r.Event("reboot", "asked to restart this machine", "")
	return api.RebootState{Requested: true, Reason: r.Turns.Why(s)}, nil
}

// Run takes the next step towards the restart.
func (r *Reboot) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if s.OwnLease(rollout.KindUpgrade).Fence+s.OwnLease(rollout.KindConfiguration).Fence > 0 {
		return nil, nil // it restarts in a rollout or for a configuration, which have its pods leave
	}
	asked, wanted := r.Wish.asked()
	turn := s.OwnLease(rollout.KindReboot)
	var cordoned error
	if turn.Fence == 0 || !wanted {
		cordoned = r.Departure.Stay(ctx, s)
	}
	if wanted {
		r.stays = ""
	}
	switch {
	case r.stays != "":
		return []string{r.stays}, cordoned
	case !wanted && s.OwnLease(rollout.KindK3sRestart).Started:
		return []string{
			"K3s has restarted on this node, and others that want to restart wait until it is well",
		}, cordoned
	case !wanted && turn.Started:
		return []string{"this node has restarted, and others that want to wait until it is well"}, cordoned
	case !wanted:
		return nil, cordoned
	case turn.Started && asked.Fence == turn.Fence:
		return r.now(ctx)
	case turn.Fence > 0 && !turn.Started && !r.Turns.AsksForK3s():
		return r.prepare(ctx, s, turn, asked)
	}
	why := cmp.Or(r.Turns.Why(s), "the coordinator has to say that it may")
	return []string{"this node restarts in its turn: " + why}, cordoned
}

// prepare restarts this machine once its pods have left, another master coordinates, and it is
// committed that it restarts.
func (r *Reboot) prepare(ctx context.Context, s *site.Snapshot, turn rollout.Lease, asked wish) ([]string, error) {
	if s.State.IsReplacingMaster() { // it was decided at the same time as this node's turn
		return []string{"this node restarts once the replacement of another master is done"}, nil
	}
	if !s.LeaderSince.IsZero() { // the turn may be its own, of before another master was lost
		if why := r.Turns.Why(s); why != "" {
			return []string{"this node restarts in its turn: " + why}, nil
		}
	}
	barred := s.RolloutState.Failure(rollout.KindReboot, asked.Image).Node != "" && !asked.Force
	if image := r.Slots.NextBoot(ctx); image != asked.Image || barred {
		// Another one was installed since it asked, and the site may mind.
		_, err := r.Wish.renew(wish{Image: image, Force: asked.Force})
		return nil, err
	}
	if turn.Image.Digest != asked.Image {
		return []string{"this node restarts in its turn: the coordinator has to hear which image it tries"}, nil
	}
	if wait := r.Departure.Take(ctx, s); wait != "" {
		return []string{"this node restarts: " + wait}, nil
	}
	asked.Fence = turn.Fence
	if wanted, err := r.Wish.renew(asked); !wanted {
		return nil, err
	}
	begun, err := r.Turns.Begin(ctx, s, turn)
	if !begun { // an earlier try was committed, or the lease was taken back: the next look tells
		return nil, err
	}
	return r.now(ctx)
}

// now restarts this machine. If that fails for too long, its turn ends, and its pods come back.
func (r *Reboot) now(ctx context.Context) ([]string, error) {
	waiting, err := r.Departure.Go(ctx, func() {
		r.Log.Info("this machine restarts, in its turn")
		r.Event("reboot", "this machine restarts, in its turn", "")
	})
	asked, _ := r.Wish.asked()
	switch {
	case err == nil:
		r.failing = time.Time{}
		return waiting, nil
	case r.failing.IsZero():
		r.failing = time.Now()
	}
	// The site would blame an image that is to be tried if this machine came back without it.
	if time.Since(r.failing) < restartPatience || asked.Image != "" {
		return nil, err
	}
	r.failing = time.Time{}
	r.stays = "this machine does not restart: " + sanitize.Line(err.Error()) + "; `muster reboot` asks for it again"
	r.Event("reboot", "this machine does not restart, and goes on", err.Error())
	return []string{r.stays}, r.Wish.giveUp()
}
