package voter

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/p2p/ledger/storage"
)

// testTimeout is a generous limit for operations that normally take milliseconds.
const testTimeout = 30 * time.Second

// isolatedHost is a host without peers.
type isolatedHost peer.ID

func (h isolatedHost) ID() peer.ID { return peer.ID(h) }

func (isolatedHost) Handle(protocol.ID, p2p.Access, func(network.Stream)) {}
func (isolatedHost) RemoveHandler(protocol.ID)                            {}

func (isolatedHost) Open(context.Context, peer.ID, protocol.ID) (network.Stream, error) {
	return nil, errors.New("nobody is there")
}

// openVoter starts a site's only voter in dir.
func openVoter(t *testing.T, dir string, disk replica.Disk) (*Voter, error) {
	t.Helper()
	var changed notify.Notifier
	rep, err := replica.Open(dir, generations.Site{ID: "alone"}, disk, &changed)
	require.NoError(t, err)
	t.Cleanup(func() { _ = rep.Close() }) // a test may have broken its disk
	id := identitytest.PeerID(t, 1)
	self := ServerID(id, "1")
	timing := DefaultTiming()
	timing.HeartbeatTimeout, timing.ElectionTimeout = 100*time.Millisecond, 100*time.Millisecond
	timing.LeaderLeaseTimeout = 90 * time.Millisecond
	require.NoError(t, storage.Create(dir, self, storage.Origin{Servers: []raft.Server{NewServer(self)}}, hclog.NewNullLogger()))
	store, err := storage.Open(dir, self, 0, hclog.NewNullLogger())
	require.NoError(t, err)
	return Open(Config{
		Store: store, Host: isolatedHost(id), Protocol: "/raft", Replica: rep, Timing: timing,
		Witness:  &Witness{},
		IsMaster: func(peer.ID) bool { return false },
		Log:      slog.New(slog.DiscardHandler), Changed: changed.Notify,
		Genesis: func() ([]byte, error) { return nil, nil },
	})
}

func waitForLeadership(t *testing.T, v *Voter) {
	t.Helper()
	require.Eventually(t, v.IsReadyLeader, testTimeout, time.Millisecond)
}

// slowDisk blocks appends while busy is locked.
type slowDisk struct {
	replica.OSDisk
	busy sync.Mutex
}

func (d *slowDisk) Append(f *os.File, b []byte) error {
	d.busy.Lock()
	defer d.busy.Unlock()
	return d.OSDisk.Append(f, b)
}

// At shutdown Raft never completes the futures of committed but unapplied entries, so Close must wait for them first.
func TestVoter_CloseWaitsForOutstandingRequests(t *testing.T) {
	disk := &slowDisk{}
	v, err := openVoter(t, t.TempDir(), disk)
	require.NoError(t, err)
	waitForLeadership(t, v)
	const waiting = 16
	results := make(chan error, waiting)
	disk.busy.Lock() // stall the state machine
	for range waiting {
		before := v.raft.CommitIndex()
		go func() {
			_, err := v.Apply([]byte("not a command"), testTimeout)
			results <- err
		}()
		require.Eventually(t, func() bool { return v.raft.CommitIndex() > before }, testTimeout, time.Millisecond, "committed")
	}
	closed := make(chan error, 1)
	go func() { closed <- v.Close() }()
	require.Eventually(t, func() bool {
		v.raft.mu.Lock()
		defer v.raft.mu.Unlock()
		return v.raft.closed
	}, testTimeout, time.Millisecond, "nothing more is asked")
	disk.busy.Unlock()
	for range waiting {
		require.NoError(t, <-results)
	}
	require.NoError(t, <-closed)
}
