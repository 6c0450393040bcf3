package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/token"
)

func TestTokenFiles_OmitOEMPathWithoutPartition(t *testing.T) {
	opts := Options{StateDir: "/state"}
	require.Equal(t, []string{"/state/token.json"}, tokenFiles(opts))
	opts.OEMDir = "/oem"
	require.Equal(t, []string{"/state/token.json", "/oem/muster/token.json"}, tokenFiles(opts))
}

func TestCurrentToken_ReturnsRotatedToken(t *testing.T) {
	opts := Options{StateDir: t.TempDir()}
	first, err := token.Generate(token.Options{})
	require.NoError(t, err)
	present, err := CurrentToken(opts, first.Encode())
	require.NoError(t, err)
	require.Equal(t, first.Encode(), present)

	store, _ := network.OpenTokenStore(first, "", tokenFiles(opts)...)
	next, err := store.Tokens().Next()
	require.NoError(t, err)
	require.NoError(t, store.Save(next))
	present, err = CurrentToken(opts, first.Encode())
	require.NoError(t, err)
	require.Equal(t, next.Current, present)

	_, err = CurrentToken(opts, "muster1-x")
	require.Error(t, err)
}
