package relay_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
)

func newToken(t testing.TB) token.Token {
	own, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return own
}

func siteOf(own token.Token, nodes ...peer.ID) roster.Site {
	return roster.Site{Keys: []token.SiteKey{own.SiteKey()}, Nodes: nodes}
}

// enrol returns a master's client for the one vote state of these tests, at the incarnation that responds now.
func enrol(t *testing.T, at witness.Spec, master *identity.Identity, own token.Token, masters ...peer.ID) *witness.Client {
	secret := make([]byte, 32)
	client := witness.NewClient(at, witness.NewCredential(at, master, secret, ""))
	t.Cleanup(client.Close)
	enrolment, err := client.Enrol(t.Context(), own, masters)
	require.NoError(t, err)
	return client.WithCredential(witness.NewCredential(at, master, secret, enrolment.Incarnation, masters...))
}

// occupy registers machines until the relay refuses one, and then calls them until it refuses that too.
func occupy(t *testing.T, r *relaytest.Relay, credentials func(peer.ID) relay.Registration) (machines, calls int) {
	caller := relay.Client{Key: identitytest.FromSeed(t, 99)}
	for ; machines < 100; machines++ {
		key := newKey(t)
		registration := credentials(key.ID())
		registration.Callers = []peer.ID{caller.Key.ID(), r.Admin.ID()}
		l := relay.NewListener(relay.Client{Key: key}, []witness.Spec{r.Spec}, nil)
		t.Cleanup(func() { require.NoError(t, l.Close()) })
		l.Register(registration)
		eventually(t, func() bool { return l.Status()[0].Connected || l.Status()[0].Err != nil })
		if !l.Status()[0].Connected {
			break
		}
	}
	for _, m := range list(t, caller.Key, r) {
		for {
			call, err := caller.Call(t.Context(), r.Spec.String(), m.ID)
			if err != nil {
				break
			}
			t.Cleanup(func() { _ = call.Close() })
			calls++
		}
		if m.Error == "" && machines > 0 {
			requireCallable(t, r, r.Admin, m.ID)
		}
	}
	return machines, calls
}

func requireCallable(t *testing.T, r *relaytest.Relay, user *identity.Identity, machines ...peer.ID) {
	t.Helper()
	for _, id := range machines {
		call, err := relay.Client{Key: user}.Call(t.Context(), r.Spec.String(), id)
		require.NoError(t, err)
		require.NoError(t, call.Close())
	}
}

// With a shared password, any old factory file could take all calls, and block its own replacement.
func TestRelay_LeakedTokenTakesNothingFromPinnedNodesOrOtherSites(t *testing.T) {
	t.Parallel()
	r, anna, box, other := relaytest.Start(t), newKey(t), newKey(t), newKey(t)
	factory, rotated := newToken(t), newToken(t)
	shop := siteOf(factory, box.ID())
	attack := func(own token.Token) [2]int {
		machines, calls := occupy(t, r, func(id peer.ID) relay.Registration {
			return relay.Registration{Tag: shop.Key().Tag(), Proof: roster.Prove(own, id)}
		})
		return [2]int{machines, calls}
	}
	r.Send(roster.Roster{Sites: []roster.Site{shop}})
	require.Zero(t, attack(newToken(t)))
	require.Equal(t, [2]int{relay.SessionsPerToken, relay.CallsPerToken}, attack(factory))
	register(t, relay.Client{Key: box}, anna.ID(), r.Spec)
	register(t, relay.Client{Key: pinned(r, other)}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 2)
	requireCallable(t, r, anna, box.ID(), other.ID())

	r.Send(roster.Roster{Sites: []roster.Site{{Keys: []token.SiteKey{shop.Key(), rotated.SiteKey()}, Nodes: shop.Nodes}}})
	eventually(t, func() bool { return r.Server.Calls() == 0 })
	require.NotEmpty(t, r.Send(roster.Roster{Sites: []roster.Site{shop}}).Old)
	require.Zero(t, attack(factory))
	requireCallable(t, r, anna, box.ID(), other.ID())

	r.Send(roster.Roster{Denials: []string{string(shop.ID())}})
	shop = siteOf(rotated)
	require.Zero(t, attack(rotated))
	_, err := relay.Client{Key: anna}.Call(t.Context(), r.Spec.String(), box.ID())
	require.Error(t, err)
	requireCallable(t, r, anna, other.ID())
}

