package disk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/unlock"
)

func TestPeerUnlock_SelectsMembersOnSameLink(t *testing.T) {
	a, b, c, d := newDisk(t), newDisk(t), newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t)}
	n := &PeerUnlock{Env: controllertest.Env(nil), lock: l}
	for _, step := range []struct {
		what          string
		members, here []unlock.Identity
		want          []unlock.Identity
	}{
		{"it is alone", nil, nil, nil},
		{"the loss of the only other one would keep this one from starting", membersOf(a), membersOf(a), nil},
		{"one of two is on another link", membersOf(a, b), membersOf(a), nil},
		{"two are here", membersOf(a, b), membersOf(a, b), membersOf(a, b)},
		{"nobody is here any more", membersOf(a, b), nil, membersOf(a, b)},
		{"one that comes while another one is away", membersOf(a, b, c), membersOf(b, c), membersOf(a, b, c)},
		{"one that has a link of its own", membersOf(a, b, c, d), membersOf(a, b, c), membersOf(a, b, c)},
		{"one was revoked", membersOf(a, b, d), membersOf(a, b), membersOf(a, b)},
		{"only one is left", membersOf(a, d), membersOf(a), nil},
	} {
		l.present = step.here
		require.NoError(t, n.selectPeers(t.Context(), step.members, WitnessPeer{}), step.what)
		require.ElementsMatch(t, ids(step.want), l.Peers(), step.what)
	}
}

// The disk key is requested from peers only when the set of peers changes.
func TestPeerUnlock_KeepsPeersIfRekeyFails(t *testing.T) {
	a, b, c := newDisk(t), newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t), present: membersOf(a, b)}
	n := &PeerUnlock{Env: controllertest.Env(nil), lock: l}
	require.NoError(t, n.selectPeers(t.Context(), membersOf(a, b), WitnessPeer{}))
	require.NoError(t, n.selectPeers(t.Context(), membersOf(a, b), WitnessPeer{}))
	require.Equal(t, 1, l.keyRequests)
	l.present, l.silent = membersOf(a, b, c), true
	require.ErrorIs(t, n.selectPeers(t.Context(), membersOf(a, b, c), WitnessPeer{}), unlock.ErrNoResponse)
	require.ElementsMatch(t, ids(membersOf(a, b)), l.Peers())
}

// The former peers may be permanently offline.
func TestPeerUnlock_DropsDepartedPeersWithLocalKey(t *testing.T) {
	a, b := newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t), peers: membersOf(a, b), silent: true}
	n := &PeerUnlock{lock: l, KeyPath: filepath.Join(t.TempDir(), "disk.key")}
	require.ErrorIs(t, n.selectPeers(t.Context(), nil, WitnessPeer{}), unlock.ErrNoResponse)
	require.NoError(t, os.WriteFile(n.KeyPath, unlock.NewDiskKey(), 0o600))
	require.NoError(t, n.selectPeers(t.Context(), nil, WitnessPeer{}))
	require.Empty(t, l.Peers())
}

func TestPeerUnlock_WarnsAboutUnreachablePeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other, helper := newDisk(t), newDisk(t)
		both := membersOf(other, helper)
		l := &fakeLock{identity: newDisk(t)}
		n := &PeerUnlock{lock: l}
		for _, step := range []struct {
			what                      string
			after                     time.Duration
			neighbours, running, here []unlock.Identity
			want                      condition.Code
		}{
			{"all are here", 0, both, membersOf(other), both, ""},
			{"the witness has just gone", peerCheckInterval, both, membersOf(other), membersOf(other), ""},
			{"it stays away", silenceWarningDelay, both, membersOf(other), membersOf(other), condition.UnlockWitnessUnreachable},
			{"it is back, and the other master is off", 0, both, nil, membersOf(helper), ""},
			{"the link has just become a VLAN", peerCheckInterval, both, membersOf(other), nil, ""},
			{"it stays one", silenceWarningDelay, both, membersOf(other), nil, condition.UnlockPeersUnreachable},
			{"the only neighbour is off, which the site says itself", silenceWarningDelay, membersOf(other), nil, nil, ""},
			{"the disk counts on nobody", silenceWarningDelay, nil, membersOf(other), nil, ""},
		} {
			time.Sleep(step.after)
			l.peers, l.present = step.neighbours, step.here
			require.NoError(t, n.checkPeers(t.Context(), step.running, helper), step.what)
			require.Equal(t, step.want.New().List(), n.warnings, step.what)
		}
		greeted := l.discoveries
		require.NoError(t, n.checkPeers(t.Context(), nil, helper))
		require.Equal(t, greeted, l.discoveries, "discovery is infrequent while the peers respond")
	})
}

