package relay

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
)

func TestDenyFile_IsFollowedButNeverEmptiedByMistake(t *testing.T) {
	bob, carol := identitytest.PeerID(t, 1), identitytest.PeerID(t, 2)
	path, both := filepath.Join(t.TempDir(), "deny.txt"), []peer.ID{bob, carol}
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(slog.New(slog.DiscardHandler))
		defer s.Close()
		write := func(text string) { require.NoError(t, os.WriteFile(path, []byte(text), 0o600)) }
		denied := func() []peer.ID {
			time.Sleep(3 * denyFileInterval)
			synctest.Wait()
			return s.deniedAmong(slices.Clone(both))
		}
		require.ErrorIs(t, s.WatchDenyFile(path), os.ErrNotExist)
		write("# Former users\nbob\n")
		require.ErrorContains(t, s.WatchDenyFile(path), "line 2")
		write(bob.String())
		require.NoError(t, s.WatchDenyFile(path))
		require.Equal(t, both[:1], denied())

		complete := "\ufeff# Former users\r\n" + bob.String() + "\r\n\r\n  " + carol.String() + " # carol\r\n"
		write(complete)
		require.Equal(t, both, denied())
		for _, broken := range []string{"", bob.String() + "\n<<<<<<< HEAD\n", bob.String()[:20]} {
			write(broken)
			require.Equal(t, both, denied(), broken)
		}
		require.NoError(t, os.Remove(path))
		require.Equal(t, both, denied())

		write("# Former users\n") // the start of a file that is being written
		time.Sleep(denyFileInterval)
		synctest.Wait()
		require.Equal(t, both, s.deniedAmong(slices.Clone(both)))
		require.Empty(t, denied())
	})
}

func FuzzParseDenyList(f *testing.F) {
	f.Add("# comment\n" + identitytest.PeerID(f, 1).String() + " # bob\n")
	f.Fuzz(func(t *testing.T, text string) {
		keys, _ := ParseDenyList(text)
		for _, key := range keys {
			require.Contains(t, text, key.String())
		}
	})
}
