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
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/token"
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

// startWitness runs a witness for the site of [fakeSecrets], and returns its spec.
func startWitness(t *testing.T) (line string, _ *relaytest.Relay) {
	r := relaytest.Start(t, fakeSecrets{}.Current().Encode())
	r.OpenUnlocker = func(dir string) (witness.DiskUnlocker, error) {
		h, err := unlock.OpenHelper(dir)
		return offLinkHelper{h}, err
	}
	r.Install(r.Installation)
	return r.Witness.String(), r
}

var siteToken, _ = token.Generate(token.Options{}) // only options can be invalid

type fakeSecrets struct{}

func (fakeSecrets) DiskSecret(*site.Snapshot) (string, error) { return "the masters'", nil }
func (fakeSecrets) Current() token.Token                      { return siteToken }

func newMasterWithWitness(t *testing.T) *WitnessUnlock {
	return &WitnessUnlock{
		Env: controllertest.Env(nil), Path: filepath.Join(t.TempDir(), "disk-witness.json"),
		Secrets: fakeSecrets{}, Tokens: fakeSecrets{}, Identity: controllertest.NewIdentity(t), Disk: &fakeDisk{newDisk(t)},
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
	result, err := w.Reconcile(t.Context(), s)
	require.NoError(t, err)
	helper, err := w.Peer()
	require.NoError(t, err)
	return helper.Identity, result.Conditions
}

func TestWitnessUnlock_DeletesKeyOfDepartedMaster(t *testing.T) {
	line, _ := startWitness(t)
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
	line, server := startWitness(t)
	one, other := newMasterWithWitness(t), newMasterWithWitness(t)
	self, _ := one.runOnce(t, twoMasters("n1", line))
	stolen, _ := other.runOnce(t, twoMasters("n2", line))
	server.Stop()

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
	server.Start()
	_, waiting := restarted.runOnce(t, twoMasters("n1", line, "n2"))
	require.Empty(t, waiting)
	late, _ := other.runOnce(t, twoMasters("n2", line))
	require.NotEqual(t, stolen, late)
}

// The first update after a boot often fails, because the network is not up yet.
func TestWitnessUnlock_DeletesKeyAtOnceAfterFailedUpdate(t *testing.T) {
	line, server := startWitness(t)
	one, other := newMasterWithWitness(t), newMasterWithWitness(t)
	stolen, _ := other.runOnce(t, twoMasters("n2", line))
	server.Stop()
	_, _ = one.runOnce(t, twoMasters("n1", line))
	server.Start()

	_, err := one.Reconcile(t.Context(), twoMasters("n1", line))
	require.NoError(t, err)
	require.Error(t, one.lastErr, "an unchanged update waits for the retry interval")
	_, err = one.Reconcile(t.Context(), twoMasters("n1", line, "n2"))
	require.NoError(t, err)
	late, _ := other.runOnce(t, twoMasters("n2", line))
	require.NotEqual(t, stolen, late)
}

func TestWitnessUnlock_ReportsPendingRevocationAfterAddressChange(t *testing.T) {
	line, _ := startWitness(t)
	w := newMasterWithWitness(t)
	_, _ = w.runOnce(t, twoMasters("n1", line))
	credentials, _, _ := strings.Cut(line, "@")
	_, waiting := w.runOnce(t, twoMasters("n1", credentials+"@127.0.0.1:9", "n2"))
	require.Equal(t, []condition.Code{condition.WitnessKeyRevocationPending}, waiting.Codes())
}

func TestWitnessUnlock_FollowsChangeOfWitness(t *testing.T) {
	first, _ := startWitness(t)
	second, server := startWitness(t)
	w := newMasterWithWitness(t)
	before, _ := w.runOnce(t, twoMasters("n1", first))
	after, _ := w.runOnce(t, twoMasters("n1", second))
	require.NoError(t, after.Validate())
	require.NotEqual(t, before, after)
	server.Stop()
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
	line, server := startWitness(t)
	w := newMasterWithWitness(t)
	_, _ = w.runOnce(t, twoMasters("n1", line))
	server.Stop()
	for range 3 { // as after each change in the site
		_, err := w.Reconcile(t.Context(), twoMasters("n1", line))
		require.NoError(t, err)
		require.NoError(t, w.lastErr)
	}
	_, err := w.Reconcile(t.Context(), twoMasters("n1", line, "n2"))
	require.NoError(t, err)
	require.Error(t, w.lastErr, "it hears at once who left")
}
