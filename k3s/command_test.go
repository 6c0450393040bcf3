package k3s

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDriver_LinksBinaryOutsidePath(t *testing.T) {
	m := newMachine(t)
	require.NoError(t, os.RemoveAll(m.path("/usr/bin/k3s")))
	options := m.options()
	options.Source.Path = m.path("/media/k3s")
	installFake(t, options.Source.Path)
	leads := func() string {
		to, _ := filepath.EvalSymlinks(m.path(commandPath))
		return to
	}
	m.write(filepath.Dir(commandPath)+"/other", "")
	require.NoError(t, os.MkdirAll(options.RunDir, 0o700))
	d := newDriver(options, systemd{m.root, m.systemctl, m.journal})
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	require.NoError(t, d.Apply(t.Context(), worker()))
	require.Equal(t, options.Source.Path, leads())
	_, err := d.Wipe(t.Context(), true)
	require.NoError(t, err)
	require.Equal(t, options.Source.Path, leads(), "the node returns to its cluster")
	_, err = d.Wipe(t.Context(), false)
	require.NoError(t, err)
	require.NoFileExists(t, m.path(commandPath))

	// A user's own file is kept.
	m.write(commandPath, "mine")
	require.NoError(t, d.linkCommand(options.Source.Path))
	require.NoError(t, d.unlinkCommand())
	requireFile(t, m.path(commandPath), "mine")
}
