package p2p

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	greeting := hello{Version: admissionVersion, Role: roleDialer, Epoch: 2, Nonce: [nonceSize]byte{3}}.encode()
	session := transcript{
		Dialer: "dialer", Listener: "listener", DialerHello: greeting, ListenerHello: []byte{4}, Binding: []byte{5},
	}
	var frames bytes.Buffer
	require.NoError(t, writeFrame(&frames, greeting, session.encodeProof(&[32]byte{6}, roleDialer)))
	b.Frozen("protocol "+string(tlsProtocol), frames.Bytes())
	info := infoMessage{PeerInfo: PeerInfo{Site: "site", Generation: 1}, Instance: 2, Sequence: 3}
	b.Frozen("protocol "+string(infoProtocol), info.encode())
}
