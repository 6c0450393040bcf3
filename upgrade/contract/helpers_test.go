package contract

import (
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// file is one entry of a cpio archive.
type file struct{ name, body string }

func gzipped(t testing.TB, data []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write(data)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

func writeFile(t *testing.T, root, name, text string) {
	t.Helper()
	path := filepath.Join(root, name)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.RemoveAll(path))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o755))
}

func symlink(t *testing.T, root, name, to string) {
	t.Helper()
	path := filepath.Join(root, name)
	require.NoError(t, os.RemoveAll(path))
	require.NoError(t, os.Symlink(to, path))
}

func mustRead(t *testing.T, root, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(root, name))
	require.NoError(t, err)
	return data
}

// listTree maps each path of a tree to its content, link target or file type.
func listTree(t testing.TB, root string) map[string]string {
	t.Helper()
	all := map[string]string{}
	require.NoError(t, filepath.Walk(root, func(path string, st os.FileInfo, err error) error {
		require.NoError(t, err)
		name, err := filepath.Rel(root, path)
		require.NoError(t, err)
		switch {
		case name == ".":
		case st.Mode()&os.ModeSymlink != 0:
			target, err := os.Readlink(path)
			require.NoError(t, err)
			all[name] = "-> " + target
		case st.IsDir():
			all[name] = "dir"
		case st.Mode().IsRegular():
			data, err := os.ReadFile(path)
			require.NoError(t, err)
			all[name] = string(data)
		default:
			all[name] = st.Mode().Type().String()
		}
		return nil
	}))
	return all
}
