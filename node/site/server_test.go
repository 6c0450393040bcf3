package site

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

func TestLiveServer_PicksServingMaster(t *testing.T) {
	ca := strings.Repeat("ab", 32)
	serves := Facts{
		VPN:        VPNFacts{Underlay: netip.MustParseAddr("192.0.2.7")},
		Kubernetes: KubernetesFacts{Serving: true, CAHash: ca},
	}
	silent := Facts{Kubernetes: KubernetesFacts{CAHash: ca}}
	other := Facts{Kubernetes: KubernetesFacts{Serving: true, CAHash: strings.Repeat("cd", 32)}}
	for name, c := range map[string]struct {
		facts map[roles.NodeID]Facts
		self  roles.NodeID
		ca    string
		lan   bool
		want  string
	}{
		"the init master first": {
			facts: map[roles.NodeID]Facts{"ha1": serves, "init": serves}, self: "ha2", ca: ca,
			want: "https://10.1.0.1:6443",
		},
		"then the lowest ID": {
			facts: map[roles.NodeID]Facts{"ha1": serves, "ha2": serves, "init": silent}, self: "worker", ca: ca,
			want: "https://10.1.0.2:6443",
		},
		"never oneself":             {facts: map[roles.NodeID]Facts{"init": serves}, self: "init", ca: ca},
		"nobody who is not seen":    {self: "ha1", ca: ca},
		"nobody who does not serve": {facts: map[roles.NodeID]Facts{"init": silent}, self: "ha1", ca: ca},
		"nobody of another cluster": {facts: map[roles.NodeID]Facts{"init": other}, self: "ha1", ca: ca},
		"nobody before the CA is committed": {
			facts: map[roles.NodeID]Facts{"init": {Kubernetes: KubernetesFacts{Serving: true}}}, self: "ha1",
		},
		"no worker": {facts: map[roles.NodeID]Facts{"worker": serves}, self: "ha1", ca: ca},
		"on the LAN by the address there": {
			facts: map[roles.NodeID]Facts{"init": serves}, self: "ha1", ca: ca, lan: true,
			want: "https://192.0.2.7:6443",
		},
		"on the LAN nobody who has no address yet": {
			facts: map[roles.NodeID]Facts{"init": {Kubernetes: serves.Kubernetes}}, self: "ha1", ca: ca, lan: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			nodes := nodeTable{byID: map[roles.NodeID]*nodeState{}}
			s := &Snapshot{Self: c.self, OnMesh: !c.lan, nodes: nodes, State: roles.State{
				Members: []roles.Member{{ID: "init"}, {ID: "ha1"}, {ID: "ha2"}, {ID: "worker"}},
				Roles: map[roles.NodeID]roles.Role{
					"init": roles.MasterInit, "ha1": roles.MasterHA, "ha2": roles.MasterHA, "worker": roles.Worker,
				},
				Addresses: map[roles.NodeID]netip.Addr{},
				Epoch:     &roles.Epoch{N: 1, Init: "init", CAHash: c.ca},
			}}
			for i, id := range []roles.NodeID{"init", "ha1", "ha2", "worker"} {
				s.State.Addresses[id] = netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 1)})
			}
			for id, f := range c.facts {
				s.nodes.byID[id] = &nodeState{facts: f, hasFacts: true, health: roles.Health{Alive: true}}
			}
			require.Equal(t, c.want, s.LiveServer())
		})
	}
}
