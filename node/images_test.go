package node

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

func TestImageProtocol_ServesOnlyMembers(t *testing.T) {
	t.Parallel()
	shared := testToken(t)
	seeder := newTestAgent(t, "seeder", loopbackConfig(shared, "", 1))
	seeder.start()
	member := newTestAgent(t, "member", workerConfig(shared, seeder.bootstrap()))
	seeder.waitUntil("running", func() bool { return seeder.phase().Phase == api.PhaseRunning })
	member.start()
	member.waitUntil("running", func() bool { return member.phase().Phase == api.PhaseRunning })

	const layer = "the owner's own programs"
	hex := fmt.Sprintf("%x", sha256.Sum256([]byte(layer)))
	blobs := filepath.Join(seeder.path("images"), "blobs/sha256")
	require.NoError(t, os.MkdirAll(blobs, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(blobs, hex), []byte(layer), 0o600))
	gets := func(h *p2p.Host) string {
		require.True(t, h.IsConnected(seeder.host.ID()))
		s, err := h.Open(t.Context(), seeder.host.ID(), imageshare.Protocol)
		if err != nil {
			return ""
		}
		defer s.Close()
		_ = s.SetDeadline(time.Now().Add(waitFor)) // a stream that is refused fails at any step
		_ = wire.WriteMessage(s, map[string]string{"blob": "sha256:" + hex})
		answer, _ := io.ReadAll(s)
		return string(answer)
	}
	require.Contains(t, gets(member.host), layer)

	visitor := func(network token.Network) *p2p.Host {
		key, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:visitor"})
		require.NoError(t, err)
		h, err := p2p.NewHost(p2p.HostConfig{
			Identity: key, Network: network, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
			MembershipStatus: func(peer.ID) identity.MembershipStatus { return identity.StatusMember },
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, h.Close()) })
		return h
	}
	joining, user := visitor(seeder.tokens.Networks().Current), visitor(token.Network{})
	root := seeder.client()
	defer root.Close()
	admin := api.UserRequest{ID: user.ID().String(), Name: "anna", Role: roles.LevelAdmin}
	seeder.waitUntil("the user is added", func() bool {
		return seeder.host.MembershipStatus(user.ID()) == identity.StatusUser || do(root, api.AddUser, admin) == nil
	})
	for name, h := range map[string]*p2p.Host{"a newcomer with the token": joining, "an admin": user} {
		seeder.waitUntil(name+" is admitted", func() bool {
			return h.Connect(t.Context(), peer.AddrInfo{ID: seeder.host.ID(), Addrs: seeder.host.Addrs()}) == nil
		})
		require.Empty(t, gets(h), name)
	}
}
