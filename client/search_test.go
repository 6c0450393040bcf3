package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

// startNamedNode starts a node that responds to GetMe with its host name, and has no site file to offer.
func startNamedNode(t *testing.T, hostname string, master bool) api.SiteMember {
	member := serve(t, func(*http.Request) any { return map[string]string{"name": hostname} })
	member.Hostname, member.Master = hostname, master
	return member
}

func configWithMembers(t *testing.T, label string, members ...api.SiteMember) Config {
	site := testSite()
	site.Members, site.MDNSLabel = members, label
	cfg := Config{Dir: t.TempDir()}
	require.NoError(t, cfg.SaveSite(site))
	return cfg
}

// whoResponds returns the host name of the node that serves a request, and closes the connection.
func whoResponds(t *testing.T, c *Connection) (string, error) {
	client := c.Client()
	me, err := api.Call(t.Context(), client, api.GetMe, nil)
	client.Close()
	require.NoError(t, c.Close())
	return me.Name, err
}

func savedMembers(t *testing.T, cfg Config) []api.SiteMember {
	site, err := cfg.Site("berlin")
	require.NoError(t, err)
	return site.Members
}

// respondFromLoopback simulates one mDNS response for the label c0ffee.
func respondFromLoopback(_ context.Context, name string, found func(netip.Addr)) error {
	if name == "_c0ffee._udp.local." {
		found(netip.MustParseAddr("127.0.0.1"))
	}
	return nil
}

// moved returns the member as the site file listed it before its IP address changed.
func moved(m api.SiteMember) api.SiteMember {
	m.Addresses = []string{strings.Replace(m.Addresses[0], "127.0.0.1", "127.0.0.2", 1)}
	return m
}

// k3s-io/k3s#11778, siderolabs/talos#11645
func TestConnection_FindsNodesThatSwappedAddresses(t *testing.T) {
	for node, want := range map[string]string{"": "master", "worker": "worker"} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			now := []api.SiteMember{startNamedNode(t, "master", true), startNamedNode(t, "worker", false)}
			master, worker := now[0], now[1]
			master.Addresses, worker.Addresses = worker.Addresses, master.Addresses
			cfg := configWithMembers(t, "", master, worker)

			name, err := whoResponds(t, cfg.Connection("berlin", node))
			require.NoError(t, err)
			require.Equal(t, want, name)
			for i, saved := range savedMembers(t, cfg) {
				require.Equal(t, now[i].Master, saved.Master)
				if saved.Hostname == want {
					require.Equal(t, now[i].Addresses[0], saved.Addresses[0])
				}
			}
		})
	}
}

func TestConnection_FindsMovedSiteByMDNSAndRemembersIt(t *testing.T) {
	t.Parallel()
	master := startNamedNode(t, "master", true)
	cfg := configWithMembers(t, "c0ffee", moved(master))
	connection := cfg.MasterConnection("berlin") // as for kubectl
	connection.browse = respondFromLoopback
	_, err := whoResponds(t, connection)
	require.NoError(t, err)
	require.Equal(t, append(master.Addresses, moved(master).Addresses...), savedMembers(t, cfg)[0].Addresses)

	connection = cfg.MasterConnection("berlin")
	connection.browse = func(context.Context, string, func(netip.Addr)) error { return errors.New("no multicast") }
	_, err = whoResponds(t, connection)
	require.NoError(t, err)
}

func TestConnection_IgnoresResponderWithUnknownKey(t *testing.T) {
	t.Parallel()
	impostor := startNamedNode(t, "master", true)
	impostor.ID = kiosk1
	cfg := configWithMembers(t, "c0ffee", impostor)
	connection := cfg.MasterConnection("berlin")
	connection.browse = respondFromLoopback
	_, err := whoResponds(t, connection)
	require.ErrorIs(t, err, api.ErrNoAgent)
	require.ErrorContains(t, err, "mDNS")
	require.Equal(t, []api.SiteMember{impostor}, savedMembers(t, cfg))
}

func TestRememberAddresses_KeepsKnownAddressDespiteManyResults(t *testing.T) {
	id, err := peer.Decode(kiosk1)
	require.NoError(t, err)
	cfg := configWithMembers(t, "", api.SiteMember{ID: kiosk1, Addresses: []string{"198.51.100.1:4847"}})
	site, err := cfg.Site("berlin")
	require.NoError(t, err)
	var forwarded []searchResult
	for i := range 2 * maxAddresses {
		forwarded = append(forwarded, searchResult{peer.AddrInfo{ID: id}, fmt.Sprintf("192.0.2.%d:4847", i+1)})
	}
	cfg.rememberAddresses(site, forwarded)
	require.Equal(t, []string{"192.0.2.1:4847", "198.51.100.1:4847"}, savedMembers(t, cfg)[0].Addresses)
}

func TestAssignAddress_MovesAddressAndKeepsNames(t *testing.T) {
	members := []api.SiteMember{
		{ID: "a", Addresses: []string{"router.example:4847"}},
		{ID: "b", Addresses: []string{"192.0.2.0:4847", "198.51.100.1:4847"}},
	}
	for i := range 2 * maxAddresses {
		require.True(t, assignAddress(members, "a", fmt.Sprintf("192.0.2.%d:4847", i)))
	}
	require.False(t, assignAddress(members, "a", "192.0.2.15:4847"))
	require.False(t, assignAddress(members, "removed", "198.51.100.1:4847"))
	require.Len(t, members[0].Addresses, maxAddresses+1)
	require.Equal(t, "192.0.2.15:4847", members[0].Addresses[0])
	require.Contains(t, members[0].Addresses, "router.example:4847")
	require.Equal(t, []string{"198.51.100.1:4847"}, members[1].Addresses)
}