// Without an encrypted disk, the controller does nothing and reports nothing.
func TestPeerUnlock_IgnoresUnencryptedDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "unlock.json")
	l := &fakeLock{identity: newDisk(t)}
	n := &PeerUnlock{
		Env: controllertest.Env(nil), Path: path, Witness: &fakeWitness{},
		Open: func(path string) (Lock, error) {
			_, err := os.Stat(path)
			return l, err
		},
	}
	now := siteWithDisks(t)
	run := func() {
		result, err := n.Reconcile(t.Context(), now)
		require.NoError(t, err)
		require.Empty(t, result.Conditions)
	}
	run()
	require.Zero(t, n.Identity())
	require.Nil(t, n.Method())
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	run()
	require.Equal(t, l.identity, n.Identity())
	require.NotNil(t, n.Method())
}

func TestPeerUnlock_DropsPeersWhenLeavingSite(t *testing.T) {
	a, b, elsewhere := newDisk(t), newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t), present: membersOf(a, b)}
	n, s := newPeerUnlock(l), siteWithDisks(t, a, b, elsewhere)
	for range 3 { // as after each change in the site
		_, err := n.Reconcile(t.Context(), s)
		require.NoError(t, err)
	}
	require.Len(t, l.Peers(), 2)
	require.Equal(t, 2, l.discoveries, "once to choose them and once to count them: one that is on another link costs next to nothing")
	neighboursWhen := func(change func(*site.Snapshot)) int {
		now := *s
		now.State = s.State.Clone()
		change(&now)
		_, err := n.Reconcile(t.Context(), &now)
		require.NoError(t, err)
		return len(l.Peers())
	}
	decided := func(s *site.Snapshot, key string, value any) {
		s.View = decisions.NewView(10, append(s.View.List(""), sitetest.Record(t, key, 10, value))...)
	}
	removed := func(s *site.Snapshot) { decided(s, roles.RemovedKey(s.Self), roles.Removed{}) }
	for what, change := range map[string]func(*site.Snapshot){
		"it has asked":        func(s *site.Snapshot) { s.State.Requests = map[roles.NodeID]roles.Request{s.Self: roles.RequestLeave} },
		"the site lets it go": func(s *site.Snapshot) { s.State.Replacement = &roles.Replacement{Old: s.Self, RemoveNode: true} },
		"it has left":         removed,
	} {
		require.Zero(t, neighboursWhen(change), what)
		require.Equal(t, 2, neighboursWhen(func(*site.Snapshot) {}), "%s is cancelled", what)
	}
	require.Equal(t, 2, neighboursWhen(func(s *site.Snapshot) {
		removed(s)
		decided(s, roles.RevokedKey(s.Self), roles.Revoked{})
	}), "a machine that is revoked does not free itself")
}

func TestPeerUnlock_KeepsClientsWhileLedgerIsEmpty(t *testing.T) {
	a, b := newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t), present: membersOf(a, b)}
	n, s := newPeerUnlock(l), siteWithDisks(t, a, b)
	for _, now := range []*site.Snapshot{s, {Self: s.Self, View: decisions.NewView(0)}} {
		_, err := n.Reconcile(t.Context(), now)
		require.NoError(t, err)
		require.ElementsMatch(t, membersOf(a, b), l.answered)
	}
}

