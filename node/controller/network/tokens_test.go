package network

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/p2p/token"
)

func generateToken(t testing.TB) token.Token {
	tok, err := token.Generate(token.Options{
		Name: "attic", Bootstrap: []string{"/ip4/192.0.2.1/udp/4847/quic-v1"},
	})
	require.NoError(t, err)
	return tok
}

func TestTokens_RotationKeepsRecentTokens(t *testing.T) {
	first := generateToken(t)
	set := Tokens{Version: 1, Current: first.Encode()}
	for range 7 {
		next, err := set.Next()
		require.NoError(t, err)
		require.Equal(t, set.Epoch+1, next.Epoch)
		require.Equal(t, set.Current, next.Previous[0])
		require.NotEqual(t, set.Current, next.Current)
		renewed, err := token.Parse(next.Current)
		require.NoError(t, err)
		require.Equal(t, "attic", renewed.Name())
		require.Equal(t, first.Network("").Bootstrap(), renewed.Network("").Bootstrap())
		raw, err := next.Encode()
		require.NoError(t, err)
		read, err := ParseTokens(raw)
		require.NoError(t, err)
		require.Equal(t, next, read)
		set = next
	}
	require.Len(t, set.Previous, token.MaxPreviousNetworks)
	require.False(t, set.contains(first), "of seven rotations ago")
	for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
		require.NotContains(t, fmt.Sprintf(format, set), "muster1-")
	}
}

func TestTokenStore_RotatedTokenSurvivesReset(t *testing.T) {
	state, oem, configured := t.TempDir(), t.TempDir(), generateToken(t)
	files := []string{filepath.Join(state, TokenFile), filepath.Join(oem, "muster", TokenFile)}
	k, warnings := OpenTokenStore(configured, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, configured.Encode(), k.Tokens().Current)
	next, err := k.Tokens().Next()
	require.NoError(t, err)
	require.NoError(t, k.Save(next))
	for _, path := range files {
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	}
	require.NoError(t, os.Remove(files[0])) // a reset keeps the OEM partition
	k, warnings = OpenTokenStore(configured, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, next, k.Tokens())
	require.True(t, k.Networks().Previous[0].Equal(configured.Network("id")))

	// It survives any number of rotations.
	for range 2 * token.MaxPreviousNetworks {
		next, err = k.Tokens().Next()
		require.NoError(t, err)
		require.NoError(t, k.Save(next))
	}
	require.False(t, next.contains(configured))
	require.NoError(t, os.Remove(files[0]))
	k, warnings = OpenTokenStore(configured, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, next, k.Tokens())

	// The user has put the new token into the configuration meanwhile.
	present, err := token.Parse(next.Current)
	require.NoError(t, err)
	k, warnings = OpenTokenStore(present, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, next, k.Tokens())

	// With another site's token configured, the file is ignored, even if this node saves to it before leaving the old
	// site.
	other := generateToken(t)
	k, warnings = OpenTokenStore(other, "id", files[1])
	conditiontest.MatchAll(t, condition.TypeConfigInvalid.Warning("another site", "path", files[1]).List(), warnings)
	require.Equal(t, other.Encode(), k.Tokens().Current)
	require.NoError(t, k.Save(next))
	k, warnings = OpenTokenStore(other, "id", files[1])
	conditiontest.MatchAll(t, condition.TypeConfigInvalid.Warning("another site", "path", files[1]).List(), warnings)
	require.Equal(t, other.Encode(), k.Tokens().Current)
	require.NoError(t, os.WriteFile(files[1], []byte("{"), 0o600))
	k, warnings = OpenTokenStore(configured, "id", files...)
	conditiontest.MatchAll(t, condition.List{condition.TypeConfigInvalid.Warning("cannot be read")}, warnings)
	require.Equal(t, configured.Encode(), k.Tokens().Current)
}

func TestTokenStore_UsesStateDirectoryWithoutOEMPartition(t *testing.T) {
	state, configured := t.TempDir(), generateToken(t)
	k, _ := OpenTokenStore(configured, "", filepath.Join(state, TokenFile),
		filepath.Join(state, "no-oem", "muster", TokenFile))
	next, err := k.Tokens().Next()
	require.NoError(t, err)
	require.NoError(t, k.Save(next))
	require.NoDirExists(t, filepath.Join(state, "no-oem"))
	k, _ = OpenTokenStore(configured, "", filepath.Join(state, TokenFile))
	require.Equal(t, next, k.Tokens())
}

func FuzzParseTokens(f *testing.F) {
	set := Tokens{Version: 1, Current: generateToken(f).Encode()}
	next, err := set.Next()
	require.NoError(f, err)
	raw, err := next.Encode()
	require.NoError(f, err)
	f.Add(raw)
	f.Add([]byte(`{"version":1,"current":"muster1-aaaa"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := ParseTokens(b)
		if err != nil {
			require.False(t, strings.Contains(err.Error(), "muster1-") && len(err.Error()) > 200)
			return
		}
		again, err := got.Encode()
		require.NoError(t, err)
		read, err := ParseTokens(again)
		require.NoError(t, err)
		require.Equal(t, got.Current, read.Current)
		_, err = got.Networks("x")
		require.NoError(t, err)
	})
}
