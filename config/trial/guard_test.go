package trial

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/host"
)

// loadWords loads a file in which the words that start with "relay" are the relays, and "!" is invalid.
func loadWords(file string, overlay map[string][]byte) (*config.Config, error) {
	text, err := os.ReadFile(file)
	if overlay != nil {
		text = overlay[file]
	}
	var c config.Config
	for word := range strings.FieldsSeq(string(text)) {
		if word == "!" {
			return nil, errors.New("invalid")
		}
		if strings.HasPrefix(word, "relay") {
			c.P2P.Relays = append(c.P2P.Relays, word)
		}
	}
	return &c, err
}

func TestGuard_RestoresDamageButNotEdits(t *testing.T) {
	const original = "relay2\nmasters 2\n"
	for name, c := range map[string]struct {
		text                            string
		keepsTime, isRevision, isDamage bool
	}{
		"emptied":                 {text: "", isDamage: true},
		"cut within a line":       {text: "relay2\nmas", isDamage: true},
		"changed without a write": {text: "relay2\nmasters 3\n", keepsTime: true, isDamage: true},
		"invalid":                 {text: original + "!", isDamage: true},
		"relays lost":             {text: "masters 2\n", isDamage: true},
		"bit flipped in a relay":  {text: "relay3\nmasters 2\n", isDamage: true},
		"value edited":            {text: "relay2\nmasters 3\n"},
		"last line deleted":       {text: "relay2\n"},
		"relay replaced":          {text: "relay-new\nmasters 2\n"},
		"left to its trial":       {text: "!", isRevision: true},
	} {
		t.Run(name, func(t *testing.T) {
			g := Guard{Dir: t.TempDir(), StateDir: t.TempDir(), Store: New(t.TempDir(), t.TempDir(), host.Uptime)}
			file, installed := filepath.Join(g.Dir, "90_custom.yaml"), time.Unix(1e9, 0)
			g.Load = func(_ context.Context, overlay map[string][]byte) (*config.Config, error) {
				return loadWords(file, overlay)
			}
			require.NoError(t, os.WriteFile(file, []byte(original), 0o600))
			require.NoError(t, os.Chtimes(file, installed, installed))
			require.NoError(t, g.Keep(t.Context()))

			if c.isRevision {
				require.NoError(t, g.Store.Begin(file, []byte(c.text), nil, Version{Revision: "2"}, Options{}))
			}
			require.NoError(t, os.WriteFile(file, []byte(c.text), 0o600))
			if c.keepsTime {
				require.NoError(t, os.Chtimes(file, installed, installed))
			}
			require.NoError(t, g.Keep(t.Context()), "the agent is still running")
			require.NoError(t, g.Restore(t.Context()))

			want := c.text
			if c.isDamage {
				want = original
			}
			got, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, want, string(got))
		})
	}
}

func TestGuard_RestoresDeletedButNotRenamedFile(t *testing.T) {
	g := Guard{Dir: t.TempDir(), StateDir: t.TempDir(), Store: New(t.TempDir(), t.TempDir(), host.Uptime)}
	file := filepath.Join(g.Dir, "95_userdata", "userdata.yaml")
	require.NoError(t, os.Mkdir(filepath.Dir(file), 0o700))
	require.NoError(t, os.WriteFile(file, []byte("masters 2"), 0o600))
	require.NoError(t, g.Keep(t.Context()))
	require.NoError(t, os.RemoveAll(filepath.Dir(file)))
	require.NoError(t, g.Restore(t.Context()))

	require.NoError(t, os.Rename(file, file+".yaml"))
	require.NoError(t, g.Restore(t.Context()))
	require.NoFileExists(t, file)
}
