package restart

import (
	"context"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
)

// Sequence is what a machine does before it restarts in its turn: it looks whom it leaves alone, does what its
// configuration wants done before, has its pods go elsewhere, and another master take the coordinator's office.
type Sequence struct {
	// RunHook runs the stage of the cloud-config for it. While that fails the machine does not restart.
	RunHook    func(context.Context) error
	Pods       Drainer
	Leadership Leadership
	// MoveEtcdLeader has another master lead etcd. Otherwise nobody could write to Kubernetes until the others have elected one,
	// which takes five seconds and more.
	MoveEtcdLeader func(context.Context) error
	// JoinedAt is since when this machine has been in its site, or has been back.
	JoinedAt time.Time
	// Restart restarts the machine.
	Restart func(context.Context) error

	hookDone     bool
	hookFailedAt time.Time // when RunHook failed last
	hookError    string    // and why
	drainStart   time.Time // since when pods leave before the restart
	notifiedAt   time.Time // when people last were
	restartedAt  time.Time // when the machine was last told to
}

// Drainer leave this machine and come back; *kubernetes.Drainer are.
type Drainer interface {
	Drain(ctx context.Context, s *site.Snapshot, startedAt *time.Time) (waiting string)
	Uncordon(ctx context.Context, s *site.Snapshot) error
}

// Leadership is the coordinator's, as far as this machine may hold it; *ledger.Ledger knows.
type Leadership interface {
	IsLeader() bool
	Voters() []peer.ID
	TransferLeadership(ctx context.Context, to peer.ID) error
}

const (
	// leadershipTransferTimeout bounds one try to hand the coordinator's office over.
	leadershipTransferTimeout = 10 * time.Second
	// peerDiscoveryDelay is for how long an agent looks around before it takes its turn.
	peerDiscoveryDelay = 5 * time.Second
	// hookRetryInterval is between two tries of what the configuration wants done before a restart.
	hookRetryInterval = time.Minute
)

// Prepare takes the next step, and says what the restart waits for: nothing once this machine may go.
func (q *Sequence) Prepare(ctx context.Context, s *site.Snapshot) (waiting string) {
	if time.Since(q.JoinedAt) < peerDiscoveryDelay {
		return "it has to see the others first"
	}
	if tiebreaker := s.State.Tiebreaker; tiebreaker != nil && tiebreaker.StoreNode != "" && len(s.State.Masters()) == 2 &&
		(tiebreaker.StoreNode == s.Self || tiebreaker.EtcdMember == "" && s.State.UsesEtcd()) {
		return "the other master has to keep the third vote first"
	}
	if !q.hookDone && time.Since(q.hookFailedAt) >= hookRetryInterval {
		q.hookError = ""
		if err := q.RunHook(ctx); err != nil {
			q.hookFailedAt, q.hookError = time.Now(), "its configuration keeps it from restarting: "+err.Error()
		}
		q.hookDone = q.hookError == ""
	}
	if !q.hookDone {
		return q.hookError
	}
	if wait := q.Pods.Drain(ctx, s, &q.drainStart); wait != "" {
		return wait
	}
	if q.Leadership.IsLeader() && len(q.Leadership.Voters()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		defer cancel()
		if err := q.Leadership.TransferLeadership(ctx, ""); err != nil {
			return "another master has to take over the coordination: " + err.Error()
		}
	}
	if s.State.Roles[s.Self].IsMaster() && s.State.UsesEtcd() {
		_ = q.MoveEtcdLeader(ctx) // without it writes wait for a moment
	}
	return ""
}

// Reboot restarts the machine, and tells people before. It is asked again as long as this process lives.
func (q *Sequence) Reboot(ctx context.Context, notify func()) ([]string, error) {
	if q.restartedAt.IsZero() || time.Since(q.restartedAt) >= RetryInterval {
		if time.Since(q.notifiedAt) >= RetryInterval { // it may be tried again and again
			notify()
			q.notifiedAt = time.Now()
		}
		if err := q.Restart(ctx); err != nil {
			return nil, err
		}
		q.restartedAt = time.Now()
	}
	return []string{ErrRestarting.Error()}, nil
}

// Abort takes it back: pods may come to this machine again.
func (q *Sequence) Abort(ctx context.Context, s *site.Snapshot) error {
	q.Reset()
	return q.Pods.Uncordon(ctx, s)
}

// Reset discards the progress of Prepare, so that the next call prepares and drains again.
func (q *Sequence) Reset() { q.drainStart, q.hookDone = time.Time{}, false }
