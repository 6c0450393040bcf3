package kubernetes

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// siteOfThree returns a site of three masters, including "init", and one worker, whose cluster has the given CA.
func siteOfThree(ca string) roles.State {
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters = true, 2
	s := roles.State{
		Policy: policy,
		Roles: map[roles.NodeID]roles.Role{
			"init": roles.MasterInit, "ha1": roles.MasterHA, "ha2": roles.MasterHA, "worker": roles.Worker,
		},
		Addresses: map[roles.NodeID]netip.Addr{},
		Names:     map[roles.NodeID]string{},
		Epoch:     &roles.Epoch{N: 1, Init: "init", CAHash: ca},
	}
	for i, id := range []roles.NodeID{"init", "ha1", "ha2", "worker"} {
		s.Addresses[id] = netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 1)})
		s.Names[id] = string(id)
		s.Members = append(s.Members, roles.Member{ID: id})
	}
	return s
}

const liveServerURL = "https://10.1.0.1:6443"

var testCAHash = strings.Repeat("ab", 32)

func TestK3sSpec_FollowsRoleAndClusterState(t *testing.T) {
	plain := controllertest.LoadConfig(t, "p2p:\n  network_token: x\n")
	lan := controllertest.LoadConfig(t, "p2p:\n  network_token: x\n  vpn: {use: false}\n")
	external := controllertest.LoadConfig(t,
		"p2p:\n  network_token: x\n  auto: {ha: {enable: true, external_db: 'postgres://u:p@db/k3s'}}\n")
	externalSite := func(ca string) roles.State {
		s := siteOfThree(ca)
		s.Policy.ExternalDB = "postgres://db/k3s"
		return s
	}
	single := func(ca string) roles.State {
		s := siteOfThree(ca)
		s.Policy.HA, s.Policy.AdditionalMasters = false, 0
		s.Roles = map[roles.NodeID]roles.Role{"init": roles.Master, "worker": roles.Worker}
		return s
	}

	grown := func() roles.State {
		s := single(testCAHash)
		s.Policy.HA, s.Policy.AdditionalMasters, s.Members = true, 1, []roles.Member{{ID: "init"}}
		return s
	}
	noServer := condition.APIServerPending.New("masters", []string{"ha1", "ha2", "init"})
	for name, c := range map[string]struct {
		specInput
		want func(t *testing.T, s k3s.Spec)
		why  condition.Condition
	}{
		"the only master of a site that is to have more leaves SQLite": {
			specInput: specInput{self: "init", state: grown(), hasDatastore: true},
			want:      func(t *testing.T, s k3s.Spec) { require.True(t, s.MigrateToEtcd && !s.ClusterInit) },
		},
		"the init master's first start founds the cluster and joins nobody": {
			specInput: specInput{self: "init", state: siteOfThree(""), serverURL: liveServerURL},
			want: func(t *testing.T, s k3s.Spec) {
				require.True(t, s.ClusterInit)
				require.Empty(t, s.ServerURL)
			},
		},
		"the init master leans on another server once its CA is committed": {
			specInput: specInput{self: "init", state: siteOfThree(testCAHash), serverURL: "https://10.1.0.2:6443"},
			want: func(t *testing.T, s k3s.Spec) {
				require.False(t, s.ClusterInit)
				require.Equal(t, "https://10.1.0.2:6443", s.ServerURL)
				require.Equal(t, testCAHash, s.CAHash)
			},
		},
		"the init master that lost its disk waits for a server like any other": {
			specInput: specInput{self: "init", state: siteOfThree(testCAHash)},
			why:       noServer,
		},
		"the only master that lost its disk founds no second cluster": {
			specInput: specInput{self: "init", state: single(testCAHash)},
			want: func(t *testing.T, s k3s.Spec) {
				require.False(t, s.ClusterInit)
				require.Equal(t, testCAHash, s.CAHash, "the driver then requires a datastore")
			},
		},
		"the only master goes on from its disk": {
			specInput: specInput{self: "init", state: single(testCAHash), hasDatastore: true},
			want:      func(t *testing.T, s k3s.Spec) { require.Empty(t, s.ServerURL) },
		},
		"the init master never founds again, also with nobody to join": {
			specInput: specInput{self: "init", state: siteOfThree(testCAHash), hasDatastore: true},
			want: func(t *testing.T, s k3s.Spec) {
				require.False(t, s.ClusterInit)
				require.Empty(t, s.ServerURL)
			},
		},
		"another master joins a server that lives": {
			specInput: specInput{self: "ha1", state: siteOfThree(testCAHash), serverURL: liveServerURL},
			want: func(t *testing.T, s k3s.Spec) {
				require.Equal(t, liveServerURL, s.ServerURL)
				require.False(t, s.ClusterInit)
				require.Equal(t, k3s.Server, s.Role)
				require.Equal(t, "ha1", s.NodeName)
				require.Equal(t, netip.MustParseAddr("10.1.0.2"), s.NodeIP)
			},
		},
		"another master waits for a server when its disk holds nothing of the cluster": {
			specInput: specInput{self: "ha1", state: siteOfThree(testCAHash)},
			why:       noServer,
		},
		"after a power failure of the whole site a master goes on from its disk": {
			specInput: specInput{self: "ha1", state: siteOfThree(testCAHash), hasDatastore: true},
			want:      func(t *testing.T, s k3s.Spec) { require.Empty(t, s.ServerURL) },
		},
		"a running master is not held up by the loss of all others": {
			specInput: specInput{self: "ha1", state: siteOfThree(testCAHash), running: true},
			want:      func(t *testing.T, s k3s.Spec) { require.Empty(t, s.ServerURL) },
		},
		"the only master has nobody to found with or to join": {
			specInput: specInput{self: "init", state: single(""), serverURL: liveServerURL},
			want: func(t *testing.T, s k3s.Spec) {
				require.False(t, s.ClusterInit)
				require.Empty(t, s.ServerURL)
			},
		},
		"a worker joins, and never holds the server token": {
			specInput: specInput{self: "worker", state: siteOfThree(testCAHash), serverURL: liveServerURL},
			want: func(t *testing.T, s k3s.Spec) {
				require.Equal(t, k3s.Agent, s.Role)
				require.Equal(t, liveServerURL, s.ServerURL)
				require.Empty(t, s.ServerToken)
				require.NotEmpty(t, s.AgentToken)
			},
		},
		"a worker waits for a master by name": {
			specInput: specInput{self: "worker", state: siteOfThree(testCAHash), running: true},
			why:       noServer,
		},
		"Kubernetes on the mesh uses its interface": {
			specInput: specInput{self: "init", state: siteOfThree("")},
			want:      func(t *testing.T, s k3s.Spec) { require.Equal(t, vpn.InterfaceName, s.FlannelInterface) },
		},
		"Kubernetes on the LAN chooses its own interface": {
			specInput: specInput{self: "init", state: siteOfThree(""), config: lan},
			want:      func(t *testing.T, s k3s.Spec) { require.Empty(t, s.FlannelInterface) },
		},
		"with an external datastore nobody founds": {
			specInput: specInput{self: "init", state: externalSite(""), config: external},
			want: func(t *testing.T, s k3s.Spec) {
				require.False(t, s.ClusterInit)
				require.Equal(t, "postgres://u:p@db/k3s", s.DatastoreEndpoint)
			},
		},
		"with an external datastore nobody joins": {
			specInput: specInput{self: "ha1", state: externalSite(testCAHash), config: external, serverURL: liveServerURL},
			want:      func(t *testing.T, s k3s.Spec) { require.Empty(t, s.ServerURL) },
		},
		"a master without the site's datastore in its configuration does not found its own": {
			specInput: specInput{self: "init", state: externalSite("")},
			why:       condition.DatastoreMismatch.New("difference", "ha.external_db is unset instead of postgres://db/k3s"),
		},
		"a master with a datastore that the site does not have does not use it": {
			specInput: specInput{self: "init", state: siteOfThree(""), config: external},
			why:       condition.DatastoreMismatch.New("difference", "ha.external_db is postgres://db/k3s instead of unset"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := c.specInput
			if s.config == nil {
				s.config = plain
			}
			s.nodeIP = s.state.Addresses[s.self]
			s.agentToken, s.serverToken = "agent", "server"
			spec, reason := s.spec()
			require.Equal(t, c.why, reason)
			if !c.why.IsZero() {
				return
			}
			require.NoError(t, spec.Validate())
			c.want(t, spec)
		})
	}
}

