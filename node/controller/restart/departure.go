package restart

import (
	"context"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
)

// Departure is what a machine does before it restarts in its turn: it looks whom it leaves alone, does what its
// configuration wants done before, has its pods go elsewhere, and another master take the coordinator's office.
type Departure struct {
	// Prepare runs the stage of the cloud-config for it. While that fails the machine does not restart.
	Prepare func(context.Context) error
	Pods    Pods
	Office  Office
	// Yield has another master lead etcd. Otherwise nobody could write to Kubernetes until the others have elected one,
	// which takes five seconds and more.
	Yield func(context.Context) error
	// Since is since when this machine has been in its site, or has been back.
	Since time.Time
	// Restart restarts the machine.
	Restart func(context.Context) error

	prepared  bool
	tried     time.Time // when Prepare failed last
	missing   string    // and why
	leaving   time.Time // since when pods leave before the restart
	told      time.Time // when people last were
	restarted time.Time // when the machine was last told to
}

// Pods leave this machine and come back; *kubernetes.Pods are.
type Pods interface {
	Leave(ctx context.Context, s *site.Snapshot, begun *time.Time) (waiting string)
	Return(ctx context.Context, s *site.Snapshot) error
}

// Office is the coordinator's, as far as this machine may hold it; *ledger.Ledger knows.
type Office interface {
	IsLeader() bool
	Voters() []peer.ID
	TransferLeadership(ctx context.Context, to peer.ID) error
}

const (
	// handOver bounds one try to hand the coordinator's office over.
	handOver = 10 * time.Second
	// seesOthers is for how long an agent looks around before it takes its turn.
	seesOthers = 5 * time.Second
	// prepareAgain is between two tries of what the configuration wants done before a restart.
	prepareAgain = time.Minute
)

// Take takes the next step, and says what the restart waits for: nothing once this machine may go.
func (d *Departure) Take(ctx context.Context, s *site.Snapshot) (waiting string) {
	if time.Since(d.Since) < seesOthers {
		return "it has to see the others first"
	}
	if third := s.State.Tiebreaker; third != nil && third.StoreNode != "" && len(s.State.Masters()) == 2 &&
		(third.StoreNode == s.Self || third.EtcdMember == "" && s.State.UsesEtcd()) {
		return "the other master has to keep the third vote first"
	}
	if !d.prepared && time.Since(d.tried) >= prepareAgain {
		d.missing = ""
		if err := d.Prepare(ctx); err != nil {
			d.tried, d.missing = time.Now(), "its configuration keeps it from restarting: "+err.Error()
		}
		d.prepared = d.missing == ""
	}
	if !d.prepared {
		return d.missing
	}
	if wait := d.Pods.Leave(ctx, s, &d.leaving); wait != "" {
		return wait
	}
	if d.Office.IsLeader() && len(d.Office.Voters()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, handOver)
		defer cancel()
		if err := d.Office.TransferLeadership(ctx, ""); err != nil {
			return "another master has to take over the coordination: " + err.Error()
		}
	}
	if s.State.Roles[s.Self].IsMaster() && s.State.UsesEtcd() {
		_ = d.Yield(ctx) // without it writes wait for a moment
	}
	return ""
}

// Go restarts the machine, and tells people before. It is asked again as long as this process lives.
func (d *Departure) Go(ctx context.Context, tell func()) ([]string, error) {
	if d.restarted.IsZero() || time.Since(d.restarted) >= RestartAgain {
		if time.Since(d.told) >= RestartAgain { // it may be tried again and again
			tell()
			d.told = time.Now()
		}
		if err := d.Restart(ctx); err != nil {
			return nil, err
		}
		d.restarted = time.Now()
	}
	return []string{ErrRestarting.Error()}, nil
}

// Stay takes it back: pods may come to this machine again.
func (d *Departure) Stay(ctx context.Context, s *site.Snapshot) error {
	d.Reset()
	return d.Pods.Return(ctx, s)
}

// Reset discards the progress of Take, so that the next call prepares and drains again.
func (d *Departure) Reset() { d.leaving, d.prepared = time.Time{}, false }
