package network

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/vpn"
)

func TestDropDuplicateKeys_DropsOnlyClaimant(t *testing.T) {
	key := func(n byte) wgtypes.Key { return wgtypes.Key{n} }
	node := func(id string, address string, k wgtypes.Key) vpn.Peer {
		return vpn.Peer{ID: id, PublicKey: k, Address: netip.MustParseAddr(address)}
	}
	self := key(1)
	a, b := node("a", "10.1.0.2", key(2)), node("b", "10.1.0.3", key(3))
	for _, test := range []struct {
		name          string
		peers, before []vpn.Peer
		kept          []vpn.Peer
		claims        condition.List
	}{
		{name: "everybody has a key", peers: []vpn.Peer{a, b}, kept: []vpn.Peer{a, b}},
		{
			name: "this node's key", peers: []vpn.Peer{a, node("b", "10.1.0.3", self)}, kept: []vpn.Peer{a},
			claims: condition.WireGuardKeyConflict.New("claimant", "b", "owner", "self").List(),
		},
		{
			name: "the later one is not believed", peers: []vpn.Peer{node("c", "10.1.0.4", key(2)), b, a},
			kept:   []vpn.Peer{b, a},
			claims: condition.WireGuardKeyConflict.New("claimant", "c", "owner", "a").List(),
		},
		{
			name: "unless it had the key before", peers: []vpn.Peer{node("a", "10.1.0.2", key(3)), b},
			before: []vpn.Peer{a, b}, kept: []vpn.Peer{b},
			claims: condition.WireGuardKeyConflict.New("claimant", "a", "owner", "b").List(),
		},
		{
			name: "a key may change", peers: []vpn.Peer{node("a", "10.1.0.2", key(9)), b}, before: []vpn.Peer{a, b},
			kept: []vpn.Peer{node("a", "10.1.0.2", key(9)), b},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			kept, claims := dropDuplicateKeys(test.peers, test.before, node("self", "10.1.0.1", self))
			require.Equal(t, test.kept, kept)
			require.Equal(t, test.claims, claims)
		})
	}
}
