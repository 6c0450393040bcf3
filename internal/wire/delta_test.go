package wire

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestDeltaCodec_RoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seed := rapid.SliceOfN(rapid.Byte(), 0, 300).Draw(t, "seed")
		packets := rapid.SliceOf(rapid.Custom(func(t *rapid.T) []byte {
			if rapid.Bool().Draw(t, "large") {
				return bytes.Repeat([]byte{7}, rapid.IntRange(0, 3*maxDeltaPacket).Draw(t, "size"))
			}
			p := bytes.Clone(seed)
			for range rapid.IntRange(0, 5).Draw(t, "changes") {
				if len(p) > 0 {
					p[rapid.IntRange(0, len(p)-1).Draw(t, "at")]++
				}
			}
			return p[:rapid.IntRange(0, len(p)).Draw(t, "length")]
		})).Draw(t, "packets")
		var wire []byte
		var out, in DeltaCodec
		for _, p := range packets {
			wire = out.Encode(wire, p)
		}
		r := bufio.NewReader(bytes.NewReader(wire))
		for _, want := range packets {
			got, err := in.Decode(r, 4*maxDeltaPacket)
			require.NoError(t, err)
			require.True(t, bytes.Equal(want, got))
		}
		_, err := in.Decode(r, 4*maxDeltaPacket)
		require.ErrorIs(t, err, io.EOF)
	})
}

func TestDeltaCodec_CompressesSimilarPackets(t *testing.T) {
	names := strings.Repeat("12D3KooWPjceQrSwdWXPyLLeABRXmuqt69Rg3sBYbU1Nft9HyQ6X", 3)
	ping := func(sum, count string) []byte { return []byte("\x0c" + sum + names[:70] + count + names[70:]) }
	var c DeltaCodec
	first := c.Encode(nil, ping("abcd", "0001"))
	require.Greater(t, len(first), len(names))
	c.Encode(nil, []byte("an answer to somebody else's ping"))
	require.LessOrEqual(t, len(c.Encode(nil, ping("efgh", "0002"))), 16)
}

func TestDeltaCodec_RejectsInvalidEncoding(t *testing.T) {
	for name, wire := range map[string]string{
		"too long":               "ffff7f",
		"too far back":           "0105",
		"same as nothing":        "0400" + "0400",
		"beyond the end":         "0400" + "0005" + "0000000000",
		"nothing at all":         "0400" + "0000",
		"cut in the size":        "80",
		"cut in the middle":      "0400" + "0004" + "00",
		"base that was not sent": "0401" + "0400",
		"overflow":               "0400" + "ffffffffffffffffff01" + "01",
	} {
		t.Run(name, func(t *testing.T) {
			b, err := hex.DecodeString(wire)
			require.NoError(t, err)
			_, err = new(DeltaCodec).Decode(bufio.NewReader(bytes.NewReader(b)), 16<<10)
			require.Error(t, err)
			require.NotErrorIs(t, err, io.EOF)
		})
	}
}

func FuzzPacketCoding(f *testing.F) {
	var c DeltaCodec
	f.Add(c.Encode(c.Encode(nil, []byte("a packet of gossip")), []byte("a packet 0f gossip")))
	f.Fuzz(func(t *testing.T, raw []byte) {
		r := bufio.NewReader(bytes.NewReader(raw))
		var in, out, again DeltaCodec
		for {
			packet, err := in.Decode(r, 2*maxDeltaPacket)
			if err != nil {
				return
			}
			got, err := again.Decode(bufio.NewReader(bytes.NewReader(out.Encode(nil, packet))), 2*maxDeltaPacket)
			require.NoError(t, err)
			require.True(t, bytes.Equal(packet, got))
		}
	})
}
