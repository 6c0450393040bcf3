package ledger

import (
	"encoding/json"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/repair/repairtest"
)

// With any corruption in a voter's directory, Open neither crashes nor loses an entry.
func TestOpen_NeverCrashesOnCorruptVoterDirectory(t *testing.T) {
	repairtest.SkipSyncs(t)
	s := newSite(t, 1, 1).found()
	n := s.coordinator()
	for i := range 20 {
		_, err := n.Propose(testContext(t), dnsTxn(string(rune('a'+i)), "192.0.2.1", 0))
		require.NoError(t, err)
	}
	want := n.List("")
	n.stop()
	original := repairtest.Capture(t, n.dir)
	var files []string
	for path, b := range original {
		if len(b) > 0 {
			files = append(files, path)
		}
	}
	slices.Sort(files)
	rand := rand.New(rand.NewPCG(2, 0))
	for range 40 {
		original.Restore(t, n.dir)
		path := files[rand.IntN(len(files))]
		b := append([]byte(nil), original[path]...)
		if rand.IntN(2) == 0 {
			b = b[:rand.IntN(len(b))]
		} else {
			at := rand.IntN(min(len(b), 16<<10))
			for i := at; i < min(at+1+rand.IntN(64), len(b)); i++ {
				b[i] ^= byte(1 + rand.IntN(255))
			}
		}
		require.NoError(t, os.WriteFile(filepath.Join(n.dir, path), b, 0o600))
		l, err := Open(n.config())
		require.NoError(t, err, "%s, %d of %d bytes", path, len(b), len(original[path]))
		require.Equal(t, want, l.List(""))
		time.Sleep(20 * time.Millisecond) // let Raft read its log
		require.NoError(t, l.Close())
	}
}

// A corrupt ledger.json that still parses must not crash the agent later.
func FuzzMeta(f *testing.F) {
	genesis := testGenesis()
	description, err := json.Marshal(meta{
		Version: metaVersion, Site: Site{ID: genesis.Site}, Self: genesis.Proposer, Genesis: &genesis,
	})
	require.NoError(f, err)
	f.Add(description)
	f.Fuzz(func(t *testing.T, text []byte) {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, metaFile), text, 0o600))
		if m, err := readMeta(dir); err == nil {
			require.NoError(t, writeMeta(dir, m))
		}
	})
}
