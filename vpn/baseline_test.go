package vpn

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	frames := [][]byte{
		encodeFrame(framePacket, []byte("packet")), encodeFrame(frameRound, nil), encodeFrame(frameReset, nil),
	}
	b.Frozen("protocol /muster/packets/1", bytes.Join(frames, nil))
	keys, err := newProbeKeys(wgtypes.Key{1}, wgtypes.Key{0, 2}.PublicKey())
	require.NoError(t, err)
	b.Frozen("path probe", keys.encode(probe{kind: 2, tx: 3, observed: netip.MustParseAddrPort("192.0.2.1:51820")}))
}
