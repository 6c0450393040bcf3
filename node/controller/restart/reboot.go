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

// RebootController restarts this machine when it was asked to and its site can spare it.
type RebootController struct {
	Requests *RequestStore
	Slots    nextBooter
	Leases   *LeaseClient
	Sequence Sequence
	Event    func(kind, what, reason string)
	Log      *slog.Logger

	failingSince time.Time // since when the machine does not restart though it is told to
	abortReason  string    // why it was given up
}

// rebootRetryTimeout is for how long a restart that fails is tried, while others wait for this machine.
const rebootRetryTimeout = time.Minute

// nextBooter returns the digest of the new image that the next boot will try, or "" if there is none.
type nextBooter interface {
	NextBoot(ctx context.Context) string
}

// Request notes that this machine is to restart when its site can spare it. well says that it is healthy in its role.
func (r *RebootController) Request(ctx context.Context, s *site.Snapshot, force, healthy bool) (api.RebootState, error) {
	_, req := r.Requests.get()
	_, completed := r.Leases.Facts(healthy)
	if !req && s.OwnLease(rollout.KindReboot).Started && completed == 0 {
		return api.RebootState{
			Reason: "this machine has restarted and is not well yet, and the site does without it already",
		}, nil
	}
	if err := r.Requests.Request(r.Slots.NextBoot(ctx), force); err != nil {
		return api.RebootState{}, err
	}
	r.Event("reboot", "asked to restart this machine", "")
	return api.RebootState{Requested: true, Reason: r.Leases.WaitReason(s)}, nil
}

// Run takes the next step towards the restart.
func (r *RebootController) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if s.OwnLease(rollout.KindUpgrade).Fence+s.OwnLease(rollout.KindConfiguration).Fence > 0 {
		return nil, nil // it restarts in a rollout or for a configuration, which have its pods leave
	}
	req, wanted := r.Requests.get()
	lease := s.OwnLease(rollout.KindReboot)
	var uncordonErr error
	if lease.Fence == 0 || !wanted {
		uncordonErr = r.Sequence.Abort(ctx, s)
	}
	if wanted {
		r.abortReason = ""
	}
	switch {
	case r.abortReason != "":
		return []string{r.abortReason}, uncordonErr
	case !wanted && s.OwnLease(rollout.KindK3sRestart).Started:
		return []string{
			"K3s has restarted on this node, and others that want to restart wait until it is well",
		}, uncordonErr
	case !wanted && lease.Started:
		return []string{"this node has restarted, and others that want to wait until it is well"}, uncordonErr
	case !wanted:
		return nil, uncordonErr
	case lease.Started && req.Fence == lease.Fence:
		return r.reboot(ctx)
	case lease.Fence > 0 && !lease.Started && !r.Leases.IsK3sRequested():
		return r.prepare(ctx, s, lease, req)
	}
	reason := cmp.Or(r.Leases.WaitReason(s), "the coordinator has to say that it may")
	return []string{"this node restarts in its turn: " + reason}, uncordonErr
}

// prepare restarts this machine once its pods have left, another master coordinates, and it is
// committed that it restarts.
func (r *RebootController) prepare(ctx context.Context, s *site.Snapshot, lease rollout.Lease, req request) ([]string, error) {
	if s.State.IsReplacingMaster() { // it was decided at the same time as this node's turn
		return []string{"this node restarts once the replacement of another master is done"}, nil
	}
	if s.IsCoordinator() { // the turn may be its own, of before another master was lost
		if reason := r.Leases.WaitReason(s); reason != "" {
			return []string{"this node restarts in its turn: " + reason}, nil
		}
	}
	barred := s.RolloutState.Failure(rollout.Reboot(req.Image)).Node != "" && !req.Force
	if image := r.Slots.NextBoot(ctx); image != req.Image || barred {
		// Another one was installed since it asked, and the site may mind.
		_, err := r.Requests.update(request{Image: image, Force: req.Force})
		return nil, err
	}
	if lease.Subject.ID != req.Image {
		return []string{"this node restarts in its turn: the coordinator has to hear which image it tries"}, nil
	}
	if wait := r.Sequence.Prepare(ctx, s); wait != "" {
		return []string{"this node restarts: " + wait}, nil
	}
	req.Fence = lease.Fence
	if wanted, err := r.Requests.update(req); !wanted {
		return nil, err
	}
	begun, err := r.Leases.Begin(ctx, s, lease)
	if !begun { // an earlier try was committed, or the lease was taken back: the next look tells
		return nil, err
	}
	return r.reboot(ctx)
}

// reboot restarts this machine. If that fails for too long, its turn ends, and its pods come back.
func (r *RebootController) reboot(ctx context.Context) ([]string, error) {
	waiting, err := r.Sequence.Reboot(ctx, func() {
		r.Log.Info("this machine restarts, in its turn")
		r.Event("reboot", "this machine restarts, in its turn", "")
	})
	req, _ := r.Requests.get()
	switch {
	case err == nil:
		r.failingSince = time.Time{}
		return waiting, nil
	case r.failingSince.IsZero():
		r.failingSince = time.Now()
	}
	// The site would blame an image that is to be tried if this machine came back without it.
	if time.Since(r.failingSince) < rebootRetryTimeout || req.Image != "" {
		return nil, err
	}
	r.failingSince = time.Time{}
	r.abortReason = "this machine does not restart: " + sanitize.Line(err.Error()) + "; `muster reboot` asks for it again"
	r.Event("reboot", "this machine does not restart, and goes on", err.Error())
	return []string{r.abortReason}, r.Requests.abort()
}
