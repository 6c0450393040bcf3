package fleet

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

// useFakeSOPS installs a sops that prints the lines of a file that start with "#= ". calls counts its runs.
func useFakeSOPS(t *testing.T) (calls func() int) {
	dir := t.TempDir()
	script := "#!/bin/sh\nfor file; do :; done\necho >>" + dir + "/calls\n" +
		`grep -q '^#= ' "$file" || { echo no key >&2; exit 128; }` + "\nsed -n 's/^#= //p' \"$file\"\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "sops"), []byte(script), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return func() int {
		text, _ := os.ReadFile(filepath.Join(dir, "calls")) // it does not exist before the first run
		return len(text)
	}
}

func TestRender_DecryptsEachFileOnce(t *testing.T) {
	calls := useFakeSOPS(t)
	dir := openTestDirectory(t, newLaptop(t), map[string]string{
		"base.sops.yaml":    "sops: {}\n#= p2p: {witness: shared}\n",
		"sites/a.sops.yaml": "sops: {}\n#= write_files: [{content: own}]\n",
		"sites/c.sops.yaml": "sops: {}\n",
	})
	for range 2 {
		desired, err := dir.Render(t.Context(), api.Site{Name: "a"}, api.Site{Name: "b"})
		require.NoError(t, err)
		require.Equal(t, "#cloud-config\np2p:\n  witness: shared\nwrite_files:\n  - content: own\n", desired[0].Text)
		require.True(t, desired[0].hidesDiff, "a site cannot tell that a file's content is secret")
		require.False(t, desired[1].hidesDiff)
	}
	require.Equal(t, 2, calls())

	_, err := dir.Render(t.Context(), api.Site{Name: "c"})
	require.ErrorContains(t, err, "sites/c.sops.yaml: sops: exit status 128: no key")
	t.Setenv("PATH", "")
	_, err = openTestDirectory(t, dir.config, nil).Render(t.Context(), api.Site{Name: "b"})
	require.ErrorContains(t, err, "not in PATH")
}

// A dotted key that stayed unexpanded would neither merge, nor be removed from an installation file.
func TestSplitsDots_CoversEveryDottedKeyOfMuster(t *testing.T) {
	reference, err := os.ReadFile("../../config/fields.go")
	require.NoError(t, err)
	keys := regexp.MustCompile(`Key: +"([\w-]+)\.`).FindAllStringSubmatch(string(reference), -1)
	require.NotEmpty(t, keys)
	for _, key := range keys {
		require.True(t, splitsDots(key[1:]), key[1])
	}
}
