package imagesource

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Rollouts starts a rollout in the same way as a user's command on this master: the image is fetched first.
type Rollouts interface {
	ChangeRollout(context.Context, api.RolloutRequest) (api.Rollout, error)
}

// starter retries the start of a rollout, for any source.
type starter struct {
	// id identifies the request and what a user has done so far. A new configuration or a resume begins afresh.
	id       string
	attempts staging.Attempts
}

// attemptsBeforeHalt is the number of failures after which the release counts as halted, although the retries continue.
// A new site often fails briefly, while its network or its boot assessment is pending.
const attemptsBeforeHalt = 3

// start starts a rollout if an attempt is due. It returns why the last one failed, or the zero condition. It commits a
// lasting failure, so that every node reports it, and so that the next coordinator does not download corrupt content again.
func (r *starter) start(
	ctx context.Context, env controller.Env, rollouts Rollouts, s *site.Snapshot, req api.RolloutRequest,
) (condition.Condition, error) {
	source, settings := req.Target.Source, s.Settings
	what := fmt.Appendln(nil, source, req.Resource, s.Configuration.TargetRevision().ID(), s.RolloutState.Attempt)
	if id := fmt.Sprintf("%.16x", sha256.Sum256(what)); id != r.id {
		*r = starter{id: id}
	}
	isRecorded := settings.FailedStart == r.id
	if isRecorded && rollout.IsFinalFailure(settings.ReleaseFailure) {
		return settings.ReleaseFailure, nil
	}
	if r.attempts.IsDue() {
		req.Action = api.RolloutStart
		_, err := rollouts.ChangeRollout(ctx, req)
		if err == nil {
			*r = starter{}
			return condition.Condition{}, nil
		}
		env.Log.Warn("cannot start the release", "error", err)
		r.attempts.Fail(err)
	}
	failure := condition.First(r.attempts.FinalFailure(source), startFailure(r.attempts.Err)).Bounded(rollout.MaxReasonLength)
	isLasting := r.attempts.Count >= attemptsBeforeHalt || failure.Code != condition.ReleaseStartFailed
	if !isLasting || (isRecorded && settings.ReleaseFailure.Code == failure.Code) {
		return failure, nil
	}
	record, _, err := roles.Read[roles.Settings](s.View, roles.KeySettings)
	if err == nil {
		record.Value.ReleaseFailure, record.Value.FailedStart = failure, r.id
		_, err = site.Commit(ctx, env.Ledger, roles.KeySettings, record, decisions.Txn{})
	}
	return failure, err
}

// startFailure tells a site that is too far behind from a release that is at fault, which alone should stop a fleet.
func startFailure(err error) condition.Condition {
	if halt, ok := errors.AsType[*rollout.HaltError](err); ok {
		if skip := condition.First(halt.Reason...); skip.Code == condition.TargetSkipsK3sVersion {
			return condition.ReleaseTooFarAhead.New("image", skip.Args["image"], "version", skip.Args["version"],
				"current", skip.Args["current"], "skipped", skip.Args["skipped"], "next", skip.Args["next"])
		}
	}
	return condition.ReleaseStartFailed.New("error", err)
}
