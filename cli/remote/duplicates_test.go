package remote

import (
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/p2p/witness"
)

func TestCheckDuplicates_FindsCopyOfWorkerThatDoesNotRegister(t *testing.T) {
	r, cfg, worker := relaytest.Start(t), Config{Dir: t.TempDir()}, identitytest.FromSeed(t, 1)
	user, err := cfg.Key()
	require.NoError(t, err)
	r.Pin(worker.ID())
	listener := relay.NewListener(relay.Client{Key: worker}, []witness.Spec{r.Spec}, nil)
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: worker, RelayListener: listener,
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusUser },
	})
	require.NoError(t, err)
	defer host.Close()
	host.Handle(api.Protocol, p2p.AccessUser, respondWith(func(*http.Request) any { return api.Summary{Quorum: false} }))
	listener.Register(relay.Registration{Callers: []peer.ID{user.ID()}})
	require.Eventually(t, func() bool { return listener.Status()[0].Connected }, time.Minute, 5*time.Millisecond)

	master := identitytest.PeerID(t, 2)
	site := api.Site{Relays: []string{r.Spec.String()}, Members: []api.SiteMember{
		{ID: master.String(), Master: true}, {ID: worker.ID().String(), Hostname: "till-2"},
	}}
	check := func(masterSource string, ready int) error {
		presence := Presence{r.Spec.String(): {machines: []relay.Machine{
			{ID: master, Source: netip.MustParseAddr(masterSource)},
			{ID: worker.ID(), Source: netip.MustParseAddr("192.0.2.2")},
		}}}
		summary := api.Summary{IsMaster: true, Quorum: true, Nodes: 2, Ready: ready}
		return cfg.CheckDuplicates(t.Context(), site, presence, summary)
	}
	require.Eventually(t, func() bool { return check("192.0.2.1", 2) != nil }, time.Minute, 5*time.Millisecond)
	require.ErrorIs(t, check("192.0.2.1", 2), ErrConflict)
	require.NoError(t, check("192.0.2.1", 1), "the worker is only cut off")
	require.NoError(t, check("192.0.2.2", 2), "the worker is rejoining")
}

func TestFormerKeys_KeepFactoryKeyAndAreBounded(t *testing.T) {
	site := api.Site{Key: "factory"}
	for _, key := range []string{"a", "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "i"} {
		site.FormerKeys, site.Key = formerKeys(site, key), key
	}
	require.Equal(t, []string{"factory", "c", "d", "e", "f", "g", "h", "j"}, site.FormerKeys)
}
