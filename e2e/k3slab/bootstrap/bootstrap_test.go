package bootstrap

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReconcile_RewritesOutdatedAndRejectsNewerFiles(t *testing.T) {
	const ca, key = "tls/server-ca.crt", "tls/client-ca.key"
	saved := time.Now().Add(-time.Hour).Truncate(time.Second)
	stored := Data{}
	for _, name := range Files {
		stored[name] = File{Timestamp: saved, Content: []byte(name)}
	}
	for name, c := range map[string]struct {
		change            func(dir string) error
		rewrites, isFatal bool
	}{
		"unchanged": {change: func(string) error { return nil }},
		"missing file": {
			change: func(dir string) error { return os.Remove(filepath.Join(dir, PasswdFile)) }, rewrites: true,
		},
		"missing directory": {
			change: func(dir string) error { return os.RemoveAll(filepath.Join(dir, "tls/etcd")) }, rewrites: true,
		},
		"empty file with the stored time": {change: Data{ca: {Timestamp: saved}}.Write, rewrites: true},
		"empty file that is newer":        {change: Data{ca: {Timestamp: time.Now()}}.Write, isFatal: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, stored.Write(dir))
			// An unchanged file with a later time shows whether everything is rewritten.
			require.NoError(t, os.Chtimes(filepath.Join(dir, key), time.Now(), time.Now()))
			require.NoError(t, c.change(dir))

			err := stored.Reconcile(dir)
			if c.isFatal {
				require.ErrorContains(t, err, "server-ca.crt newer than datastore")
				return
			}
			require.NoError(t, err)
			onDisk, err := Read(dir)
			require.NoError(t, err)
			for _, name := range Files {
				require.Equal(t, stored[name].Content, onDisk[name].Content)
			}
			require.Equal(t, c.rewrites, onDisk[key].Timestamp.Equal(saved))
		})
	}
}
