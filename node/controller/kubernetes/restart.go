package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// K3s reads its settings and its agent token, and makes its certificates, when it starts. All masters may have to
// start it anew at the same moment: three agents restart with new k3s.args, a node is revoked and the token with it,
// the certificates of a cluster end on one day. A master whose K3s serves therefore restarts it in its turn (Turns),
// and so one after another. The turn lasts until K3s has served for a while again. If new settings break it, no
// other master follows.
//
// A K3s that does not serve needs no turn: three masters with a wrong setting have no quorum, and get
// its correction at once.

// k3sStableDelay is for how long K3s must have served for this master to be back. With some wrong settings it serves for a
// moment before it ends.
const k3sStableDelay = 10 * time.Second

// k3sRestartTimeout is how long this master has to stop K3s once it may: less than after what the site goes on without it.
const k3sRestartTimeout = 5 * time.Minute

// renewRetryInterval is how long K3s is left alone that was restarted and made no other certificate.
const renewRetryInterval = 24 * time.Hour

// shouldRenew tells whether K3s is to make this node another certificate.
func (c *Controller) shouldRenew(now k3s.CertValidity) bool {
	return now.NeedsRenewal(time.Now()) && time.Since(c.renewedAt) >= renewRetryInterval
}

// restart restarts a K3s that serves and has something old, once it is this master's turn, or says what that waits for:
// then the site has to hear of it (Turns.AskForK3s).
func (c *Controller) restart(ctx context.Context, s *site.Snapshot, spec k3s.Spec) (waiting string, err error) {
	reason := c.Distro.State().RestartReason
	if !reason.IsZero() {
		ctx, cancel := context.WithTimeout(ctx, k3sRestartTimeout)
		defer cancel()
		begun, wait, err := c.acquireLease(ctx, s)
		if err != nil {
			return "", err
		}
		if !begun {
			return fmt.Sprintf("K3s on this master restarts in its turn (%s): %s", reason, wait), nil
		}
		// From here on nobody asks again: an agent that ends before K3s does finds that it serves, gives the lease back
		// and waits for another turn.
		spec.AllowRestart = true
		if s.State.UsesEtcd() {
			_ = c.MoveEtcdLeader(ctx) // without it writes wait for the others to elect a leader of etcd
		}
		if err := c.Distro.Apply(ctx, spec); err != nil &&
			!errors.Is(err, k3s.ErrIncomplete) { // which the caller has heard already
			return "", err
		}
	}
	if spec.RenewCerts {
		c.renewedAt = time.Now()
		reason = condition.First(reason, condition.K3sCertificatesExpiring.New())
	}
	if !reason.IsZero() {
		c.Event("kubernetes", "K3s restarted", reason.String())
	}
	return "", nil
}

// acquireLease commits that K3s restarts here, and that nobody is replaced meanwhile. begun is set when it may be stopped
// now, else wait says why not yet.
func (c *Controller) acquireLease(ctx context.Context, s *site.Snapshot) (begun bool, wait string, err error) {
	// The site does without this machine until it is well after its restart. What K3s restarts for
	// may be what it lacks.
	lease := s.RolloutState.Leases[string(s.Self)]
	unhealthy := lease.Started && lease.Kind != rollout.KindK3sRestart && !c.Leases.AssessmentPassed()
	switch {
	case !c.Replica.Status().HasQuorum:
		return false, "the masters cannot decide who is next; it goes on as it is until they can", nil
	case unhealthy:
	case lease.Kind != rollout.KindK3sRestart || lease.Started:
		return false, cmp.Or(c.Leases.WaitReason(s), "the coordinator has to say that it may"), nil
	case s.State.IsReplacingMaster() && !isJoiningSuccessor(s.State, s.Self): // it was decided at the same time as this node's turn
		return false, "the replacement of another master has to be done first", nil
	}
	c.setStable(false) // before anybody knows of the lease: what this node has said of K3s must not end it
	if unhealthy {
		err := site.UnchangedCheck(c.Replica, s.View, roles.KeyRollout)(ctx)
		return err == nil, "", err
	}
	begun, err = c.Leases.Begin(ctx, s, lease)
	return begun, "others are faster", err
}

// isJoiningSuccessor tells whether a node takes the place of a master that is out of the cluster already.
func isJoiningSuccessor(state roles.State, id roles.NodeID) bool {
	r := state.Replacement
	return r != nil && r.Step == roles.StepJoin && r.Successor == id
}

// trackStability notes whether K3s has served for long enough on this master. The Node need not be Ready when K3s is to restart
// once more: that may be what corrects it.
func (c *Controller) trackStability() {
	switch now := c.Distro.State(); {
	case !now.Serving || !now.NodeReady && now.RestartReason.IsZero():
		c.setStable(false)
	case c.servingSince.IsZero():
		c.servingSince = time.Now()
		time.AfterFunc(k3sStableDelay, c.Changed)
	case time.Since(c.servingSince) >= k3sStableDelay:
		c.setStable(true)
	}
}

func (c *Controller) setStable(stable bool) {
	if !stable {
		c.servingSince = time.Time{}
	}
	if was := c.Leases.SetK3sStable(stable); stable && !was {
		c.Changed()
	}
}
