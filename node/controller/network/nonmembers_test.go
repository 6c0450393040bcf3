package network

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

type fakeMesh []p2p.Peer

func (c *fakeMesh) Peers() []p2p.Peer { return *c }

func (c *fakeMesh) Disconnect(id peer.ID) {
	var left fakeMesh
	for _, p := range *c {
		if p.ID != id {
			left = append(left, p)
		}
	}
	*c = left
}

func TestMembersStayWhenThereIsLittleRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := p2p.Peer{ID: "m", Status: identity.StatusMember}
		relay := p2p.Peer{ID: "r", IsBootstrap: true}
		newcomers := fakeMesh{{ID: "a"}, member, relay, {ID: "b"}}
		mesh, crowded := newcomers, false
		n := &NonMemberLimiter{Mesh: &mesh, IsOverloaded: func() bool { return crowded }, Log: slog.New(slog.DiscardHandler)}
		run := func() {
			_, err := n.Run(t.Context(), nil)
			require.NoError(t, err)
		}
		run()
		require.Equal(t, newcomers, mesh)
		crowded = true
		time.Sleep(capacityCheckInterval)
		run()
		require.Equal(t, fakeMesh{member, relay}, mesh)
		mesh = newcomers
		run()
		require.Equal(t, newcomers, mesh, "they have some seconds to be let in")
	})
}
