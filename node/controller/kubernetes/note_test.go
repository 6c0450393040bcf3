package kubernetes

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
)

func TestADamagedEpochNoteIsNotTakenForNone(t *testing.T) {
	path := filepath.Join(t.TempDir(), NoteFile)
	require.NoError(t, os.WriteFile(path, []byte("{"), 0o600))
	_, err := ReadNote(path)
	require.Error(t, err)
	require.Error(t, KeepNote(path, Note{Epoch: 2}))
}

func TestKubernetesDataStaysThatOfTheSiteWhichHasEnded(t *testing.T) {
	d := &Data{StateDir: t.TempDir(), Distro: &madeUpK3s{}}
	require.NoError(t, d.Disown(t.Context(), "former"))
	require.NoFileExists(t, d.note(), "K3s never ran here")
	require.NoError(t, KeepNote(d.note(), Note{Epoch: 1}))
	require.NoError(t, d.Disown(t.Context(), "former"))
	noted, err := ReadNote(d.note())
	require.NoError(t, err)
	require.Equal(t, Note{Epoch: 1, Site: "former"}, noted)
}

// What a disk gives back need not be what was written.
func FuzzNotes(f *testing.F) {
	f.Add([]byte(`{"epoch":2,"tenure":1,"generation":3,"server":true,"address":"10.1.0.2"}`))
	f.Add([]byte(`{"of":{"epoch":2,"server":true},"members":[{"id":"a"},{"id":"b"}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		path := filepath.Join(t.TempDir(), "note")
		require.NoError(t, os.WriteFile(path, text, 0o600))
		note, err := ReadNote(path)
		require.LessOrEqual(t, len(readEtcd(path, note).Members), site.MaxEtcdFacts)
		if err != nil {
			require.Zero(t, note)
			return
		}
		require.NoError(t, KeepNote(path, note))
	})
}