func TestPeerUnlock_CountsSharedLockOnce(t *testing.T) {
	own, other := newDisk(t), newDisk(t)
	l := &fakeLock{identity: own, present: membersOf(own, other)}
	_, err := newPeerUnlock(l).Reconcile(t.Context(), siteWithDisks(t, other, other, own))
	require.NoError(t, err)
	require.Empty(t, l.Peers(), "the loss of the only other machine would keep this one from starting")
}

func newPeerUnlock(l Lock) *PeerUnlock {
	return &PeerUnlock{
		Env: controllertest.Env(nil), Open: func(string) (Lock, error) { return l, nil }, Witness: &fakeWitness{},
	}
}

type fakeWitness struct {
	WitnessPeer
	err error
}

func (w *fakeWitness) Peer() (WitnessPeer, error) { return w.WitnessPeer, w.err }

func TestPeerUnlock_UsesWitnessAsSecondPeer(t *testing.T) {
	other, helper := newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t), present: membersOf(other)}
	witness, n := &fakeWitness{WitnessPeer: WitnessPeer{Spec: "line"}}, newPeerUnlock(l)
	n.Agent = &controllertest.Agent{Names: func(roles.NodeID) string { return "n2" }}
	n.Witness, n.WitnessMarkerPath = witness, filepath.Join(t.TempDir(), "on-link")
	s := siteWithDisks(t, other)
	s.State.Roles = map[roles.NodeID]roles.Role{}
	for _, m := range s.State.Members {
		s.State.Roles[m.ID] = roles.Master
	}
	run := func() {
		_, err := n.Reconcile(t.Context(), s)
		require.NoError(t, err)
	}
	run()
	require.Empty(t, l.Peers())
	require.Equal(t, api.HintAddWitness, n.Hint())

	s.State.Policy.Witness, witness.Identity = "witness1-…@192.0.2.1:4849", helper // not on the same link
	run()
	require.Empty(t, l.Peers())
	require.Equal(t, api.HintMoveWitness, n.Hint())
	n.lastDiscovery, l.present = time.Time{}, membersOf(other, helper)
	run()
	require.ElementsMatch(t, ids(membersOf(other, helper)), l.Peers())
	require.Equal(t, &api.DiskUnlock{TPM: true, Peers: []string{"n2", "the witness"}}, n.Method())
	require.Empty(t, n.Hint())

	witness.err = errors.New("the disk does not answer")
	_, err := n.Reconcile(t.Context(), s)
	require.ErrorIs(t, err, witness.err)
	require.Len(t, l.Peers(), 2, "it is not known whether there is a witness")
	witness.err, witness.Identity = nil, other
	run()
	require.Len(t, l.Peers(), 1, "a witness that passes itself off as the other master is no second neighbour")
}

func TestPeerUnlock_WitnessCannotReduceDiskToItsTPM(t *testing.T) {
	other, helper := newDisk(t), newDisk(t)
	for name, answer := range map[string]unlock.Identity{
		"it refuses to help":            {},
		"it names a key that is absent": newDisk(t),
		"it names the other master":     other,
	} {
		t.Run(name, func(t *testing.T) {
			s, path := siteWithDisks(t, other), filepath.Join(t.TempDir(), "on-link")
			l := &fakeLock{identity: newDisk(t), present: membersOf(other, helper)}
			// Each call restarts the agent.
			run := func(witness WitnessPeer) *PeerUnlock {
				n := newPeerUnlock(l)
				n.WitnessMarkerPath, n.Witness = path, &fakeWitness{WitnessPeer: witness}
				_, err := n.Reconcile(t.Context(), s)
				require.NoError(t, err)
				return n
			}
			run(WitnessPeer{"first", helper})
			require.Len(t, l.Peers(), 2)
			for range 2 {
				n := run(WitnessPeer{"first", answer})
				require.Equal(t, ids(membersOf(other)), l.Peers())
				require.True(t, n.witnessSilence.isRunning(), "a warning is pending")
			}
			run(WitnessPeer{"first", helper})
			require.Len(t, l.Peers(), 2, "the witness helps again")

			run(WitnessPeer{"second", answer})
			require.Empty(t, l.Peers(), "the policy names a witness that was never on the link")
			run(WitnessPeer{"first", helper})
			run(WitnessPeer{})
			require.Empty(t, l.Peers(), "the policy names no witness")

			run(WitnessPeer{"first", helper})
			s = siteWithDisks(t)
			run(WitnessPeer{"first", answer})
			require.Empty(t, l.Peers(), "the other master was removed")
		})
	}
}

