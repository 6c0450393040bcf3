package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestPathTo_ReflectsHandshakeAndConnection(t *testing.T) {
	for _, c := range []struct {
		alive, connected, reached, mesh bool
		want                            api.Path
	}{
		{alive: true, connected: true, reached: true, mesh: true, want: api.PathDirect},
		{alive: true, reached: true, mesh: true, want: api.PathDirect}, // the data plane outlives a connection of the control plane
		{alive: true, connected: true, mesh: true, want: api.PathNone}, // no handshake yet
		{alive: true, connected: true, want: api.PathLAN},
		{alive: true, connected: true, reached: true, want: api.PathLAN}, // vpn.use: false
		{alive: true, want: api.PathNone},
		{connected: true, reached: true, mesh: true, want: api.PathNone}, // dead
	} {
		require.Equal(t, c.want, pathTo(c.alive, c.connected, c.reached, c.mesh), "%+v", c)
	}
}
