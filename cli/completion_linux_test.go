package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func TestCompletion_OffersReferencesDisksAndChoices(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "tree"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "tree.tar"), nil, 0o600))
	for _, flags := range [][]string{
		{"os", "upgrade"},
		{"os", "install"},
		{"deploy", "disk"},
		{"image", "check"},
		{"image", "inspect"},
	} {
		complete := func(text string) []string {
			lines := strings.Split(clitest.Run(t, "", append(append([]string{"__complete"}, flags...), text)...).Stdout,
				"\n")
			return lines[:len(lines)-2] // the last line is the completion directive
		}
		require.Equal(t, cmdutil.Schemes, complete(""), flags)
		require.Equal(t, cmdutil.Schemes[:2], complete("oc"), flags)
		require.Empty(t, complete("oci:registry.example/"), flags)
		require.Equal(t, []string{"dir:" + dir + "/tree/"}, complete("dir:"+dir+"/t"), flags)
		require.Equal(t, []string{"file:" + dir + "/tree/", "file:" + dir + "/tree.tar"},
			complete("file:"+dir+"/t"), flags)
	}
	require.Contains(t, clitest.Run(t, "", "__complete", "os", "install", "--firmware", "").Stdout, "uefi\n")
	require.Contains(t, clitest.Run(t, "", "__complete", "os", "install", "--platform", "").Stdout, "linux/arm64\n")
	require.Contains(t, clitest.Run(t, "", "__complete", "os", "install", "--device", "").Stdout, ":4\n", "disks, not files")
}
