package disk

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// offLinkHelper is an unlock helper that listens on no link.
type offLinkHelper struct{ *unlock.Helper }

func (offLinkHelper) Serve(ctx context.Context, _ *slog.Logger) error {
	<-ctx.Done()
	return nil
}

// startWitness runs a witness on loopback until stop is called, and returns its spec.
func startWitness(t *testing.T, dir, listen string) (line string, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ready, done := make(chan string, 1), make(chan error, 1)
	go func() {
		done <- witness.Run(ctx, witness.Options{
			Dir: dir, Listen: listen, Log: slog.New(slog.DiscardHandler),
			Ready: func(places []witness.Spec) error { ready <- places[0].String(); return nil },
			OpenUnlocker: func(dir string) (witness.DiskUnlocker, error) {
				h, err := unlock.OpenHelper(dir)
				return offLinkHelper{h}, err
			},
		})
	}()
	stop = func() {
		cancel()
		require.NoError(t, <-done)
		done <- nil
	}
	t.Cleanup(stop)
	select {
	case line = <-ready:
	case err := <-done:
		require.NoError(t, err)
	}
	return line, stop
}

type fakeSecrets struct{}

func (fakeSecrets) DiskSecret(*site.Snapshot) (string, error)    { return "the masters'", nil }
func (fakeSecrets) WitnessSpec(s *site.Snapshot) (string, error) { return s.State.Policy.Witness, nil }

func newMasterWithWitness(t *testing.T) *WitnessUnlock {
	return &WitnessUnlock{
		Env: controllertest.Env(nil), Path: filepath.Join(t.TempDir(), "disk-witness.json"),
		Secrets: fakeSecrets{}, Disk: &fakeDisk{newDisk(t)},
	}
}

// twoMasters returns the snapshot of n1 or n2. The nodes in left have been removed.
func twoMasters(self roles.NodeID, line string, left ...roles.NodeID) *site.Snapshot {
	s := &site.Snapshot{Self: self, State: roles.State{
		Policy: roles.Policy{Witness: line}, Roles: map[roles.NodeID]roles.Role{"n1": roles.Master, "n2": roles.Master},
	}}
	for _, id := range left {
		delete(s.State.Roles, id)
		s.View = s.View.With([]roles.Mutation{{Key: roles.RemovedKey(id), Value: []byte("{}")}})
	}
	return s
}

// runOnce reconciles as if the sync interval had passed, and returns the witness's identity for this master.
func (w *WitnessUnlock) runOnce(t *testing.T, s *site.Snapshot) (self unlock.Identity, waiting condition.List) {
	t.Helper()
	w.nextSync = time.Time{}
	waiting, err := w.Reconcile(t.Context(), s)
	require.NoError(t, err)
	helper, err := w.Peer()
	require.NoError(t, err)
	return helper.Identity, waiting
}

func TestWitnessUnlock_DeletesKeyOfDepartedMaster(t *testing.T) {
	line, _ := startWitness(t, t.TempDir(), "127.0.0.1:0")
	one, other := newMasterWithWitness(t), newMasterWithWitness(t)
	first, waiting := one.runOnce(t, twoMasters("n1", line))
	require.Empty(t, waiting)
	require.NoError(t, first.Validate())
	stolen, _ := other.runOnce(t, twoMasters("n2", line))
	require.NotEqual(t, first, stolen)
	again, _ := one.runOnce(t, twoMasters("n1", line))
	require.Equal(t, first, again)

	again, waiting = one.runOnce(t, twoMasters("n1", line, "n2"))
	require.Empty(t, waiting)
	require.Equal(t, first, again)
	late, _ := other.runOnce(t, twoMasters("n2", line)) // it has not learned of its removal
	require.NotEqual(t, stolen, late, "the key share for its disk is permanently deleted")
	_, _ = one.runOnce(t, twoMasters("n1", line, "n2"))
	last, _ := other.runOnce(t, twoMasters("n2", line))
	require.NotEqual(t, late, last, "nor does that key last")
}