// A machine with another site's tag would keep that site from being accepted.
func TestRelay_DisconnectsMachineWithAnotherSitesTag(t *testing.T) {
	for name, c := range map[string]struct{ isPinned, isAddedLater bool }{
		"token holder": {}, "pinned node": {isPinned: true}, "before the roster has the site": {isAddedLater: true},
	} {
		t.Run(name, func(t *testing.T) {
			r, anna, thief := relaytest.Start(t), newKey(t), newKey(t)
			own, victim := newToken(t), newToken(t)
			r.Allow(own)
			if c.isPinned {
				r.Send(roster.Roster{Sites: []roster.Site{siteOf(own, thief.ID())}})
			}
			l := relay.NewListener(relay.Client{Key: thief}, []witness.Spec{r.Spec}, nil)
			defer l.Close()
			l.SetBackoff(50 * time.Millisecond)
			claim := func(site token.Token, want relay.Error) {
				tag := site.SiteKey().Tag()
				l.Register(relay.Registration{Callers: []peer.ID{anna.ID()}, Tag: tag, Proof: roster.Prove(own, thief.ID())})
				eventually(t, func() bool {
					listed := list(t, anna, r)
					return len(listed) == 1 && listed[0].Tag == tag && listed[0].Error == want
				})
			}
			claim(own, "")
			if c.isAddedLater {
				claim(victim, "") // it looks like a rotation
			}
			r.Allow(victim)
			claim(victim, relay.ErrUnlisted)
		})
	}
}

func TestDenied_ReturnsMoreKeysThanFitIntoOneRequest(t *testing.T) {
	r := relaytest.Start(t)
	var keys []peer.ID
	for range relay.MaxCallers + 2 {
		keys = append(keys, identitytest.PeerID(t, len(keys)))
	}
	r.Deny(keys[1:]...)
	denied, err := relay.Client{Key: newKey(t)}.Denied(t.Context(), r.Spec.String(), keys)
	require.NoError(t, err)
	require.Equal(t, keys[1:], denied)
}

func TestRelay_RescueKeysShareQuotaAndDenialOfTheirNode(t *testing.T) {
	t.Parallel()
	r, anna, stolen, survivor := relaytest.Start(t), newKey(t), newKey(t), newKey(t)
	r.Pin(stolen.ID(), survivor.ID())
	rescue := func(id peer.ID) relay.Registration {
		tag, err := relay.RescueTag(stolen, id)
		require.NoError(t, err)
		return relay.Registration{Tag: tag}
	}
	machines, _ := occupy(t, r, func(peer.ID) relay.Registration { return rescue(anna.ID()) })
	require.Zero(t, machines, "the tag is for another key")
	_, calls := occupy(t, r, rescue)
	require.Equal(t, relay.CallsPerNode, calls)
	register(t, relay.Client{Key: survivor}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 1)
	requireCallable(t, r, anna, survivor.ID())

	r.Deny(stolen.ID())
	eventually(t, func() bool { return r.Server.Calls() == 0 })
	machines, _ = occupy(t, r, rescue)
	require.Zero(t, machines)
}

