package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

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

// k3sSteady is for how long K3s must have served for this master to be back. With some wrong settings it serves for a
// moment before it ends.
const k3sSteady = 10 * time.Second

// k3sWithin is how long this master has to stop K3s once it may: less than after what the site goes on without it.
const k3sWithin = 5 * time.Minute

// renewAgain is how long K3s is left alone that was restarted and made no other certificate.
const renewAgain = 24 * time.Hour

// renews tells whether K3s is to make this node another certificate.
func (k *Kubernetes) renews(now k3s.Lifetime) bool {
	return now.Due(time.Now()) && time.Since(k.renewed) >= renewAgain
}

// restart restarts a K3s that serves and has something old, once it is this master's turn, or says what that waits for:
// then the site has to hear of it (Turns.AskForK3s).
func (k *Kubernetes) restart(ctx context.Context, s *site.Snapshot, spec k3s.Spec) (waits string, err error) {
	why := k.Distro.State().Outdated
	if why != "" {
		ctx, cancel := context.WithTimeout(ctx, k3sWithin)
		defer cancel()
		begun, wait, err := k.takeTurn(ctx, s)
		if err != nil {
			return "", err
		}
		if !begun {
			return fmt.Sprintf("K3s on this master restarts in its turn (%s): %s", why, wait), nil
		}
		// From here on nobody asks again: an agent that ends before K3s does finds that it serves, gives the lease back
		// and waits for another turn.
		spec.MayStop = true
		if s.State.UsesEtcd() {
			_ = k.Yield(ctx) // without it writes wait for the others to elect a leader of etcd
		}
		if err := k.Distro.Apply(ctx, spec); err != nil &&
			!errors.Is(err, k3s.ErrIncomplete) { // which the caller has heard already
			return "", err
		}
	}
	if spec.Renew {
		k.renewed = time.Now()
		why = cmp.Or(why, "its certificates were about to end")
	}
	if why != "" {
		k.Event("kubernetes", "K3s restarted", why)
	}
	return "", nil
}

// takeTurn commits that K3s restarts here, and that nobody is replaced meanwhile. begun is set when it may be stopped
// now, else wait says why not yet.
func (k *Kubernetes) takeTurn(ctx context.Context, s *site.Snapshot) (begun bool, wait string, err error) {
	// The site does without this machine until it is well after its restart. What K3s restarts for
	// may be what it lacks.
	turn := s.RolloutState.Leases[string(s.Self)]
	ill := turn.Started && turn.Kind != rollout.KindK3sRestart && !k.Turns.Proved()
	switch {
	case !k.Ledger.Status().HasQuorum:
		return false, "the masters cannot decide who is next; it goes on as it is until they can", nil
	case ill:
	case turn.Kind != rollout.KindK3sRestart || turn.Started:
		return false, cmp.Or(k.Turns.Why(s), "the coordinator has to say that it may"), nil
	case s.State.IsReplacingMaster() && !joins(s.State, s.Self): // it was decided at the same time as this node's turn
		return false, "the replacement of another master has to be done first", nil
	}
	k.steady(false) // before anybody knows of the lease: what this node has said of K3s must not end it
	if ill {
		err := site.UnchangedCheck(k.Ledger, s.View, roles.KeyRollout)(ctx)
		return err == nil, "", err
	}
	begun, err = k.Turns.Begin(ctx, s, turn)
	return begun, "others are faster", err
}

// joins tells whether a node takes the place of a master that is out of the cluster already.
func joins(state roles.State, id roles.NodeID) bool {
	r := state.Replacement
	return r != nil && r.Step == roles.StepJoin && r.Successor == id
}

// watch notes whether K3s has served for long enough on this master. The Node need not be Ready when K3s is to restart
// once more: that may be what corrects it.
func (k *Kubernetes) watch() {
	switch now := k.Distro.State(); {
	case !now.Serving || !now.NodeReady && now.Outdated == "":
		k.steady(false)
	case k.serves.IsZero():
		k.serves = time.Now()
		time.AfterFunc(k3sSteady, k.Changed)
	case time.Since(k.serves) >= k3sSteady:
		k.steady(true)
	}
}

func (k *Kubernetes) steady(is bool) {
	if !is {
		k.serves = time.Time{}
	}
	if was := k.Turns.SetSteady(is); is && !was {
		k.Changed()
	}
}
