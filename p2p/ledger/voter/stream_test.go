package voter

import (
	"bufio"
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/wire"
)

func FuzzReadHello(f *testing.F) {
	var b bytes.Buffer
	require.NoError(f, wire.WriteMessage(&b, hello{Version: 1, Server: "12D3Koo", LastIndex: 7}))
	f.Add(b.Bytes())
	f.Add([]byte{0xff, 0xff, 0xff, 0x7f, '{'})
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := readHello(bufio.NewReader(bytes.NewReader(data)))
		if err != nil {
			require.Zero(t, h)
			return
		}
		require.Equal(t, 1, h.Version)
	})
}
