package discovery

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file addresses.json", bookFile{})
	self := peerHint{rank: 1, AddrInfo: peer.AddrInfo{
		ID: identitytest.PeerID(t, 1), Addrs: []multiaddr.Multiaddr{multiaddr.StringCast("/ip4/192.0.2.1/tcp/4847")},
	}}
	b.Frozen("protocol "+string(exchangeProtocol), encodeExchange([]peerHint{self}))

	// The first token of p2p/token/testdata/token-vectors.json.
	sample, err := token.Parse("muster1-aeaacaqdaqcqmbyibefawdanbyhraeiscmkbkfqxdamrugy4dupb6aaajxmfunq")
	require.NoError(t, err)
	n := sample.Network("")
	found, err := openRendezvous(n, b.Load("protocol "+string(rendezvousProtocol), sealRendezvous(n, self)))
	require.NoError(t, err)
	require.Equal(t, self, found)

	codec, sent := newMDNSCodec(n), announcement{id: self.ID, port: 4847, rank: 1, crowded: true}
	packet, err := codec.encode(sent)
	require.NoError(t, err)
	_, received, err := codec.decode(b.Load("mDNS announcement", packet))
	require.NoError(t, err)
	require.Equal(t, sent, received)
}