// The thief has the stolen machine's TPM, so an accomplice's record has a valid proof.
func TestPeerUnlock_IgnoresLockOfRevokedNode(t *testing.T) {
	a, b, stolen := newDisk(t), newDisk(t), newDisk(t)
	l := &fakeLock{identity: newDisk(t), present: membersOf(a, b, stolen)}
	n, s := newPeerUnlock(l), siteWithDisks(t, a, b, stolen)
	_, err := n.Reconcile(t.Context(), s)
	require.NoError(t, err)
	require.Len(t, l.answered, 3)

	s.View = decisions.NewView(10, append(s.View.List(""),
		sitetest.Record(t, roles.DiskKey("stolen"), 10, roles.Disk{SigningKey: stolen.Sign, SealingKey: stolen.Seal}),
		sitetest.Record(t, roles.RevokedKey("stolen"), 10, roles.Revoked{}))...)
	_, err = n.Reconcile(t.Context(), s)
	require.NoError(t, err)
	require.ElementsMatch(t, membersOf(a, b), l.answered)
	require.ElementsMatch(t, ids(membersOf(a, b)), l.Peers())
}

func TestPeerUnlock_DoesNotLockOutMemberWithRevokedFormerIdentity(t *testing.T) {
	a, b, own := newDisk(t), newDisk(t), newDisk(t)
	l := &fakeLock{identity: own, peers: membersOf(a, b)}
	n, s := newPeerUnlock(l), siteWithDisks(t, a, b)
	s.View = decisions.NewView(10, append(s.View.List(""),
		sitetest.Record(t, roles.DiskKey("former"), 10, roles.Disk{SigningKey: own.Sign, SealingKey: own.Seal}),
		sitetest.Record(t, roles.RevokedKey("former"), 10, roles.Revoked{}))...)
	_, err := n.Reconcile(t.Context(), s)
	require.NoError(t, err)
	require.Empty(t, l.Peers())
	require.Equal(t, api.HintResetLock, n.Hint())
}

func TestPeerUnlock_PrefersEarlierMembers(t *testing.T) {
	disks := membersOf(newDisk(t), newDisk(t), newDisk(t))
	l, s := &fakeLock{identity: newDisk(t), present: disks}, siteWithDisks(t, disks...)
	for range 2 {
		slices.Reverse(s.State.Members)
		l.peers = nil
		_, err := newPeerUnlock(l).Reconcile(t.Context(), s)
		require.NoError(t, err)
		require.Equal(t, disks, l.peers)
	}
}

func TestPeerUnlock_ClaimsLockForThisNode(t *testing.T) {
	l, s := &fakeLock{}, siteWithDisks(t)
	n := newPeerUnlock(l)
	require.Zero(t, n.Claim())
	for range 2 { // typing the recovery key creates a new lock
		l.identity = newDisk(t)
		_, err := n.Reconcile(t.Context(), s)
		require.NoError(t, err)
		claim := n.Claim()
		digest := claim.ProofDigest(s.Self)
		require.Equal(t, roles.Disk{SigningKey: l.identity.Sign, SealingKey: l.identity.Seal, Proof: digest[:]}, claim)
	}
}

