package witness

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles/vip"
)

// shopWitness is a witness without a listener. The masters a and b of its site have enrolled, and a has created "vote".
type shopWitness struct {
	*Server
	t     *testing.T
	cfg   Config
	token token.Token
	a, b  peer.ID
}

func newToken(t *testing.T) token.Token {
	own, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return own
}

func newShopWitness(t *testing.T) *shopWitness {
	w := &shopWitness{t: t, token: newToken(t), a: identitytest.PeerID(t, 1), b: identitytest.PeerID(t, 2)}
	w.cfg = Config{
		Dir: t.TempDir(), Incarnation: testIncarnation, Log: slog.New(slog.DiscardHandler),
		Roster: roster.NewIndex(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{w.token.SiteKey()}}}}),
	}
	w.restart()
	t.Cleanup(func() { require.NoError(t, w.Close()) })
	require.NoError(t, w.enrol(w.a, w.token, w.a, w.b))
	require.ErrorIs(t, w.send(w.a, "vote", wireRequest{Create: true}), errNotEnrolled)
	require.NoError(t, w.enrol(w.b, w.token, w.a, w.b))
	require.NoError(t, w.send(w.a, "vote", wireRequest{Create: true}))
	return w
}

func (w *shopWitness) restart() {
	if w.Server != nil {
		require.NoError(w.t, w.Close())
	}
	var err error
	w.Server, err = Open(w.cfg)
	require.NoError(w.t, err)
}

func (w *shopWitness) merge(update roster.Roster) {
	merged, _ := w.cfg.Roster.Merge(update)
	w.cfg.Roster = roster.NewIndex(merged)
	require.NoError(w.t, w.SetRoster(w.cfg.Roster))
}

func (w *shopWitness) send(from peer.ID, secret string, req wireRequest) error {
	return w.sendAbout([]peer.ID{w.a, w.b}, from, secret, req)
}

// sendAbout sends a request about a state of the given masters.
func (w *shopWitness) sendAbout(masters []peer.ID, from peer.ID, secret string, req wireRequest) error {
	req.Credential = Credential{Secret: []byte(secret), Masters: masters, Node: from, Incarnation: testIncarnation}
	_, err := w.handle(req)
	return err
}

func (w *shopWitness) enrol(from peer.ID, own token.Token, masters ...peer.ID) error {
	return w.send(from, "", wireRequest{Enrol: &enrolRequest{masters, own.SiteKey().Tag(), roster.Prove(own, from)}})
}

func (w *shopWitness) vote(from peer.ID) error {
	return w.send(from, "vote", wireRequest{Request: &Request{Op: OpPreVote}})
}

// fill returns how many vote states a new holder of a token can create.
func (w *shopWitness) fill(from peer.ID, own token.Token) (n int) {
	_ = w.enrol(from, own, from) // the result shows a refusal
	for n <= Quota && w.sendAbout([]peer.ID{from, from}, from, fmt.Sprint(from, n), wireRequest{Create: true}) == nil {
		n++
	}
	return n
}

func TestWitnessServer_RevokedMasterLosesVote(t *testing.T) {
	t.Parallel()
	w, alias := newShopWitness(t), identitytest.PeerID(t, 3)
	for _, thief := range []peer.ID{w.a, alias} { // before the revocation
		require.NoError(t, w.enrol(thief, w.token, w.a, alias))
		require.NoError(t, w.sendAbout([]peer.ID{thief, w.b}, thief, "vote", wireRequest{Create: true}))
	}
	w.merge(roster.Roster{Denials: []string{w.a.String()}})
	w.restart()
	require.NoError(t, w.enrol(alias, w.token, alias, w.b), "the thief still has the token")
	for _, req := range []wireRequest{
		{Request: &Request{Revision: 99}}, {VIP: &vip.Message{}}, {Delete: true}, {Create: true},
	} {
		require.ErrorIs(t, w.send(w.a, "vote", req), errDenied)
		require.ErrorIs(t, w.send(alias, "vote", req), errNotMaster)
	}
	require.NoError(t, w.vote(w.b))
}

