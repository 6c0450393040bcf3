package config

import (
	"io/fs"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFileMode_AcceptsOctalAndDecimalForms(t *testing.T) {
	for output, want := range map[string]uint32{
		"0600": 0o600, `"0600"`: 0o600, "600": 0o600, "0o755": 0o755, "755": 0o755, "1777": 0o1777, "0420": 0o420,
		"'4111'": 0o4111, "2755": 0o2755, "420": 0o644, "384": 0o600, "493": 0o755, "416": 0o640, // decimal, as YAML generators write them
	} {
		for _, form := range []string{
			"stages: {boot: [{files: [{path: /a, content: a, permissions: " + output + "}]}]}\n",
			"write_files: [{path: /a, content: a, permissions: " + output + "}]\n",
		} {
			c, _, err := Parse("c.yaml", []byte("#cloud-config\n"+form), nil)
			require.NoError(t, err)
			steps, err := c.Stages().Steps()
			require.NoError(t, err)
			found := false
			for _, stage := range steps {
				for _, step := range stage {
					for _, f := range step.Files {
						require.Equal(t, want, f.Permissions, form)
						found = true
					}
				}
			}
			require.True(t, found, form)
		}
	}
}

// cloud-init#6225, flatcar#1688, coreos/bugs#709: chown clears the setuid and setgid bits.
func TestFileMode_KeepsSpecialBitsAfterChown(t *testing.T) {
	root := t.TempDir()
	applyUsers(t, root, mustLoad(t, `#cloud-config
users: [{name: ann, passwd: a}]
write_files: [{path: /srv/new/a, owner: ann, permissions: "4711"}]
stages: {boot: [{files: [{path: /srv/b, permissions: 02755, owner_string: ann}]}]}
`))
	for name, want := range map[string]fs.FileMode{
		"new": fs.ModeDir | 0o755, "new/a": fs.ModeSetuid | 0o711, "b": fs.ModeSetgid | 0o755,
	} {
		info, err := os.Stat(root + "/srv/" + name)
		require.NoError(t, err)
		require.Equal(t, want, info.Mode(), name)
		require.Equal(t, uint32(1000), info.Sys().(*syscall.Stat_t).Uid, "owned by ann")
	}
}