func newDisk(t *testing.T) unlock.Identity {
	chip, err := unlock.OpenSealer(filepath.Join(t.TempDir(), "none"))
	require.NoError(t, err)
	l, err := unlock.Create(filepath.Join(t.TempDir(), "unlock.json"), chip, unlock.NewDiskKey())
	require.NoError(t, err)
	return l.Identity()
}

func membersOf(all ...unlock.Identity) []unlock.Identity { return all }

func ids(all []unlock.Identity) (text []string) {
	for _, i := range all {
		text = append(text, i.ID())
	}
	return text
}

// fakeLock is a lock on a simulated link.
type fakeLock struct {
	identity    unlock.Identity
	peers       []unlock.Identity
	answered    []unlock.Identity
	present     []unlock.Identity // the peers that respond
	silent      bool              // they do not return the key
	keyRequests int
	discoveries int
}

func (l *fakeLock) Identity() unlock.Identity              { return l.identity }
func (l *fakeLock) HasTPM() bool                           { return true }
func (l *fakeLock) Peers() []string                        { return ids(l.peers) }
func (l *fakeLock) SetClients(all []unlock.Identity) error { l.answered = all; return nil }
func (l *fakeLock) Reload() error                          { return nil }
func (l *fakeLock) Close() error                           { return nil }

func (l *fakeLock) Sign(digest [32]byte) ([]byte, error) { return digest[:], nil }

func (l *fakeLock) Reachable(_ context.Context, of []unlock.Identity) ([]string, error) {
	l.discoveries++
	return slices.DeleteFunc(ids(of), func(id string) bool { return !slices.Contains(ids(l.present), id) }), nil
}

func (l *fakeLock) Key(context.Context) ([]byte, error) {
	if l.keyRequests++; l.silent {
		return nil, unlock.ErrNoResponse
	}
	return unlock.NewDiskKey(), nil
}

func (l *fakeLock) SetPeers(_ context.Context, _ []byte, all []unlock.Identity) error {
	l.peers = all
	return nil
}

// siteWithDisks returns a snapshot of a site whose other members have the given encrypted disks. It contains no facts
// of them.
func siteWithDisks(t *testing.T, disks ...unlock.Identity) *site.Snapshot {
	t.Helper()
	var self peer.ID
	var factCache *site.FactCache
	var records []roles.Entry
	for i := range len(disks) + 1 {
		own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: fmt.Sprintf("env:%d", i)})
		require.NoError(t, err)
		id := site.NodeID(own.ID())
		records = append(records, sitetest.Record(t, roles.MemberKey(id), uint64(i+2),
			roles.MemberRecord{Member: roles.Member{ID: id, Hostname: fmt.Sprintf("n%d", i)}}))
		if i > 0 {
			records = append(records, sitetest.Record(t, roles.DiskKey(id), 8, roles.Disk{SigningKey: disks[i-1].Sign, SealingKey: disks[i-1].Seal}))
			continue
		}
		store, err := facts.Open(t.TempDir(), own)
		require.NoError(t, err)
		self, factCache = own.ID(), site.NewFactCache(own.ID(), store, slog.New(slog.DiscardHandler))
	}
	first := string(site.NodeID(self))
	policy, err := roles.DefaultPolicy().MarshalJSON()
	require.NoError(t, err)
	records = append(records, sitetest.Record(t, roles.KeyGenesis, 1, roles.Genesis{
		Version: 1, Site: "5a17e", Founders: []string{first}, Masters: []string{first}, Policy: policy,
		Range: "10.1.0.0/16", Proposer: first,
	}))
	ledger := sitetest.NewLedger(self, decisions.NewView(9, records...))
	now, err := site.NewWatcher(self, ledger, factCache, nil, true).Snapshot()
	require.NoError(t, err)
	return now
}