func TestWitnessServer_ServesSpareAfterRotationThatRosterLacks(t *testing.T) {
	t.Parallel()
	w, rotated, spare := newShopWitness(t), newToken(t), identitytest.PeerID(t, 3)
	w.restart()
	require.ErrorIs(t, w.enrol(spare, rotated, w.b, spare), errUnlisted)
	require.NoError(t, w.enrol(w.b, rotated, w.b, spare))
	require.NoError(t, w.enrol(spare, rotated, w.b, spare))
	require.NoError(t, w.enrol(w.a, w.token, w.a, w.b), "the former master returns with an old ledger")
	require.ErrorIs(t, w.vote(spare), errNotMaster)
	require.NoError(t, w.sendAbout([]peer.ID{w.b, spare}, spare, "next", wireRequest{Create: true}))
}

// Every node can read a tiebreaker's record. An empty state would count a master that has left the set as in sync.
func TestWitnessServer_OtherNodeCannotRecreateLostState(t *testing.T) {
	t.Parallel()
	w, worker := newShopWitness(t), identitytest.PeerID(t, 3)
	require.NoError(t, w.enrol(worker, w.token, worker, w.b))
	require.ErrorIs(t, w.send(worker, "vote", wireRequest{Delete: true}), errNotMaster)
	require.NoError(t, w.send(w.a, "vote", wireRequest{Delete: true}))
	require.ErrorIs(t, w.send(worker, "vote", wireRequest{Create: true}), errNotMaster)
	require.NoError(t, w.sendAbout([]peer.ID{worker, w.b}, worker, "vote", wireRequest{Create: true}))
	require.ErrorIs(t, w.vote(w.b), ErrNotFound)
}

// With a shared password, one address could fill the store, and no rotation emptied it.
func TestWitnessServer_LeakedTokenTakesNothingFromPinnedNodesOrOtherSites(t *testing.T) {
	t.Parallel()
	w, other, rotated, thief := newShopWitness(t), newToken(t), newToken(t), identitytest.PeerID(t, 3)
	shop := roster.Site{Keys: []token.SiteKey{w.token.SiteKey()}, Nodes: []peer.ID{w.a, w.b}}
	require.Zero(t, w.fill(thief, other))
	w.merge(roster.Roster{Sites: []roster.Site{shop, {Keys: []token.SiteKey{other.SiteKey()}}}})
	require.Equal(t, Quota-1, w.fill(thief, w.token))
	require.Zero(t, w.fill(identitytest.PeerID(t, 4), w.token))
	require.NoError(t, w.send(w.a, "next", wireRequest{Create: true}))
	require.NoError(t, w.enrol(identitytest.PeerID(t, 5), other))

	shop.Keys = append(shop.Keys, rotated.SiteKey())
	w.merge(roster.Roster{Sites: []roster.Site{shop}})
	require.Zero(t, w.fill(thief, w.token))
	require.NoError(t, w.enrol(identitytest.PeerID(t, 6), rotated))
	require.NoError(t, w.vote(w.a))

	w.merge(roster.Roster{Denials: []string{string(shop.ID())}})
	require.Zero(t, w.fill(w.a, rotated))
	require.Empty(t, w.votes.entries)
}

func TestWitnessServer_FullAccountReusesOnlyAbandonedClaims(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newShopWitness(t)
		w.fill(identitytest.PeerID(t, 3), w.token)
		require.ErrorIs(t, w.send(w.a, "next", wireRequest{Create: true}), ErrFull)
		time.Sleep(abandonedAfter)
		require.NoError(t, w.vote(w.b))
		require.NoError(t, w.send(w.a, "next", wireRequest{Create: true}))
		require.NoError(t, w.vote(w.b))
	})
}
