package network

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/token"
)

func generated(t testing.TB) token.Token {
	made, err := token.Generate(token.Options{
		Name: "attic", Bootstrap: []string{"/ip4/192.0.2.1/udp/4847/quic-v1"},
	})
	require.NoError(t, err)
	return made
}

func TestATokenIsReplacedByOneThatRemembersTheLastFew(t *testing.T) {
	first := generated(t)
	set := Tokens{Version: 1, Present: first.Encode()}
	for range 7 {
		next, err := set.Next()
		require.NoError(t, err)
		require.Equal(t, set.Epoch+1, next.Epoch)
		require.Equal(t, set.Present, next.Former[0])
		require.NotEqual(t, set.Present, next.Present)
		renewed, err := token.Parse(next.Present)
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
	require.Len(t, set.Former, token.MaxPreviousNetworks)
	require.False(t, set.knows(first), "of seven rotations ago")
	for _, format := range []string{"%v", "%+v", "%#v", "%s"} {
		require.NotContains(t, fmt.Sprintf(format, set), "muster1-")
	}
}

func TestS20TheTokenThatReplacedTheConfiguredOneSurvivesAReset(t *testing.T) {
	state, oem, configured := t.TempDir(), t.TempDir(), generated(t)
	files := []string{filepath.Join(state, TokenFile), filepath.Join(oem, "muster", TokenFile)}
	k, warnings := OpenTokens(configured, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, configured.Encode(), k.Now().Present)
	next, err := k.Now().Next()
	require.NoError(t, err)
	require.NoError(t, k.Keep(next))
	for _, path := range files {
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	}
	require.NoError(t, os.Remove(files[0])) // a reset keeps the OEM partition
	k, warnings = OpenTokens(configured, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, next, k.Now())
	require.True(t, k.Networks().Previous[0].Equal(configured.Network("id")))

	// However often it was replaced since.
	for range 2 * token.MaxPreviousNetworks {
		next, err = k.Now().Next()
		require.NoError(t, err)
		require.NoError(t, k.Keep(next))
	}
	require.False(t, next.knows(configured))
	require.NoError(t, os.Remove(files[0]))
	k, warnings = OpenTokens(configured, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, next, k.Now())

	// The operator has written the new token into the configuration meanwhile.
	present, err := token.Parse(next.Present)
	require.NoError(t, err)
	k, warnings = OpenTokens(present, "id", files...)
	require.Empty(t, warnings)
	require.Equal(t, next, k.Now())

	// Or another site's; then what was kept is of no use, and stays so while this node has yet to leave the old site.
	other := generated(t)
	k, warnings = OpenTokens(other, "id", files[1])
	require.Len(t, warnings, 1)
	require.Equal(t, other.Encode(), k.Now().Present)
	require.NoError(t, k.Keep(next))
	k, warnings = OpenTokens(other, "id", files[1])
	require.Len(t, warnings, 1)
	require.Equal(t, other.Encode(), k.Now().Present)
	require.NoError(t, os.WriteFile(files[1], []byte("{"), 0o600))
	k, warnings = OpenTokens(configured, "id", files...)
	require.Len(t, warnings, 1)
	require.Equal(t, configured.Encode(), k.Now().Present)
}

func TestAMachineWithoutOEMPartitionKeepsTheTokenInItsState(t *testing.T) {
	state, configured := t.TempDir(), generated(t)
	k, _ := OpenTokens(configured, "", filepath.Join(state, TokenFile),
		filepath.Join(state, "no-oem", "muster", TokenFile))
	next, err := k.Now().Next()
	require.NoError(t, err)
	require.NoError(t, k.Keep(next))
	require.NoDirExists(t, filepath.Join(state, "no-oem"))
	k, _ = OpenTokens(configured, "", filepath.Join(state, TokenFile))
	require.Equal(t, next, k.Now())
}

func FuzzParseTokens(f *testing.F) {
	set := Tokens{Version: 1, Present: generated(f).Encode()}
	next, err := set.Next()
	require.NoError(f, err)
	raw, err := next.Encode()
	require.NoError(f, err)
	f.Add(raw)
	f.Add([]byte(`{"version":1,"present":"muster1-aaaa"}`))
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
		require.Equal(t, got.Present, read.Present)
		_, err = got.Networks("x")
		require.NoError(t, err)
	})
}
