package membership

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/internal/wire"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	var codec wire.DeltaCodec
	b.Frozen("protocol /muster/gossip/1", codec.Encode(codec.Encode(nil, []byte("ping 1")), []byte("ping 2")))
	b.Frozen("protocol /muster/gossip-compare/1", encodeDigest("sender", map[peer.ID]uint64{"author": 2}))
	request := forwardRequest{wantAck: true, to: "node", packet: []byte("ping")}
	b.Frozen("protocol /muster/gossip-pass/1", request.encode())
}
