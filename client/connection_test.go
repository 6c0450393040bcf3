package client

import (
	"bufio"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// startNode starts a node that responds to every request with site.
func startNode(t *testing.T, site api.Site) api.SiteMember {
	return serve(t, func(*http.Request) any { return site })
}

func masterSummary(generation uint64, hasQuorum bool) api.Summary {
	return api.Summary{Site: testSite().ID, IsMaster: true, Generation: generation, Quorum: hasQuorum}
}

// statusOf returns the one that r asks for, or nil.
func statusOf(r *http.Request, summary api.Summary, file api.Site) any {
	return map[string]any{api.GetSummary.Route: summary, api.GetSite.Route: file}[r.Method+" "+r.URL.Path]
}

// startMaster starts a node that accepts every request, and returns its pin as a master.
func startMaster(t *testing.T, summary api.Summary, file api.Site) api.SiteMember {
	member := serve(t, func(r *http.Request) any { return statusOf(r, summary, file) })
	member.Master = true
	return member
}

// serve starts a node that responds to a user's requests with the result of answer.
func serve(t *testing.T, answer func(*http.Request) any) api.SiteMember {
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:" + t.Name()})
	require.NoError(t, err)
	host, err := p2p.NewHost(p2p.HostConfig{
		Identity: id, Network: secret.Network(""), Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusUser },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, host.Close()) })
	host.Handle(api.Protocol, p2p.AccessUser, respondWith(answer))
	port := ""
	for _, addr := range host.Addrs() {
		if tcp, err := addr.ValueForProtocol(multiaddr.P_TCP); err == nil {
			port = tcp
		}
	}
	return api.SiteMember{ID: host.ID().String(), Hostname: "kiosk-9", Addresses: []string{"127.0.0.1:" + port}}
}

func respondWith(answer func(*http.Request) any) func(network.Stream) {
	return func(s network.Stream) {
		if r, err := http.ReadRequest(bufio.NewReader(s)); err == nil {
			w := httptest.NewRecorder()
			api.WriteResponse(w, answer(r), nil)
			_ = w.Result().Write(s)
		}
		_ = s.Close()
	}
}

// configWithOneNode returns a Config whose site file lists one running node.
func configWithOneNode(t *testing.T, master bool) Config {
	t.Helper()
	reported := testSite()
	reported.MDNSLabel = "refreshed"
	member := startMaster(t, masterSummary(0, true), reported)
	member.Master = master
	known := testSite()
	known.Members = []api.SiteMember{member}
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, cfg.SaveSite(known))
	return cfg
}

// Otherwise a compromised worker could redirect the laptop permanently.
func TestConnection_TakesHintsOnlyFromMaster(t *testing.T) {
	for name, master := range map[string]bool{"a worker": false, "a master": true} {
		t.Run(name, func(t *testing.T) {
			cfg := configWithOneNode(t, master)
			connection := cfg.Connection("berlin", "")
			_, err := api.Call(t.Context(), connection.Client(), api.GetSite, nil)
			require.NoError(t, err)
			require.NoError(t, connection.Close())
			kept, err := cfg.Site("berlin")
			require.NoError(t, err)
			require.Equal(t, master, kept.MDNSLabel == "refreshed")
			require.Len(t, kept.Members, 1)
		})
	}
}

// The connection falls back to a worker while no master responds.
func TestClientPool_NeverSendsSiteConfigurationToWorker(t *testing.T) {
	for name, master := range map[string]bool{"worker": false, "master": true} {
		t.Run(name, func(t *testing.T) {
			cfg := configWithOneNode(t, master)
			pool := cfg.ClientPool("berlin")
			defer pool.Close()

			request := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: "secret", DryRun: true}
			_, err := api.Call(t.Context(), pool.Client(""), api.ChangeConfig, request)
			if master {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, api.ErrNoAgent)
			}
		})
	}
}
