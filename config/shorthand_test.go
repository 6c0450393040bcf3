package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTopLevelSSHKeys_ApplyToUsersOfSameFile(t *testing.T) {
	dir := write(t, map[string]string{
		"a.yaml": "#cloud-config\nusers: [default, {name: ops, groups: 'adm, sudo', ssh_authorized_keys: [one]}]\nssh_authorized_keys: [all]\n",
		"b.yaml": "#cloud-config\nusers: [{name: ops, ssh_authorized_keys: [two]}]\nssh_authorized_keys: [all]\nruncmd: [[echo, \"it's\"]]\n",
		"c.yaml": "#cloud-config\nssh_authorized_keys: [roots]\n",
	})
	c, _ := load(t, Sources{Dirs: []string{dir}})
	stages, err := c.Stages().Steps()
	require.NoError(t, err)
	require.Len(t, stages["boot"], 4)
	a, b, root, last := stages["boot"][0], stages["boot"][1], stages["boot"][2], stages["boot"][3]
	require.Equal(t, map[string][]string{"ops": {"one", "all"}}, a.SSHKeys)
	require.Equal(t, []string{"adm", "sudo"}, a.Users["ops"].Groups)
	require.Equal(t, map[string][]string{"ops": {"two", "all"}}, b.SSHKeys)
	require.Equal(t, []string{`'echo' 'it'\''s'`}, last.Commands, "runs after the users of all files are created")
	require.Equal(t, map[string][]string{"root": {"roots"}}, root.SSHKeys)
}