func TestK3sSpec_NamesMissingToken(t *testing.T) {
	s := specInput{
		self: "ha1", state: siteOfThree(testCAHash), config: controllertest.LoadConfig(t, "p2p:\n  network_token: x\n"), coordinator: "init",
		serverURL: liveServerURL,
	}
	_, reason := s.spec()
	require.Equal(t, condition.K3sTokenPending.New("token", "agent", "coordinator", "init"), reason)
	s.agentToken = "agent"
	_, reason = s.spec()
	require.Equal(t, condition.K3sTokenPending.New("token", "server", "coordinator", "init"), reason)
}

func TestK3sSpec_UsesArgumentsOfRole(t *testing.T) {
	c := controllertest.LoadConfig(t,
		"p2p:\n  network_token: x\nk3s: {args: [--disable=traefik]}\nk3s-agent: {args: [--node-label=a=b]}\n")
	s := specInput{self: "init", state: siteOfThree(testCAHash), config: c, agentToken: "a", serverToken: "s", serverURL: liveServerURL}
	spec, _ := s.spec()
	require.EqualValues(t, []string{"--disable=traefik"}, spec.Args)
	s.self = "worker"
	spec, _ = s.spec()
	require.EqualValues(t, []string{"--node-label=a=b"}, spec.Args)
}

func TestK3sSpec_ExcludesSiteNetworksFromProxy(t *testing.T) {
	state := siteOfThree(testCAHash)
	state.Policy.Range, state.Policy.Pods, state.Policy.Services = netip.MustParsePrefix("10.1.0.0/16"),
		netip.MustParsePrefix("10.44.0.0/16"), netip.MustParsePrefix("10.43.0.0/16")
	mesh := specInput{state: state, config: controllertest.LoadConfig(t, "p2p:\n  network_token: x\n")}
	require.Equal(t, []string{".svc", ".cluster.local", "10.1.0.0/16", "10.43.0.0/16", "10.44.0.0/16"},
		mesh.noProxy())
	lan := specInput{
		state:  state,
		config: controllertest.LoadConfig(t, "p2p:\n  network_token: x\n  vpn: {use: false}\n"),
		lans:   controllertest.Prefixes("192.168.7.0/24"),
	}
	require.Equal(t, []string{".svc", ".cluster.local", "10.43.0.0/16", "10.44.0.0/16", "192.168.7.0/24"},
		lan.noProxy())
}