func TestWitnessUnlock_RetriesDeletionAfterWitnessOutage(t *testing.T) {
	dir := t.TempDir()
	line, stop := startWitness(t, dir, "127.0.0.1:0")
	spec, err := witness.ParseSpec(line)
	require.NoError(t, err)
	one, other := newMasterWithWitness(t), newMasterWithWitness(t)
	self, _ := one.runOnce(t, twoMasters("n1", line))
	stolen, _ := other.runOnce(t, twoMasters("n2", line))
	stop()

	restarted := newMasterWithWitness(t)
	restarted.Path, restarted.Disk = one.Path, one.Disk
	for _, w := range []*WitnessUnlock{one, restarted} {
		still, waiting := w.runOnce(t, twoMasters("n1", line))
		require.Equal(t, self, still, "its disk goes on to need the witness")
		require.Empty(t, waiting, "who keeps the third vote says that it is away")
		still, waiting = w.runOnce(t, twoMasters("n1", line, "n2"))
		require.Equal(t, self, still)
		require.Equal(t, []condition.Code{condition.WitnessKeyRevocationPending}, waiting.Codes())
		require.Equal(t, "n2", waiting[0].Args["nodes"])
	}
	_, _ = startWitness(t, dir, spec.Address)
	_, waiting := restarted.runOnce(t, twoMasters("n1", line, "n2"))
	require.Empty(t, waiting)
	late, _ := other.runOnce(t, twoMasters("n2", line))
	require.NotEqual(t, stolen, late)
}

// The first update after a boot often fails, because the network is not up yet.
func TestWitnessUnlock_DeletesKeyAtOnceAfterFailedUpdate(t *testing.T) {
	dir := t.TempDir()
	line, stop := startWitness(t, dir, "127.0.0.1:0")
	spec, err := witness.ParseSpec(line)
	require.NoError(t, err)
	one, other := newMasterWithWitness(t), newMasterWithWitness(t)
	stolen, _ := other.runOnce(t, twoMasters("n2", line))
	stop()
	_, _ = one.runOnce(t, twoMasters("n1", line))
	_, _ = startWitness(t, dir, spec.Address)

	_, err = one.Reconcile(t.Context(), twoMasters("n1", line))
	require.NoError(t, err)
	require.Error(t, one.lastErr, "an unchanged update waits for the retry interval")
	_, err = one.Reconcile(t.Context(), twoMasters("n1", line, "n2"))
	require.NoError(t, err)
	late, _ := other.runOnce(t, twoMasters("n2", line))
	require.NotEqual(t, stolen, late)
}

func TestWitnessUnlock_ReportsPendingRevocationAfterAddressChange(t *testing.T) {
	line, _ := startWitness(t, t.TempDir(), "127.0.0.1:0")
	w := newMasterWithWitness(t)
	_, _ = w.runOnce(t, twoMasters("n1", line))
	credentials, _, _ := strings.Cut(line, "@")
	_, waiting := w.runOnce(t, twoMasters("n1", credentials+"@127.0.0.1:9", "n2"))
	require.Equal(t, []condition.Code{condition.WitnessKeyRevocationPending}, waiting.Codes())
}

func TestWitnessUnlock_FollowsChangeOfWitness(t *testing.T) {
	first, _ := startWitness(t, t.TempDir(), "127.0.0.1:0")
	second, stop := startWitness(t, t.TempDir(), "127.0.0.1:0")
	w := newMasterWithWitness(t)
	before, _ := w.runOnce(t, twoMasters("n1", first))
	after, _ := w.runOnce(t, twoMasters("n1", second))
	require.NoError(t, after.Validate())
	require.NotEqual(t, before, after)
	stop()
	back, _ := w.runOnce(t, twoMasters("n1", first))
	require.Equal(t, before, back)
	stored, _ := w.runOnce(t, twoMasters("n1", second))
	require.Equal(t, before, stored, "the new one has yet to answer")

	for what, s := range map[string]*site.Snapshot{
		"the site has no witness any more": twoMasters("n1", ""),
		"it is a worker now": {Self: "n1", State: roles.State{
			Policy: roles.Policy{Witness: first}, Roles: map[roles.NodeID]roles.Role{"n1": roles.Worker},
		}},
	} {
		_, _ = w.runOnce(t, twoMasters("n1", first))
		none, _ := w.runOnce(t, s)
		require.Zero(t, none, what)
	}
}

func TestWitnessUnlock_DoesNotResendUnchangedState(t *testing.T) {
	line, stop := startWitness(t, t.TempDir(), "127.0.0.1:0")
	w := newMasterWithWitness(t)
	_, _ = w.runOnce(t, twoMasters("n1", line))
	stop()
	for range 3 { // as after each change in the site
		_, err := w.Reconcile(t.Context(), twoMasters("n1", line))
		require.NoError(t, err)
		require.NoError(t, w.lastErr)
	}
	_, err := w.Reconcile(t.Context(), twoMasters("n1", line, "n2"))
	require.NoError(t, err)
	require.Error(t, w.lastErr, "it hears at once who left")
}