func TestRelay_StoresRosterOfThousandSitesWhileItsAdminIsReplaced(t *testing.T) {
	t.Parallel()
	r, anna, last := relaytest.Start(t), newKey(t), newKey(t)
	fleet := roster.Roster{Admins: roster.Admins{Serial: 1, Keys: []peer.ID{anna.ID()}}}
	for i := range 1000 {
		site := siteOf(newToken(t), identitytest.PeerID(t, 3*i), identitytest.PeerID(t, 3*i+1), identitytest.PeerID(t, 3*i+2))
		site.Keys = append(site.Keys, newToken(t).SiteKey())
		if fleet.Sites = append(fleet.Sites, site); i%4 == 0 {
			fleet.Denials = append(fleet.Denials, string(newToken(t).SiteKey()))
		}
	}
	fleet.Sites[999].Nodes[2] = last.ID()
	_, err := relay.Client{Key: anna}.SendRoster(t.Context(), r.Spec.String(), fleet)
	require.ErrorIs(t, err, relay.ErrNotAdmin)
	began := time.Now()
	require.Equal(t, roster.Outcome{HasNews: true}, r.Send(fleet))
	t.Log("sent in", time.Since(began))
	r.Stop()
	r.Start()
	began = time.Now()
	require.Zero(t, r.Send(fleet))
	t.Log("repeated in", time.Since(began))
	register(t, relay.Client{Key: last}, anna.ID(), r.Spec)
	waitListed(t, anna, r, 1)
	requireCallable(t, r, anna, last.ID())
	_, err = relay.Client{Key: r.Admin}.SendRoster(t.Context(), r.Spec.String(), roster.Roster{Denials: []string{"x"}})
	require.ErrorIs(t, err, relay.ErrNotAdmin)
}

func TestRelay_NeverForgetsDenialSilently(t *testing.T) {
	r, ben := relaytest.Start(t), newKey(t)
	requireDenied := func() {
		_, err := relay.Client{Key: ben}.List(t.Context(), r.Spec.String())
		require.ErrorIs(t, err, relay.ErrDenied)
	}
	dir := filepath.Join(r.Dir, "installation-"+r.Installation.ID)
	require.NoError(t, os.Rename(dir, dir+".away"))
	for range 2 {
		update := roster.Roster{Denials: []string{ben.ID().String()}}
		_, err := relay.Client{Key: r.Admin}.SendRoster(t.Context(), r.Spec.String(), update)
		require.ErrorIs(t, err, relay.ErrStorage)
		requireDenied()
	}
	require.NoError(t, os.Rename(dir+".away", dir))
	r.Deny(ben.ID())

	damage := func() {
		r.Stop()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "relay.json"), []byte("{"), 0o600))
	}
	damage()
	r.Start()
	requireDenied()
	damage()
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "spare")))
	_, err := relay.Open(r.Options)
	require.ErrorContains(t, err, "install the relay again")
	r.Installation.ID = "NEXT"
	r.Start()
	require.NoDirExists(t, dir)
}

func TestWitness_TwoServersOfOneInstallationAreNeverTheSameVoter(t *testing.T) {
	own, a, b := newToken(t), newKey(t), newKey(t)
	old, next := relaytest.Start(t, own.Encode()), relaytest.Start(t)
	next.Install(old.Installation)
	next.Witness.Address = next.Listen
	enrolAt := func(r *relaytest.Relay, master *identity.Identity) *witness.Client {
		return enrol(t, r.Witness, master, own, a.ID(), b.ID())
	}
	for _, split := range []*witness.Client{enrolAt(old, a), enrolAt(next, b)} {
		require.ErrorAs(t, split.Create(t.Context()), new(witness.RefusalError))
	}
	agreed := enrolAt(old, b)
	require.NoError(t, agreed.Create(t.Context()))
	require.NoError(t, enrolAt(next, a).Create(t.Context()), "both servers have a state of that name")

	lead := witness.Request{Op: witness.OpLead, Term: 1}
	_, err := agreed.WithAddress(next.Listen).Do(t.Context(), lead)
	require.ErrorIs(t, err, witness.ErrNotFound)
	require.ErrorIs(t, agreed.WithAddress(next.Listen).Create(t.Context()), witness.ErrNotFound)
	old.Stop()
	old.Start()
	response, err := agreed.Do(t.Context(), lead)
	require.NoError(t, err)
	require.True(t, response.Granted, "a restart is no new incarnation")
}

func FuzzParseInstallation(f *testing.F) {
	f.Add([]byte(relaytest.Export(f, relaytest.Installation(f, "r1.example:443"))))
	f.Fuzz(func(t *testing.T, text []byte) {
		if in, err := relay.ParseInstallation(text); err == nil {
			require.Equal(t, filepath.Base(in.ID), in.ID)
		}
	})
}
